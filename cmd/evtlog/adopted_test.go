package main

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

// plainWorker is a consumer in the group mail:v1 that uses an ordinary Redis client.
type plainWorker struct {
	redis.Conn
	read int
}

// take reads the next n orders, then fetches each again as a retry would, and acknowledges it.
func (w *plainWorker) take(t *testing.T, n int, meanwhile func()) {
	t.Helper()
	reply, err := redis.Values(w.Do("XREADGROUP", "GROUP", "mail:v1", "w:1", "COUNT", n, "STREAMS", "orders", ">"))
	meanwhile()
	if err == nil && len(reply) > 0 {
		reply, err = redis.Values(w.Do("XREADGROUP", "GROUP", "mail:v1", "w:1", "STREAMS", "orders", "0"))
	}
	if err != nil {
		t.Fatal(err)
	}
	ack := redis.Args{"orders", "mail:v1"}
	for _, e := range reply[0].([]any)[1].([]any) {
		w.read++
		if fmt.Sprintf("%s", e.([]any)[1]) != fmt.Sprintf("[n %d]", w.read) {
			t.Fatalf("order %d is %s", w.read, e)
		}
		ack = ack.Add(e.([]any)[0])
	}
	if acked, err := redis.Int(w.Do("XACK", ack...)); acked != n {
		t.Fatalf("%d of %d orders: %v", acked, n, err)
	}
}

func TestServeAdoptsAStreamOfPlainClients(t *testing.T) {
	t.Parallel()
	srv, dir, health := redistest.Start(t), t.TempDir(), redistest.FreeAddr(t)
	conn, err := redis.DialURL(srv.URL())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	add := func(id string, n int) {
		srv.Do("EVAL", "for i = 1, ARGV[2] do redis.call('XADD', 'orders', ARGV[1], 'n', redis.call('INCR', 'n')) end", "0", id, strconv.Itoa(n))
	}
	length := func(n int) {
		t.Helper()
		wait.For(t, fmt.Sprint(n, " entries in Redis"), func() bool { return srv.Do("XLEN", "orders") == fmt.Sprint(":", n) })
	}
	srv.Do("XADD", "orders", "MAXLEN", "0", "1720000000000-0", "trimmed", "long ago")
	add("1730000000000-*", 5000) // more in one millisecond than one writer of evtlog can make
	srv.Do("XGROUP", "CREATE", "orders", "mail:v1", "0")
	file, path := filepath.Join(dir, "orders.db"), filepath.Join(dir, "serve.yaml")
	emptyArchive(t, file)
	config := fmt.Sprintf("{redis: {url: %q}, archive: {file: %q}, streams: [{name: orders, keep_last: 100}], health: {listen: %q}}", srv.URL(), file, health)
	if err := os.WriteFile(path, []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	var log strings.Builder
	public := redistest.FreeAddr(t)
	cmd, _, _ := startCommand(t, &log, "serve", "--config", path, "--listen", public)
	waits := func(text string, want bool) {
		t.Helper()
		wait.For(t, "a ready server that says "+text, func() bool {
			resp, err := http.Get("http://" + health + "/readyz")
			return strings.Contains(bodyOf(resp, err), text) == want && err == nil && resp.StatusCode == http.StatusOK
		})
	}
	waits("archiver degraded", true)

	worker := &plainWorker{Conn: conn}
	add("*", 1000)
	worker.take(t, 4200, func() {})
	worker.take(t, 1000, func() { length(1800) })
	add("*", 1000)
	worker.take(t, 1800, func() { length(1800) })
	length(100)
	waits("archiver degraded", false)
	if body := bodyOf(http.Get("http://" + public + "/orders")); !strings.Contains(body, `{"n":"1"}`) {
		t.Errorf("GET /orders: %.200s", body)
	}
	_ = cmd.Process.Signal(syscall.SIGTERM)
	if err := cmd.Wait(); err != nil || strings.Contains(log.String(), "lost") || !strings.Contains(log.String(), "mail:v1") {
		t.Errorf("the server ended with %v:\n%s", err, &log)
	}

	code, out, problems := cli(t, "", "replay", "orders", "--redis", srv.URL(), "--archive", file)
	n := 0
	for line := range strings.Lines(out) {
		n++
		if !strings.Contains(line, fmt.Sprintf(`{"n":"%d"}`, n)) {
			t.Fatalf("line %d is %s", n, line)
		}
	}
	if code != exitOK || n != 7000 {
		t.Errorf("replay: %d records, exit code %d: %s", n, code, problems)
	}
}

func TestCommandsDoNotModifyAdoptedStream(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t, "--appendonly", "yes")
	for line := range strings.SplitSeq("XADD orders * n 1; XADD orders MAXLEN 1 * n 2; XGROUP CREATE orders mail:v1 0; XGROUP CREATE orders bill 0;"+
		"XREADGROUP GROUP mail:v1 w STREAMS orders >; XADD old 1690000000000-0 n 1; XADD secret * n 1; ACL SETUSER u on >p ~o* ~*emq* +@all", ";") {
		srv.Do(strings.Fields(line)...)
	}
	before := srv.Do("DUMP", "orders")
	for _, c := range []struct {
		line string
		code int
		want string
	}{
		{"stream list", exitOK, "\norders "},
		{"replay orders", exitOK, `{"n":"2"}`},
		{"group list orders", exitOK, "mail:v1"},
		{"dead list orders", exitOK, ""},
		{"group seek orders bill --to 1h --yes", exitFailed, "XGROUP SETID"},
		{"doctor orders", exitOK, "emq:@:{orders}:*"},
		{"doctor orders", exitOK, `"mail:v1" has read and acknowledged`},
		{"doctor orders", exitOK, "has removed 1 records"},
		{"doctor old", exitFailed, "before 2024"},
	} {
		code, out, problems := cli(t, "", append(strings.Fields(c.line), "--redis", "redis://u:p@"+srv.Addr)...)
		if code != c.code || !strings.Contains(out+problems, c.want) {
			t.Errorf("%s: exit code %d:\n%s%s", c.line, code, out, problems)
		}
	}
	if keys := srv.List("KEYS", "emq:*"); len(keys) > 0 || srv.Do("DUMP", "orders") != before {
		t.Errorf("the stream has changed, or there are new keys: %v", keys)
	}
}

