package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func wantFailureWithoutSecret(t *testing.T, args ...string) {
	t.Helper()
	code, stdout, stderr := cli(t, "", args...)
	if code == 0 || strings.Contains(stdout+stderr, "hunter2") {
		t.Errorf("%q exits with %d and prints:\n%s%s", args, code, stdout, stderr)
	}
}

func TestServeCheckPrintsNoCredentials(t *testing.T) {
	t.Parallel()
	for _, text := range []string{
		`data: DIR, archive: {bucket: "s3://id:hunter2@events/p"}`,
		`data: DIR, archive: {bucket: "s3:/id:hunter2@events/p"}`,
		`data: DIR, archive: {bucket: "s3://events/p?endpoint=https://id:hunter2@host"}`,
		`data: DIR, archive: {bucket: "s3://events/p?endpoint=https%3A%2F%2Fid%3Ahunter2%40host"}`,
		`data: DIR, archive: {bucket: "s3://events/p?secret_key=hunter2"}`,
		`archive: {file: DIR/a.db, bucket: "s3://id:12/hunter2@events/p"}`,
		`archive: {file: DIR/a.db, bucket: "s3://events/p#hunter2"}`,
		`archive: {file: DIR/a.db, bucket: "s3://events/p?endpoint=https://host?token=hunter2"}`,
		`archive: {cluster: c, nodes: ["https://id:hunter2@host:7461"]}`,
		`archive: {cluster: c, nodes: ["https://hunter2@host"]}`,
		`http: {origins: ["https://id:hunter2@host"]}`,
	} {
		dir := t.TempDir()
		config := filepath.Join(dir, "serve.yaml")
		if err := os.WriteFile(config, []byte("{"+strings.ReplaceAll(text, "DIR", dir)+"}"), 0o600); err != nil {
			t.Fatal(err)
		}
		wantFailureWithoutSecret(t, "serve", "--check", "--config", config, "a/b")
	}
}

func TestCommandsPrintNoCredentials(t *testing.T) {
	t.Parallel()
	for _, line := range []string{
		"stream list --server http://hunter2@127.0.0.1:1",
		"replay a/b redis://:hunter2@host",
		"doctor --redis redis://:hunter2@127.0.0.1:1 --timeout 10ms --nodes https://id:hunter2@host:7461",
		"doctor --redis redis://:hunter2@127.0.0.1:1 --timeout 10ms --bucket s3:/id:hunter2@events",
		"doctor --redis redis://:hunter2@127.0.0.1:1 --timeout 10ms --archive s3://id:hunter2@events",
	} {
		wantFailureWithoutSecret(t, strings.Fields(line)...)
	}
}
