package server

import (
	"bufio"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"io"
	"log/slog"
	"math/big"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/admin/datadir"
	"github.com/evtlog/evtlog/internal/codec/timearg"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// writeCertificate writes a certificate with a serial number, and its key.
func writeCertificate(t *testing.T, dir string, serial int64) (cert, key string) {
	t.Helper()
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{SerialNumber: big.NewInt(serial), NotAfter: time.Now().Add(time.Hour), IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}}
	der, err := x509.CreateCertificate(rand.Reader, template, template, private.Public(), private)
	if err != nil {
		t.Fatal(err)
	}
	secret, err := x509.MarshalPKCS8PrivateKey(private)
	if err != nil {
		t.Fatal(err)
	}
	cert, key = filepath.Join(dir, "cert"), filepath.Join(dir, "key")
	for path, block := range map[string]*pem.Block{cert: {Type: "CERTIFICATE", Bytes: der}, key: {Type: "PRIVATE KEY", Bytes: secret}} {
		if err := os.WriteFile(path, pem.EncodeToMemory(block), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return cert, key
}

const (
	reader = "0123456789abcdef-reader"
	writer = "0123456789abcdef-writer"
)

// The server runs as in production, with TLS, tokens, an archive, the console and probes.
func TestServerAuthorizesReloadsAndStopsCleanly(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	cert, key := writeCertificate(t, dir, 1)
	tokens := writeTempFile(t, "# who may do what\n"+reader+" read cm/feed\n"+writer+" append\nthe-operators-token admin\n")
	s, err := Start(t.Context(), Config{
		Redis: Redis{URL: redistest.Start(t).URL()}, Streams: []Stream{{Name: "cm/feed"}, {Name: "cm/other"}},
		Archive: Archive{File: newArchiveFile(t)},
		HTTP:    HTTP{Listen: "127.0.0.1:0", Cert: cert, Key: key, Tokens: tokens, Console: new(true)},
		Health:  Health{Listen: "127.0.0.1:0"}, StopTimeout: timearg.Duration(10 * time.Second),
	}, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	var serial int64
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{
		InsecureSkipVerify: true,
		VerifyConnection: func(c tls.ConnectionState) error {
			serial = c.PeerCertificates[0].SerialNumber.Int64()
			return nil
		},
	}}}
	do := func(method, url, token, body string) *http.Response {
		t.Helper()
		req, err := http.NewRequestWithContext(t.Context(), method, url, strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		req.SetBasicAuth("", token)
		resp, err := client.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = resp.Body.Close() })
		return resp
	}
	const record = `{"event":"x"}`
	for _, c := range []struct {
		method, path, token, body string
		want                      int
	}{
		{"POST", "/cm/feed", writer, record, 204},
		{"POST", "/cm/feed", reader, record, 403},
		{"GET", "/cm/feed", reader, "", 200},
		{"GET", "/cm/other", reader, "", 403},
		{"GET", "/cm/other", writer, "", 200},
		{"GET", "/cm/feed", "", "", 401},
		{"GET", "/console/", writer, "", 200},
		{"GET", "/console/", reader, "", 401},
		{"POST", "/console/act", writer, `{"do":"pause","stream":"cm/feed","dry_run":true}`, 403},
		{"POST", "/console/act", "the-operators-token", `{"do":"pause","stream":"cm/feed","dry_run":true}`, 200},
	} {
		if resp := do(c.method, s.URL()+c.path, c.token, c.body); resp.StatusCode != c.want {
			t.Errorf("%s %s with %q: %s, want %d", c.method, c.path, c.token, resp.Status, c.want)
		}
	}
	health := "http://" + s.health.address
	if resp := do("GET", health+"/readyz", "", ""); resp.StatusCode != 200 {
		t.Errorf("ready: %s", resp.Status)
	}
	scrape, err := io.ReadAll(do("GET", health+"/metrics", "", "").Body)
	if err != nil || !strings.Contains(string(scrape), `evtlog_events_published_total{stream="cm/feed"} 1`) {
		t.Errorf("metrics: %v\n%s", err, scrape)
	}

	writeCertificate(t, dir, 2)
	if err := os.WriteFile(tokens, []byte("short read"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := s.Reload(); err == nil || !strings.Contains(err.Error(), "line 1") {
		t.Errorf("a bad file of tokens: %v", err)
	}
	do("GET", s.URL()+"/cm/feed", reader, "")
	if serial != 1 {
		t.Errorf("after a failed reload the certificate is number %d", serial)
	}
	if err := os.WriteFile(tokens, []byte(writer+" read"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := s.Reload(); err != nil {
		t.Error(err)
	}
	if resp := do("GET", s.URL()+"/cm/feed", reader, ""); resp.StatusCode != 401 || serial != 2 {
		t.Errorf("after a reload: %s, certificate %d", resp.Status, serial)
	}

	live := do("GET", s.URL()+"/cm/feed?offset=-1&live=sse", writer, "")
	lines := bufio.NewReader(live.Body)
	if _, err := lines.ReadString('\n'); err != nil {
		t.Fatal(err)
	}
	stop, cancel := context.WithTimeout(context.Background(), wait.Timeout)
	defer cancel()
	if err := s.Stop(stop); err != nil {
		t.Error(err)
	}
	if _, err := io.Copy(io.Discard, lines); err != nil {
		t.Errorf("the live response did not end cleanly: %v", err)
	}
}

func TestFailedStartLeavesNothingRunning(t *testing.T) {
	t.Parallel()
	_, err := Start(t.Context(), Config{
		Redis: Redis{URL: "redis://127.0.0.1:1"}, Streams: []Stream{{Name: "cm/feed"}},
		HTTP: HTTP{Listen: "127.0.0.1:0"}, Health: Health{Listen: "127.0.0.1:0"}, StopTimeout: timearg.Duration(time.Second),
	}, slog.New(slog.DiscardHandler))
	if err == nil || !strings.Contains(err.Error(), "127.0.0.1:1") {
		t.Errorf("got %v", err)
	}
}

func start(t *testing.T, cfg Config) *Server {
	t.Helper()
	cfg.HTTP.Listen, cfg.Health.Listen = "127.0.0.1:0", "127.0.0.1:0"
	s, err := Start(t.Context(), cfg.withDefaults(), slog.New(slog.NewTextHandler(t.Output(), nil)))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Stop(context.Background()) })
	return s
}

func get(t *testing.T, url string) string {
	t.Helper()
	res, err := http.Get(url)
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	text, _ := io.ReadAll(res.Body)
	return string(text)
}

func TestServerExportsMetricsAndRedirectsToConsole(t *testing.T) {
	t.Parallel()
	s := start(t, Config{Data: datadir.Dir(t.TempDir()), Streams: []Stream{{Name: "a/b"}}})
	if get(t, s.URL()) != get(t, s.URL()+consolePath) {
		t.Error("the printed URL does not lead to the console")
	}
	get(t, s.URL()+"/other")
	sendHead(t, s.public.address, "GET /a/b?offset=now&live=sse", "Host: localhost")
	want := func(lines ...string) {
		for _, line := range lines {
			wait.For(t, line, func() bool { return strings.Contains(get(t, "http://"+s.health.address+"/metrics"), "\n"+line) })
		}
	}
	const open = `evtlog_dead_letters_open{stream="a/b"} `
	want(open+"0", `evtlog_http_requests_total{code="404",method="get"} 1`, `evtlog_http_request_duration_seconds_count{method="get"} 1`,
		"evtlog_http_live_readers 1", "evtlog_archive_file_bytes ", "process_cpu_seconds_total ", "go_goroutines ")

	group := s.rt.Stream("a/b").Group("g")
	_, appendErr := group.Stream().Append(t.Context(), evtlog.F("n", "1"))
	_, err := group.Consume(t.Context(), func(context.Context, evtlog.Delivery) error { return io.EOF }, runtime.ConsumerConfig{MaxDeliveries: 1})
	if err := errors.Join(appendErr, err); err != nil {
		t.Fatal(err)
	}
	want(open + "1")
	for letter, err := range group.DeadLetters(t.Context()) {
		if err := errors.Join(err, group.Drop(t.Context(), letter)); err != nil {
			t.Fatal(err)
		}
	}
	want(open + "0")
}

// The remaining metrics in these files are checked by the tests of package metrics.
func TestTheDashboardNamesMetricsOfTheServer(t *testing.T) {
	t.Parallel()
	s := start(t, Config{
		Data: datadir.Dir(t.TempDir()), Streams: []Stream{{Name: "a/b"}},
		Archive: Archive{UploadEvery: timearg.Duration(50 * time.Millisecond)},
	})
	wantStatus(t, s, "POST", "/a/b", 204)
	for _, file := range []string{"alerts.yaml", "dashboard.json"} {
		text, err := os.ReadFile("../../../metrics/" + file)
		if err != nil {
			t.Fatal(err)
		}
		for _, name := range regexp.MustCompile(`evtlog_(http|bucket|disk)_\w+`).FindAllString(string(text), -1) {
			series := regexp.MustCompile(`(?m)^` + name + `[{ ]`)
			wait.For(t, name+" of "+file, func() bool { return series.MatchString(get(t, "http://"+s.health.address+"/metrics")) })
		}
	}
}

func TestReadOnlyStreamServesLaggingGroups(t *testing.T) {
	t.Parallel()
	ctx := wait.Context(t)
	cfg := Config{Redis: Redis{URL: redistest.Start(t).URL()}, Streams: []Stream{{Name: "a/b", KeepLast: 1}}, Archive: Archive{File: newArchiveFile(t)}}
	s := start(t, cfg)
	_, err := s.rt.Stream("a/b").AppendBatch(ctx, slices.Repeat([][]evtlog.Field{{evtlog.F("n", "1")}}, 300)...)
	if err := errors.Join(err, s.rt.Stream("a/b").ArchiveAndTrim(ctx), s.Stop(ctx)); err != nil {
		t.Fatal(err)
	}
	cfg.Streams = []Stream{{Name: "a/b", ReadOnly: true}}
	start(t, cfg)
	cfg.Archive = Archive{}
	cfg.Streams = []Stream{{Name: "a/b", ReadOnly: true, ExternalArchive: true}}
	c, err := start(t, cfg).rt.Stream("a/b").Group("g").Consume(ctx, func(context.Context, evtlog.Delivery) error { return nil }, runtime.ConsumerConfig{})
	if err != nil {
		t.Fatal(err)
	}
	wait.For(t, "the trimmed records, in a process without the archive", func() bool { return c.Stats().Acked == 300 })
}

func TestConsumerOfMisspeltStreamIsWarned(t *testing.T) {
	t.Parallel()
	log, err := os.Create(filepath.Join(t.TempDir(), "log"))
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	s, err := Start(t.Context(), Config{
		Data: datadir.Dir(t.TempDir()), Streams: []Stream{{Name: "shop/order", ReadOnly: true}},
		Consumers: []Consumer{{Stream: "shop/order", Group: "g", Push: "http://127.0.0.1:1"}},
		HTTP:      HTTP{Listen: "127.0.0.1:0"}, Health: Health{Listen: "off"},
	}.withDefaults(), slog.New(slog.NewTextHandler(log, &slog.HandlerOptions{Level: slog.LevelWarn})))
	if err == nil {
		err = s.Stop(t.Context())
	}
	if text, _ := os.ReadFile(log.Name()); err != nil || !strings.Contains(string(text), "check its name") {
		t.Errorf("%v: %s", err, text)
	}
}

func TestAStrictStreamRepliesToAnOvertakenAppendWith409(t *testing.T) {
	t.Parallel()
	redis := redistest.Start(t)
	s, err := Start(t.Context(), Config{
		Redis: Redis{URL: redis.URL()}, Streams: []Stream{{Name: "q/strict", Strict: true}, {Name: "q/shared"}},
		HTTP: HTTP{Listen: "127.0.0.1:0"}, Health: Health{Listen: "127.0.0.1:0"}, StopTimeout: timearg.Duration(time.Hour),
	}, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = s.Stop(wait.Context(t)) }()
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	post := func(stream evtlog.StreamName, body string, want int) string {
		t.Helper()
		req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, s.URL()+"/"+string(stream), strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		resp, err := client.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		text, err := io.ReadAll(resp.Body)
		if err != nil || resp.StatusCode != want {
			t.Errorf("%s %s: %s %s, %v; want %d", stream, body, resp.Status, text, err, want)
		}
		return string(text)
	}
	for i, body := range []string{"1", "[1,2]"} { // a plain append, and an atomic one
		other, err := evtid.Make(time.Now().Add(time.Duration(i+1)*time.Hour).UnixMilli(), 9, 0)
		if err != nil {
			t.Fatal(err)
		}
		for _, stream := range []evtlog.StreamName{"q/strict", "q/shared"} {
			post(stream, body, http.StatusNoContent)
			redis.Do("XADD", stream.Key(), other.Entry(), "id", other.String())
		}
		post("q/shared", body, http.StatusNoContent)
		if text := post("q/strict", body, http.StatusConflict); !strings.Contains(text, "another writer") || strings.Contains(text, other.String()) {
			t.Errorf("the reply must name the cause, but not the other writer's record: %s", text)
		}
	}
}
