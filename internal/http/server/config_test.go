package server

import (
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/codec/timearg"
)

func environment(pairs ...string) func(string) (string, bool) {
	return func(name string) (string, bool) {
		for i := 0; i < len(pairs); i += 2 {
			if pairs[i] == name {
				return pairs[i+1], true
			}
		}
		return "", false
	}
}

func writeTempFile(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestEnvironmentOverridesFile(t *testing.T) {
	t.Parallel()
	path := writeTempFile(t, "http: {listen: 127.0.0.1:1, max_live: 5}\nstreams: [{name: a/b}]\nstop_timeout: 3s")
	c, err := Load(path, environment(
		"EVTLOG_HTTP_LISTEN", "127.0.0.1:2", "EVTLOG_STREAMS", "[{name: shop/orders, keep_for: 1d}]",
		"EVTLOG_HTTP_CONSOLE", "true", "EVTLOG_STOP_TIMEOUT", "", "EVTLOG_ARCHIVE_CLUSTER", "c", "EVTLOG_ARCHIVE_NODES", "[a:1, b:1]",
	))
	if err != nil {
		t.Fatal(err)
	}
	want := Config{
		Redis: Redis{URL: "redis://127.0.0.1:6379"}, Streams: []Stream{{Name: "shop/orders", KeepFor: timearg.Duration(24 * time.Hour)}},
		Archive: Archive{Cluster: "c", Nodes: []string{"a:1", "b:1"}}, HTTP: HTTP{Listen: "127.0.0.1:2", MaxLive: 5, Console: new(true)},
		Health: Health{Listen: "127.0.0.1:4438"}, StopTimeout: timearg.Duration(3 * time.Second),
	}
	if !reflect.DeepEqual(c, want) {
		t.Errorf("got %+v\nwant %+v", c, want)
	}
}

func TestInvalidConfigurationsAreRejected(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"htpp: {}": "htpp",
		"":         "streams",
		"streams: [{name: a/b, keep_last: 1, keep_for: 1s}]":                         "streams[0]",
		"streams: [{name: a/b}]\nhttp: {listen: ':4437'}":                            "http.listen",
		"streams: [{name: a/b}]\nhttp: {cert: x}":                                    "http.cert",
		"streams: [{name: a/b}]\narchive: {file: x, nodes: [a:1]}":                   "archive",
		"streams: [{name: a/b}]\n---\nhttp: {tokens: x}":                             "multiple YAML documents",
		"streams: [{name: a/b, read_only: true, strict: true}]":                      "ReadOnly",
		"streams: [{name: a/b, read_only: true, keep_last: 1}]":                      "ReadOnly",
		"streams: [{name: a/b, read_only: true, idempotency_window: 1h}]":            "ReadOnly",
		"streams: [{name: a/b}]\narchive: {file: x, ca: ca.pem}":                     "archive.nodes",
		"streams: [{name: a/b, durability: commit}]":                                 "archive is required",
		"streams: [{name: a/b, durability: batch:0}]":                                "unknown durability",
		"streams: [{name: a/b, durability: -1}]":                                     "unknown durability",
		"streams: [{name: a/b, read_only: true, durability: commit}]":                "ReadOnly",
		"streams: [{name: 'a b/c'}]":                                                 "Name",
		"streams: [{name: emq:feed}]":                                                "queue",
		"streams: [{name: a/b}, {name: a/b}]":                                        "declared twice",
		"streams: [{name: a/b}]\nredis: {url: 'http://nonsense'}":                    "redis.url",
		"streams: [{name: a/b}]\nhttp: {origins: [example.com]}":                     "must be an origin",
		"streams: [{name: a/b}]\nhttp: {listen: '127.0.0.1:99999'}":                  "http.listen",
		"streams: [{name: a/b}]\nhealth: {listen: nowhere}":                          "health.listen",
		"streams: [{name: a/b}]\nhealth: {listen: '127.0.0.1:4437'}":                 "must differ from http.listen",
		"streams: [{name: a/b}]\narchive: {nodes: [a:1]}":                            "archive.cluster",
		"streams: [{name: a/b}]\nstop_timeout: -1s":                                  "stop_timeout",
		"streams: [{name: a/b}]\narchive: {file: /no/such/file}":                     "archive.file",
		"streams: [{name: a/b}]\narchive: {cluster: c, nodes: [a:1], ca: /no/ca}":    "/no/ca",
		"streams: [{name: a/b}]\nhttp: {tokens: ../../../deploy/tokens.example.txt}": "example token",
		"streams: [{name: console/b}]\nhttp: {console: true}":                        "http.console",
		"streams: [{name: a/b}]\nhttp: {listen: 'localhost:1', tokens: /no}":         "tokens",
	} {
		c, err := Load(writeTempFile(t, text), environment())
		if err == nil {
			_, err = c.Check()
		}
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want one about %s", text, err, want)
		}
	}
	_, err := Load("", environment("EVTLOG_HTTP_MAX_LIVE", "many"))
	var rejected *evtlog.ConfigError
	if !errors.As(err, &rejected) || rejected.Field != "$EVTLOG_HTTP_MAX_LIVE" {
		t.Errorf("got %v", err)
	}
}

