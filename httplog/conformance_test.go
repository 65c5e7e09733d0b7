//go:build conformance

package httplog

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/runtime"
)

// The suite creates its streams by PUT, with any content type, and appends bytes. This
// handler does that on streams that were declared beforehand; all reading is the
// Handler's own.
type creator struct {
	h *Handler
	// declare returns more declared streams.
	declare func() []*runtime.Stream

	mu sync.Mutex
	// free are declared streams that no path uses yet.
	free    []*runtime.Stream
	streams map[string]*created
}

// created is the stream of a path.
type created struct {
	mu  sync.Mutex
	log *runtime.Stream
	content
}

// field holds one message.
const field = "m"

func media(r *http.Request) string {
	ctype, _, _ := strings.Cut(r.Header.Get("Content-Type"), ";")
	return strings.ToLower(strings.TrimSpace(ctype))
}

func (c *creator) find(path string) *created {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.streams[path]
}

func (c *creator) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.Header().Set("Cross-Origin-Resource-Policy", "cross-origin")
	w.Header().Set("Cache-Control", "no-store")
	s := c.find(r.URL.Path)
	var err error
	switch {
	case r.Method == http.MethodPut:
		err = c.put(w, r, s)
	case s == nil:
		err = &rejection{http.StatusNotFound, fmt.Errorf("no stream")}
	case r.Method == http.MethodPost:
		err = s.post(w, r)
	case r.Method == http.MethodDelete:
		c.mu.Lock()
		delete(c.streams, r.URL.Path)
		c.mu.Unlock()
		w.WriteHeader(http.StatusNoContent)
	default:
		err = c.h.read(w, r, s.log, s.content)
	}
	if err != nil {
		c.h.reject(w, r, err)
	}
}

func (c *creator) put(w http.ResponseWriter, r *http.Request, s *created) error {
	status, ctype := http.StatusOK, media(r)
	if ctype == "" {
		ctype = "application/octet-stream"
	}
	if s == nil {
		c.mu.Lock()
		if len(c.free) == 0 {
			c.free = c.declare()
		}
		s = &created{log: c.free[0], content: content{mediaType: ctype, appendTo: joined}}
		if ctype == "application/json" {
			s.appendTo = array
		}
		c.free, c.streams[r.URL.Path] = c.free[1:], s
		c.mu.Unlock()
		status = http.StatusCreated
		w.Header().Set("Location", "http://"+r.Host+r.URL.Path)
	}
	if s.mediaType != ctype {
		return &rejection{http.StatusConflict, fmt.Errorf("another content type")}
	}
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return err
	}
	if status == http.StatusCreated && len(body) > 0 {
		if err := s.append(r.Context(), body, true); err != nil {
			return err
		}
	}
	return s.reply(w, r, status)
}

func (s *created) post(w http.ResponseWriter, r *http.Request) error {
	body, err := io.ReadAll(r.Body)
	switch {
	case err != nil:
		return err
	case len(body) == 0 || media(r) == "":
		return badRequest("a body and a content type are needed")
	case media(r) != s.mediaType:
		return &rejection{http.StatusConflict, fmt.Errorf("another content type")}
	}
	if err := s.append(r.Context(), body, false); err != nil {
		return err
	}
	return s.reply(w, r, http.StatusNoContent)
}

