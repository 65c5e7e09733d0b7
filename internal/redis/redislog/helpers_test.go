package redislog

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gomodule/redigo/redis"
	"go.uber.org/goleak"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/keyspace"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// openAt opens a client and closes it at the end of the test.
func openAt(t testing.TB, cfg Config) *Client {
	t.Helper()
	cfg.DialTimeout, cfg.CommandTimeout = cmp.Or(cfg.DialTimeout, wait.Timeout), cmp.Or(cfg.CommandTimeout, wait.Timeout)
	c, err := Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c
}

// realLog starts a server and returns a log on it.
func realLog(t testing.TB, args ...string) (*redistest.Server, *Log) {
	t.Helper()
	srv := redistest.Start(t, args...)
	return srv, openAt(t, Config{URL: srv.URL()}).Log(feed(t))
}

func feed(t testing.TB) keyspace.StreamName { return stream(t, "cm", "feed") }

func stream(t testing.TB, queue, name string) keyspace.StreamName {
	t.Helper()
	s := keyspace.StreamName(queue + "/" + name)
	return s
}

// baseMillis is 2025-05-01T09:00:00Z, where the IDs of the tests begin.
const baseMillis = 1746090000000

// at is the ID of node 1 in the n-th millisecond.
func at(n int) evtid.ID {
	id, err := evtid.Make(baseMillis+int64(n), 1, 0)
	if err != nil {
		panic(err)
	}
	return id
}

func ats(ns ...int) []evtid.ID {
	ids := make([]evtid.ID, len(ns))
	for i, n := range ns {
		ids[i] = at(n)
	}
	return ids
}

// fill appends the records first..last through a Writer.
func fill(t testing.TB, l *Log, first, last int) {
	t.Helper()
	w := writerOf(t, l)
	defer w.Close()
	for n := first; n <= last; n++ {
		w.Append(at(n), []evtlog.Field{evtlog.F("n", fmt.Sprint(n))})
	}
	if err := w.Flush(); err != nil {
		t.Fatal(err)
	}
	for n := first; n <= last; n++ {
		if err := w.ReceiveAppend(at(n)); err != nil {
			t.Fatal(err)
		}
	}
}

func writerOf(t testing.TB, l *Log) *Writer {
	t.Helper()
	w, err := l.NewWriter(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = w.Close() })
	return w
}

func readerOf(t testing.TB, l *Log, group, member string) *GroupReader {
	t.Helper()
	g, err := l.Group(group).NewReader(t.Context(), member)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = g.Close() })
	return g
}

func createGroup(t testing.TB, l *Log, group string, start StartAt) {
	t.Helper()
	if created, err := l.Group(group).Create(t.Context(), start); err != nil || !created {
		t.Fatalf("CreateGroup: created %v, %v", created, err)
	}
}

func idsOf(entries []Entry) []evtid.ID {
	ids := make([]evtid.ID, len(entries))
	for i, e := range entries {
		ids[i] = e.ID
	}
	return ids
}

func recordIDs(records []evtlog.Record) []evtid.ID {
	ids := make([]evtid.ID, len(records))
	for i, r := range records {
		ids[i] = r.ID
	}
	return ids
}

func wantIDs(t testing.TB, got []evtid.ID, ns ...int) {
	t.Helper()
	if fmt.Sprint(got) != fmt.Sprint(ats(ns...)) {
		t.Fatalf("got %v, want %v", got, ats(ns...))
	}
}

// plain is a connection that inspects the server
// without the code under test.
type plain struct {
	t    testing.TB
	conn redis.Conn
}

func dialPlain(t testing.TB, addr string) *plain {
	t.Helper()
	conn, err := redis.Dial("tcp", addr, redis.DialReadTimeout(wait.Timeout))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return &plain{t: t, conn: conn}
}

// do runs a command and returns the reply as redis-cli would print it in one
// line.
func (p *plain) do(words ...string) string {
	p.t.Helper()
	reply, err := p.conn.Do(words[0], redis.Args{}.AddFlat(words[1:])...)
	if p.conn.Err() != nil {
		p.t.Fatalf("%v: %v", words, err)
	}
	return render(reply)
}

func render(reply any) string {
	switch reply := reply.(type) {
	case nil:
		return "nil"
	case []byte:
		return fmt.Sprintf("%q", reply)
	case []any:
		parts := make([]string, len(reply))
		for i := range parts {
			parts[i] = render(reply[i])
		}
		return "[" + strings.Join(parts, " ") + "]"
	}
	return fmt.Sprint(reply)
}

// load stores a script in the server and returns its hash.
func (p *plain) load(script *redis.Script) string {
	_ = script.Load(p.conn) // EVALSHA would report it
	return script.Hash()
}