// foreignStream is a stream that evtlog archives, and that plain clients write and read.
type foreignStream struct {
	*redistest.Server
	t    *testing.T
	name evtlog.StreamName
	log  *runtime.Stream
}

func newForeignStream(t *testing.T, name evtlog.StreamName, keep evtlog.Keep) foreignStream {
	t.Helper()
	srv := redistest.Start(t, "--appendonly", "yes")
	rt, err := fixture.StartForTest(t.Context(), fixture.Process{
		Redis:   runtime.Redis{URL: srv.URL()},
		Streams: []runtime.StreamConfig{{Name: name, Archive: archivetest.NewMemory(), Durability: runtime.Batch(10_000), Retention: keep}},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = rt.Stop(context.Background()) })
	return foreignStream{srv, t, name, rt.Stream(name)}
}

// add appends n records and atomically runs the Lua code in then. It then archives and trims the
// stream.
func (w foreignStream) add(n int, then string) {
	w.t.Helper()
	script := "local id; for i = 1, ARGV[1] do id = redis.call('XADD', KEYS[1], '*', 'n', i) end " + then + " return 'done'"
	if reply := w.Do("EVAL", script, "1", w.name.Key(), strconv.Itoa(n)); reply != "done" {
		w.t.Fatal(reply)
	}
	if err := w.log.ArchiveAndTrim(w.t.Context()); err != nil {
		w.t.Fatal(err)
	}
}

// trimAsExpiryDoes removes the n oldest records from Redis without waiting for any group.
func (w foreignStream) trimAsExpiryDoes(n int) {
	w.t.Helper()
	client, err := redislog.Open(w.t.Context(), redislog.Config{URL: w.URL()})
	noError(w.t, err)
	defer client.Close()
	log := client.Log(w.name)
	page, watermark, err := log.Page(w.t.Context(), evtid.ID{}, evtid.Max, n)
	noError(w.t, err)
	_, err = log.TrimExpired(w.t.Context(), page[n-1].ID, watermark)
	noError(w.t, err)
}

// wantOutput runs a command, and checks its exit code and whether it prints a text.
func (w foreignStream) wantOutput(line string, code int, text string, want bool) {
	w.t.Helper()
	got, out, problems := cli(w.t, "", append(strings.Fields(line), "--redis", w.URL())...)
	if got != code || strings.Contains(out, text) != want {
		w.t.Errorf("%s: exit code %d, want %d; want %q: %v\n%s%s", line, got, code, text, want, out, problems)
	}
}

func TestMissedRecordsAreReportedUntilSeek(t *testing.T) {
	t.Parallel()
	w := newForeignStream(t, "q/s", evtlog.Keep{Last: 5, Exact: true})
	w.Do("XGROUP", "CREATE", w.name.Key(), "g", "0", "MKSTREAM")
	w.add(20, "redis.call('XREADGROUP', 'GROUP', 'g', 'dies', 'COUNT', 3, 'STREAMS', KEYS[1], '>')")
	w.trimAsExpiryDoes(15)
	w.wantOutput("doctor q/s", exitFailed, "missed the records", true)
	w.wantOutput("group info q/s g", exitOK, "missed the records", true)
	lag, err := w.log.Group("g").Lag(t.Context())
	if err != nil || lag.Pending != 0 {
		t.Fatalf("%+v, %v; want no pending entry without a body", lag, err)
	}
	w.wantOutput("group info q/s g -o json", exitOK, lag.MissedAfter.String(), true)
	w.wantOutput("group seek q/s g --to end --yes", exitOK, "", true)
	w.wantOutput("doctor q/s", exitOK, "missed the records", false)

	plan, err := w.log.Group("g").Seek(t.Context(), lag.MissedAfter)
	if err != nil || plan.RedeliveredRecords != 20 {
		t.Fatalf("%+v, %v; want that the note includes the pending records", plan, err)
	}
	wait.For(t, "records in the catch-up stream", func() bool { return w.Do("XLEN", w.name.CatchUpStream("g")) == ":15" })
	w.wantOutput("doctor q/s", exitOK, "no consumer reads its catch-up stream", true)
	w.wantOutput("group info q/s g", exitOK, "no consumer reads its catch-up stream", true)
	w.wantOutput("group pause q/s g", exitOK, "", true)
	w.wantOutput("doctor q/s", exitOK, "no consumer reads its catch-up stream", false)
}

func TestDoctorFindsRecordsThatAWorkerDeletesUnarchived(t *testing.T) {
	t.Parallel()
	w := newForeignStream(t, "orders", evtlog.Keep{})
	w.Do("XGROUP", "CREATE", "orders", "w", "0", "MKSTREAM")
	w.add(2, "")
	w.wantOutput("doctor orders", exitOK, "XACKDEL", false)
	w.add(1, `redis.call('XREADGROUP', 'GROUP', 'w', 'm', 'STREAMS', KEYS[1], '>')
		if redis.pcall('XACKDEL', KEYS[1], 'w', 'ACKED', 'IDS', 1, id).err then redis.call('XDEL', KEYS[1], id) end`)
	w.wantOutput("doctor orders", exitFailed, "removed before they were archived", true)
}