func TestExampleConfigIsValidAndShowsEveryKey(t *testing.T) {
	const path = "../../../examples/serve.yaml"
	c, err := Load(path, environment())
	if err != nil {
		t.Fatal(err)
	}
	plan, err := c.Check()
	if err != nil || !strings.Contains(plan, "shop/orders keeps the last 1000 records") {
		t.Errorf("%s, %v", plan, err)
	}
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for _, k := range append(configKeys(reflect.ValueOf(&c).Elem(), ""), configKeys(reflect.ValueOf(&Stream{}).Elem(), "")...) {
		if name := k.path[strings.LastIndexByte(k.path, '.')+1:]; !strings.Contains(string(text), name+":") {
			t.Errorf("%s does not show the key %s", path, k.path)
		}
	}
}

func TestCheckPrintsNoPassword(t *testing.T) {
	for url, want := range map[string]string{
		"redis://user:secret@host":                           "host:6379",
		"redis+sentinel://a,b/main?sentinel_password=secret": "a:26379, b:26379",
		"redis://secret@host":                                "redis.url",
		"user:secret@host:6379":                              "redis.url",
		"redis://user:1/secret@host":                         "redis.url",
	} {
		text, err := Config{Redis: Redis{URL: url}, Streams: []Stream{{Name: "a/b"}}}.withDefaults().Check()
		if err != nil {
			text = err.Error()
		}
		if strings.Contains(text, "secret") || !strings.Contains(text, want) {
			t.Errorf("%s: %q, want %q and no password", url, text, want)
		}
	}
}

func TestCheckWarnsOfTokensWithoutTLS(t *testing.T) {
	t.Parallel()
	for listen, want := range map[string]bool{":4437": true, "127.0.0.1:4437": false} {
		plan, err := Config{HTTP: HTTP{Listen: listen, Tokens: writeTempFile(t, reader+" read")}, Streams: []Stream{{Name: "a/b"}}}.withDefaults().Check()
		if err != nil || strings.Contains(plan, "cleartext") != want {
			t.Errorf("%s: %q, %v", listen, plan, err)
		}
	}
}

func TestErrorsOfTheConfigurationShowNoSecret(t *testing.T) {
	t.Parallel()
	const pem = "-----BEGIN PRIVATE KEY-----\nhidden\n-----END PRIVATE KEY-----"
	cert, _ := writeCertificate(t, t.TempDir(), 1)
	check := func(text, want string, variables ...string) {
		t.Helper()
		c, err := Load(writeTempFile(t, text), environment(variables...))
		if err == nil {
			c.Streams = []Stream{{Name: "a/b"}}
			_, err = c.Check()
		}
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "hidden") {
			t.Errorf("%q %q: %v; want %q and no secret", text, variables, err, want)
		}
	}
	for consumers, want := range map[string]string{
		`[{strem: a/b, secret: whsec_hidden}]`: "strem",
		`[{secret:whsec_hidden}]`:              "space after each colon",
		`[{push:http://w/hidden}]`:             "space after each colon",
		`[{a:hidden, a:hidden}]`:               "duplicate key",
		`[{secret: *hidden}]`:                  "quotes",
		`[{secret: !!int hidden}]`:             "quotes",
		`[{workers: hidden}]`:                  "line 1",
		`[{workers: !hidden x}]`:               "line 1",
		`[hidden]`:                             "line 1",
		`[{secret: "hidden}]`:                  "end of stream",
	} {
		check("consumers: "+consumers, want)
		check("", want, "EVTLOG_CONSUMERS", consumers)
	}
	// The content of a file is given in place of its path.
	check("", "http.tokens", "EVTLOG_HTTP_TOKENS", "0123456789hidden append")
	check("http: {cert: "+cert+"}", "path", "EVTLOG_HTTP_KEY", pem)
	check("http: {key: k}", "path", "EVTLOG_HTTP_CERT", pem)
	check("", "path", "EVTLOG_HTTP_CERT", pem)
	check("archive: {cluster: c, nodes: [a:1], ca: "+cert+", cert: "+cert+"}", "path", "EVTLOG_ARCHIVE_KEY", pem)
}

func TestTokensThatWouldGrantOtherRightsAreRejected(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		writer + " append shop/orders # not payments":    "its own line",
		writer + " append orders# not payments":          "its own line",
		writer + " append # shop/orders":                 "its own line",
		writer + " read a/b\n" + writer + " append":      "duplicate token",
		writer + " admin shop/orders":                    "cannot be restricted",
		writer + " read a/b " + reader + "/hidden+ read": "word 4",
	} {
		_, err := ReadTokens(writeTempFile(t, text))
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "0123") {
			t.Errorf("%q: %v; want %q and no token", text, err, want)
		}
	}
}
