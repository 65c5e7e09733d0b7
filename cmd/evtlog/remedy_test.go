package main

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/runtime"
)

func TestRemedyIsPrintedOnItsOwnLine(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"failed":                                  "failed",
		"failed: why; try again":                  "failed: why\nTry again.",
		`invalid key "a\"; b"; use "c; d"`:        `invalid key "a\"; b"` + "\n" + `Use "c; d".`,
		`invalid character '"'; use "a"`:          `invalid character '"'` + "\n" + `Use "a".`,
		"failed (a; b); retry":                    "failed (a; b)\nRetry.",
		"failed; did you mean x?":                 "failed\nDid you mean x?",
		"failed; http.listen must be set":         "failed\nhttp.listen must be set.",
		"failed; evtlog retries":                  "failed\nevtlog retries.",
		"a failed; fix a\nb failed; fix b":        "a failed\nFix a.\nb failed\nFix b.",
		"a failed; retry\nb failed; retry":        "a failed\nb failed\nRetry.",
		"failed; run this:\n  mv a b; mkdir -p a": "failed\nRun this:\n  mv a b; mkdir -p a",
	} {
		if got := formatMessage(text); got != want+"\n" {
			t.Errorf("%q is printed as %q, want %q", text, got, want+"\n")
		}
	}
}

func TestWithRemedyReplacesTheRemedyAndKeepsTheCause(t *testing.T) {
	t.Parallel()
	cause := errors.New("failed; set Config.Archive")
	err := withRemedy(cause, "pass --archive")
	if err.Error() != "failed; pass --archive" || !errors.Is(err, cause) {
		t.Errorf("got %q", err)
	}
}

// testdata/mistakes.txt shows what a new user sees after the quick start.
func TestCommonMistakes(t *testing.T) {
	path, err := filepath.Abs("testdata/mistakes.txt")
	noError(t, err)
	s := quickStart(t)
	var transcript []string
	record := func(line string, code int, out string) {
		out = strings.ReplaceAll(out, s.url, "http://127.0.0.1:4437")
		transcript = append(transcript, fmt.Sprintf("$ %s\n%s[exit code %d]\n", line, out, code))
	}
	code, out := failOnDefaultRedis(t)
	record("evtlog replay shop/orders", code, out)
	for _, line := range []string{
		"evtlog relpay shop/orders --data events",
		"evtlog stream lsit --data events",
		"evtlog replay --data events",
		"evtlog replay shop/order --data events",
		"evtlog replay shop/orders --data evnets",
		"evtlog replay shop/orders --data events --from monday",
		"echo hello | evtlog append shop/orders --data events",
		"evtlog stream delete shop/orders --data events",
		"evtlog archive verify --data events",
	} {
		code, out := s.runPipeline(t, line)
		record(line, code, out)
	}
	checkGenerated(t, path, strings.Join(transcript, "\n"))
}

// failOnDefaultRedis returns the result of a command that finds no Redis at the default address. It
// dials a free port instead, because this host may run a Redis.
func failOnDefaultRedis(t *testing.T) (code int, stderr string) {
	t.Helper()
	_, err := runtime.Start(t.Context(), runtime.Config{Redis: runtime.Redis{URL: "redis://" + redistest.FreeAddr(t)}})
	if !errors.Is(err, evtlog.ErrUnavailable) {
		t.Fatalf("got %v, want %v", err, evtlog.ErrUnavailable)
	}
	var out strings.Builder
	a := &app{stderr: &out}
	err = a.explainDefaultRedis(err)
	a.printError(err)
	return exitCode(t.Context(), err), out.String()
}

func TestSemicolonInPathDoesNotStartRemedy(t *testing.T) {
	t.Parallel()
	wantExit(t, exitUsage, `open "p; q.yaml": no such file`, "", "serve", "--config", "p; q.yaml")
}

func TestUnknownGroupIsReportedWithoutRedisCommand(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	appendAndUpload(t, dir, 0, 1)
	for _, command := range []string{"group pause shop/orders mial", "dead list shop/orders --group mial"} {
		wantExit(t, exitNotFound, `"mial" in stream shop/orders`, "", append(strings.Fields(command), "--data", dir)...)
	}
}