// fakeServer replies commands by hand. reply gets the words and returns the
// bytes to send.
func fakeServer(t testing.TB, reply func(words []string) string) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var done sync.WaitGroup
	done.Go(func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			context.AfterFunc(t.Context(), func() { _ = conn.Close() })
			done.Go(func() { serve(conn, reply) })
		}
	})
	t.Cleanup(func() {
		_ = l.Close()
		done.Wait()
	})
	return l.Addr().String()
}

func serve(conn net.Conn, reply func([]string) string) {
	defer conn.Close()
	in := bufio.NewReader(conn)
	for {
		words, err := readCommand(in)
		if err != nil {
			return
		}
		if _, err := io.WriteString(conn, reply(words)); err != nil {
			return
		}
	}
}

// readCommand reads one command in the form clients send.
func readCommand(in *bufio.Reader) ([]string, error) {
	var n int
	if _, err := fmt.Fscanf(in, "*%d\r\n", &n); err != nil {
		return nil, err
	}
	words := make([]string, n)
	for i := range words {
		var size int
		if _, err := fmt.Fscanf(in, "$%d\r\n", &size); err != nil {
			return nil, err
		}
		body := make([]byte, size+2)
		if _, err := io.ReadFull(in, body); err != nil {
			return nil, err
		}
		words[i] = string(body[:size])
	}
	return words, nil
}

// admitting replies what Open asks, and passes the rest on.
func admitting(version string, rest func(words []string) string) func([]string) string {
	return func(words []string) string {
		switch strings.ToUpper(words[0]) {
		case "PING":
			return "+PONG\r\n"
		case "INFO":
			text := "redis_version:" + version + "\r\n"
			return fmt.Sprintf("$%d\r\n%s\r\n", len(text), text)
		case "CLIENT", "SET":
			return "+OK\r\n"
		case "GET":
			return fmt.Sprintf("$%d\r\n%s\r\n", len(keyspace.VersionValue), keyspace.VersionValue)
		}
		return rest(words)
	}
}

func isConnError(err error) bool {
	var conn *ConnError
	return errors.As(err, &conn) && errors.Is(err, evtlog.ErrUnavailable)
}

func within(t testing.TB, d time.Duration) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), d)
	t.Cleanup(cancel)
	return ctx
}

// later runs f beside the test, which does not end before it.
func later(t testing.TB, d time.Duration, f func()) {
	t.Helper()
	done := make(chan struct{})
	time.AfterFunc(d, func() {
		defer close(done)
		f()
	})
	t.Cleanup(func() { <-done })
}

// pooled returns the connection that the next short command uses.
func pooled(t testing.TB, l *Log) (conn *session) {
	t.Helper()
	if err := l.with(t.Context(), "test", func(s *session) error { conn = s; return nil }); err != nil {
		t.Fatal(err)
	}
	return conn
}

// shortDeadlines is a Dialer that brings read deadlines forward, so that a timeout hits only the step under test.
type shortDeadlines struct {
	ahead   atomic.Int64
	sending func() // if set, called with each new deadline
}

// leave sets how much of CommandTimeout remains.
func (h *shortDeadlines) leave(d time.Duration) { h.ahead.Store(int64(wait.Timeout - d)) }

func (h *shortDeadlines) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, network, addr)
	return hurried{conn, h}, err
}

type hurried struct {
	net.Conn
	*shortDeadlines
}

func (c hurried) SetReadDeadline(t time.Time) error {
	if c.sending != nil {
		c.sending()
	}
	return c.Conn.SetReadDeadline(t.Add(-time.Duration(c.ahead.Load())))
}

// recorder is a Dialer that keeps every command that is sent, in order.
type recorder struct {
	mu       sync.Mutex
	commands [][]string
}

func (r *recorder) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	conn, err := (&net.Dialer{}).DialContext(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	return &recorded{Conn: conn, r: r}, nil
}

type recorded struct {
	net.Conn
	r    *recorder
	rest []byte // of a command that was written in pieces
}

func (c *recorded) Write(b []byte) (int, error) {
	c.r.mu.Lock()
	c.rest = append(c.rest, b...)
	for {
		in := bytes.NewReader(c.rest)
		buffered := bufio.NewReader(in)
		words, err := readCommand(buffered)
		if err != nil {
			break
		}
		c.rest = c.rest[len(c.rest)-in.Len()-buffered.Buffered():]
		c.r.commands = append(c.r.commands, words)
	}
	c.r.mu.Unlock()
	return c.Conn.Write(b)
}

// take returns what was sent since the last time, without what sets a connection
// up.
func (r *recorder) take() [][]string {
	r.mu.Lock()
	defer r.mu.Unlock()
	sent := slices.DeleteFunc(r.commands, func(words []string) bool {
		return slices.Contains([]string{"AUTH", "CLIENT", "SELECT", "PING", "INFO"}, words[0]) || strings.HasPrefix(words[min(1, len(words)-1)], "{emq}")
	})
	r.commands = nil
	return sent
}