// append writes a request as one record, so that its messages stay together.
func (s *created) append(ctx context.Context, body []byte, emptyOK bool) error {
	messages := []json.RawMessage{body}
	if s.mediaType == "application/json" {
		if !json.Valid(body) {
			return badRequest("not JSON")
		}
		if bytes.HasPrefix(bytes.TrimSpace(body), []byte("[")) {
			messages = nil
			if err := json.Unmarshal(body, &messages); err != nil {
				return err
			}
		}
	}
	if len(messages) == 0 && emptyOK {
		return nil
	}
	if len(messages) == 0 {
		return badRequest("an empty array")
	}
	fields := make([]evtlog.Field, len(messages))
	for i, m := range messages {
		fields[i] = evtlog.F(field, string(m))
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	_, err := s.log.Append(ctx, fields...)
	return err
}

func (s *created) reply(w http.ResponseWriter, r *http.Request, status int) error {
	end, err := s.log.End(r.Context())
	if err != nil {
		return err
	}
	w.Header().Set("Content-Type", s.mediaType)
	w.Header().Set("Stream-Next-Offset", formatOffset(end))
	w.WriteHeader(status)
	return nil
}

func messages(records []evtlog.Record) (all []string) {
	for _, rec := range records {
		for _, f := range rec.Fields {
			all = append(all, f.Value)
		}
	}
	return all
}

func joined(dst []byte, records []evtlog.Record) []byte {
	return append(dst, strings.Join(messages(records), "")...)
}

func array(dst []byte, records []evtlog.Record) []byte {
	return append(append(append(dst, '['), strings.Join(messages(records), ",")...), ']')
}

// TestConformance runs the public suite and wants all tests of the groups that are
// about what is served here. It takes a minute:
//
//	scripts/conformance.sh
func TestConformance(t *testing.T) {
	t.Parallel()
	url, declared := redistest.Start(t).URL(), 0
	declare := func() (free []*runtime.Stream) {
		cfg := fixture.Process{Redis: runtime.Redis{URL: url}}
		for range 200 {
			declared++
			cfg.Streams = append(cfg.Streams, runtime.StreamConfig{Name: evtlog.StreamName(fmt.Sprintf("ds/s%d", declared))})
		}
		rt, err := fixture.StartForTest(t.Context(), cfg)
		if err != nil {
			panic(err)
		}
		t.Cleanup(func() { _ = rt.Stop(context.Background()) })
		for _, s := range cfg.Streams {
			free = append(free, rt.Stream(s.Name))
		}
		return free
	}
	free := declare()
	h, err := New(nil, Options{Authorize: Public, LongPoll: 2 * time.Second, EventStream: 5 * time.Second})
	if err != nil {
		t.Fatal(err)
	}
	srv := httptest.NewServer(&creator{h: h, declare: declare, free: free, streams: map[string]*created{}})
	defer srv.Close()
	defer h.Drain()

	const dir = "testdata/conformance"
	if _, err := os.Stat(filepath.Join(dir, "node_modules")); err != nil {
		if out, err := command(t, dir, "npm", "ci", "--no-audit", "--no-fund").CombinedOutput(); err != nil {
			t.Fatalf("npm ci: %v\n%s", err, out)
		}
	}
	report := filepath.Join(t.TempDir(), "report.json")
	// "chunk-size pagination" makes two requests, and then 100,000 comparisons of its own. A busy
	// machine needs more than the usual five seconds for them.
	suite := command(t, dir, "npx", "vitest", "run", "--testTimeout=20000", "--reporter=json", "--outputFile="+report)
	suite.Env = append(os.Environ(), "SERVER="+srv.URL)
	out, _ := suite.CombinedOutput() // fails if any test does
	text, err := os.ReadFile(report)
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	judge(t, text)
}

func command(t *testing.T, dir, name string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(t.Context(), name, args...)
	cmd.Dir = dir
	return cmd
}

// unserved are words in the names of tests about features that this server does not
// have; see the package documentation.
var unserved = []string{
	"Closure", "close", "Fork", "Producer", "TTL", "Expir", "seq", "sequence", // kept for each stream or writer
	"CRLF", "newlines", "base64", "binary", "Binary", // streams that are not JSON, as server-sent events
	"preflight", // handled by Handler.ServeHTTP; see TestOtherOrigins
}

// judge counts the results by group.
func judge(t *testing.T, report []byte) {
	var results struct {
		TestResults []struct {
			AssertionResults []struct {
				AncestorTitles  []string
				Title, Status   string
				FailureMessages []string
			}
		}
	}
	if err := json.Unmarshal(report, &results); err != nil {
		t.Fatal(err)
	}
	passed, failed := map[string]int{}, 0
	for _, file := range results.TestResults {
		for _, r := range file.AssertionResults {
			group := strings.Join(r.AncestorTitles, " / ")
			name := group + " / " + r.Title
			if r.Status == "failed" {
				failed++
			}
			switch {
			case r.Status == "passed":
				passed[group]++
			case r.Status == "failed" && !slices.ContainsFunc(unserved, func(word string) bool { return strings.Contains(name, word) }):
				message, _, _ := strings.Cut(strings.Join(r.FailureMessages, " "), "\n")
				t.Errorf("%s: %s", name, message)
			}
		}
	}
	total := 0
	for _, n := range passed {
		total += n
	}
	t.Logf("passed, by group: %v", passed)
	result := fmt.Sprintf("%d of %d tests pass", total, total+failed)
	t.Log(result)
	if page, err := os.ReadFile("../docs/clients.md"); err != nil || !bytes.Contains(page, []byte(result)) {
		t.Errorf("docs/clients.md does not say %q (%v)", result, err)
	}
}
