package redislog

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/faultproxy"
	"github.com/evtlog/evtlog/internal/testing/long"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// faulty returns a log behind a proxy, and one that reaches the server directly.
func faulty(t *testing.T, cfg Config) (proxy *faultproxy.Proxy, through, direct *Log) {
	t.Helper()
	srv := redistest.Start(t)
	proxy = faultproxy.Start(t, srv.Addr)
	cfg.URL = proxy.URL()
	return proxy, openAt(t, cfg).Log(feed(t)), openAt(t, Config{URL: srv.URL()}).Log(feed(t))
}

// TestWriterDisconnectedAtEachByte of the replies to a mixed pipeline: what has arrived
// is exactly what the caller was told, and the rest is open.
func TestWriterDisconnectedAtEachByte(t *testing.T) {
	t.Parallel()
	proxy, l, direct := faulty(t, Config{})
	n := 0
	for cut := 0; ; cut++ {
		w := writerOf(t, l)
		first := n + 1
		for range 3 {
			n++
			w.Append(at(n), []evtlog.Field{evtlog.F("k", "v")})
			w.Publish([]byte("x"))
		}
		proxy.CutReplies(cut)
		if err := w.Flush(); err != nil {
			t.Fatal(err)
		}
		replied, err := 0, error(nil)
		for i := first; i <= n && err == nil; i++ {
			err = w.ReceiveAppend(at(i))
			if err != nil {
				break
			}
			replied++
			var receivers int64
			receivers, err = w.ReceiveInt()
			if err == nil && receivers != 0 {
				t.Fatalf("cut at %d: %d receivers", cut, receivers)
			}
		}
		_ = w.Close()
		// An append replies 25 bytes, an announcement 4.
		if want := (cut + 4) / 29; replied != min(want, 3) {
			t.Fatalf("cut at %d: %d replied, want %d", cut, replied, want)
		}
		if err == nil {
			if cut < 87 {
				t.Fatalf("cut at %d: no error", cut)
			}
			break
		}
		if !isConnError(err) {
			t.Fatalf("cut at %d: %v", cut, err)
		}
		// All were done: the lookup finds each.
		for i := first + replied; i <= n; i++ {
			if found, err := writerOf(t, direct).Lookup(at(i)); err != nil || found.Found[0].ID.IsZero() {
				t.Fatalf("cut at %d: record %d: %+v, %v", cut, i, found, err)
			}
		}
	}
}

// TestWriterDetectsMissingReply: the reply of a later append is never taken for the
// one that was lost.
func TestWriterDetectsMissingReply(t *testing.T) {
	t.Parallel()
	var h shortDeadlines
	srv, direct := realLog(t)
	n := 0
	for k := range 4 {
		h.leave(wait.Timeout)
		proxy := faultproxy.Start(t, srv.Addr) // a new one, or it could count the last replies of the round before
		w := writerOf(t, openAt(t, Config{URL: proxy.URL(), Dialer: h.dial}).Log(feed(t)))
		first := n + 1
		for range 4 {
			n++
			w.Append(at(n), nil)
		}
		proxy.Swallow(k, 1)
		if err := w.Flush(); err != nil {
			t.Fatal(err)
		}
		for i := range k {
			if err := w.ReceiveAppend(at(first + i)); err != nil {
				t.Fatal(err)
			}
		}
		if k == 3 { // only the timeout shows that the last one is missing
			h.leave(0)
			w.conn.ResetDeadline()
		}
		err := w.ReceiveAppend(at(first + k))
		if !isConnError(err) {
			t.Fatalf("swallowed %d: %v", k, err)
		}
		if err2 := w.ReceiveAppend(at(first + k + 1)); !errors.Is(err2, err) {
			t.Fatalf("after it: %v", err2)
		}
		if found, err := writerOf(t, direct).Lookup(at(first + k)); err != nil || found.Found[0].ID.IsZero() || found.Top != at(n) {
			t.Fatalf("%+v, %v", found, err)
		}
	}
}

// TestPageDisconnectedAtEachByte: a page is whole, or an error; the next one is right.
func TestPageDisconnectedAtEachByte(t *testing.T) {
	t.Parallel()
	proxy, l, _ := faulty(t, Config{})
	fill(t, l, 1, 2)
	publish(t, l, 1)
	for cut := 0; ; cut++ {
		proxy.CutReplies(cut)
		page, watermark, err := l.Page(t.Context(), evtid.ID{}, evtid.Max, 10)
		if err == nil {
			wantIDs(t, recordIDs(page), 1, 2)
			if cut < 100 || watermark != at(1) {
				t.Fatalf("cut at %d: watermark %v", cut, watermark)
			}
			break
		}
		if !isConnError(err) {
			t.Fatalf("cut at %d: %v", cut, err)
		}
		proxy.Heal()
		page, watermark, err = l.Page(t.Context(), at(1), evtid.Max, 10)
		if err != nil || watermark != at(1) {
			t.Fatalf("after the cut at %d: %v, %v", cut, watermark, err)
		}
		wantIDs(t, recordIDs(page), 2)
	}
}

// TestGroupReaderDisconnectedAtEachByte: nothing that was delivered is lost, and an
// acknowledgement counts once.
func TestGroupReaderDisconnectedAtEachByte(t *testing.T) {
	t.Parallel()
	proxy, l, direct := faulty(t, Config{})
	createGroup(t, l, "g", Oldest())
	n := 0
	for cut := 0; ; cut++ {
		g := readerOf(t, l, "g", "c")
		fill(t, direct, n+1, n+2)
		first, err := g.ReadNew(1, 0)
		if err != nil {
			t.Fatal(err)
		}
		wantIDs(t, idsOf(first), n+1)
		g.Ack(at(n + 1))
		proxy.CutReplies(cut)
		entries, err := g.ReadNew(5, 0)
		if err == nil {
			wantIDs(t, idsOf(entries), n+2)
			if cut < 100 {
				t.Fatalf("cut at %d: no error", cut)
			}
			break
		}
		if !isConnError(err) {
			t.Fatalf("cut at %d: %v", cut, err)
		}
		_ = g.Close()
		again := readerOf(t, direct, "g", "c")
		pending, err := again.ReadPending(false, evtid.ID{}, 10)
		if err != nil {
			t.Fatal(err)
		}
		wantIDs(t, idsOf(pending), n+2)
		again.Ack(at(n + 2))
		if err := again.FlushAcks(); err != nil || again.LostAcks() != 0 {
			t.Fatalf("%v, lost %d", err, again.LostAcks())
		}
		_ = again.Close()
		n += 2
	}
}

// TestReplyAfterTimeoutReachesNoOtherCaller: a short command that runs into its limit takes
// its connection with it.
func TestReplyAfterTimeoutReachesNoOtherCaller(t *testing.T) {
	t.Parallel()
	var h shortDeadlines
	proxy, l, _ := faulty(t, Config{Dialer: h.dial, PoolSize: 1})
	fill(t, l, 1, 3)
	other := l.client.Log(stream(t, "cm", "other"))
	fill(t, other, 4, 9)
	check := func() {
		t.Helper()
		for log, want := range map[*Log]evtid.ID{l: at(3), other: at(9)} {
			if last, err := log.Last(t.Context()); err != nil || last != want {
				t.Fatalf("%v, %v; want %v", last, err, want)
			}
		}
	}
	check()
	for name, call := range map[string]func(context.Context) error{
		"command": func(ctx context.Context) error { _, err := l.Last(ctx); return err },
		"page":    func(ctx context.Context) error { _, _, err := l.Page(ctx, evtid.ID{}, evtid.Max, 10); return err },
		"script":  func(ctx context.Context) error { return l.Lease("busy").Release(ctx, "me") },
	} {
		for _, cause := range []error{os.ErrDeadlineExceeded, context.Canceled, evtlog.ErrUnavailable} {
			before := proxy.Accepted()
			ctx, cancel := context.WithCancel(t.Context())
			switch {
			case errors.Is(cause, os.ErrDeadlineExceeded): // the reply comes after the deadline
				h.leave(0)
			case errors.Is(cause, context.Canceled):
				proxy.Silence(true)
				h.sending = cancel
			default:
				proxy.CutReplies(2)
			}
			if err := call(ctx); !isConnError(err) || !errors.Is(err, cause) || Classify(err) != Transient {
				t.Errorf("%s: got %v, want %v", name, err, cause)
			}
			cancel()
			h.leave(wait.Timeout)
			proxy.Heal()
			check()
			if proxy.Accepted() != before+1 {
				t.Errorf("%s, %v: %d new connections, want 1", name, cause, proxy.Accepted()-before)
			}
			// Its late reply could use up the next fault.
			wait.For(t, "the end of the old connection", func() bool { return proxy.Open() == 1 })
		}
	}
}

// TestManyCallersThroughFaults: whatever happens to connections, each caller
// gets the reply to its own command or an error.
func TestManyCallersThroughFaults(t *testing.T) {
	long.SkipIfShort(t)
	t.Parallel()
	proxy, l, direct := faulty(t, Config{PoolSize: 4})
	const callers, rounds = 8, 150
	logs := make([]*Log, callers)
	for i := range logs {
		logs[i] = l.client.Log(stream(t, "cm", fmt.Sprint("s", i)))
		fill(t, direct.client.Log(logs[i].stream), i+1, i+1)
	}
	var done sync.WaitGroup
	stop := make(chan struct{})
	var faults sync.WaitGroup
	faults.Go(func() {
		for n := 0; ; n++ {
			select {
			case <-stop:
				return
			case <-time.After(3 * time.Millisecond):
			}
			switch n % 4 {
			case 0:
				proxy.CutReplies(n % 97)
			case 1:
				proxy.CutRequests(n % 61)
			case 2:
				proxy.Swallow(n%5, 1)
			case 3:
				proxy.CutAll()
			}
		}
	})
	for i, log := range logs {
		done.Go(func() {
			for range rounds {
				ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
				last, err := log.Last(ctx)
				if err == nil && last != at(i+1) {
					t.Errorf("caller %d was told %v", i, last)
				}
				page, _, err := log.Page(ctx, evtid.ID{}, evtid.Max, 5)
				if err == nil && (len(page) != 1 || page[0].ID != at(i+1)) {
					t.Errorf("caller %d was given %v", i, page)
				}
				cancel()
			}
		})
	}
	done.Wait()
	close(stop)
	faults.Wait()
	proxy.Heal()
	for i, log := range logs {
		// Each call finds at most one of the idle connections that were cut.
		wait.For(t, "the healed network serves", func() bool {
			last, err := log.Last(within(t, 2*time.Second))
			if err == nil && last != at(i+1) {
				t.Fatalf("healed: caller %d was told %v", i, last)
			}
			return err == nil
		})
	}
}

// TestFailoverBehindTheAddress: connections to a demoted primary are not kept.
func TestFailoverBehindTheAddress(t *testing.T) {
	t.Parallel()
	redistest.Needs(t, redistest.Replication)
	proxy, l, old := faulty(t, Config{})
	next := redistest.Start(t)
	nextLog := openAt(t, Config{URL: next.URL()}).Log(feed(t))
	fill(t, l, 1, 1)
	fill(t, nextLog, 1, 2)
	host, port, _ := net.SplitHostPort(next.Addr)
	if err := old.exec(t.Context(), "test", command{"REPLICAOF", host, port}, nil); err != nil {
		t.Fatal(err)
	}
	proxy.Retarget(next.Addr)
	if _, err := l.TrimThrough(t.Context(), at(1), evtid.ID{}); !errors.Is(err, evtlog.ErrReadOnlyReplica) {
		t.Fatalf("the old primary: %v", err)
	}
	if res, err := l.TrimThrough(t.Context(), at(1), evtid.ID{}); err != nil || res.Removed != 1 {
		t.Fatalf("the new one: %+v, %v", res, err)
	}
}

// TestBlockedReadTimesOutOnUnresponsiveServer checks that a blocked read detects a lost peer by its timeout.
func TestBlockedReadTimesOutOnUnresponsiveServer(t *testing.T) {
	t.Parallel()
	var h shortDeadlines
	proxy, l, _ := faulty(t, Config{Dialer: h.dial})
	createGroup(t, l, "g", Oldest())
	g := readerOf(t, l, "g", "c")
	proxy.Silence(true)
	h.leave(0)
	if _, err := g.ReadNew(1, 50*time.Millisecond); !isConnError(err) || !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatal(err)
	}
	if _, err := l.NewWriter(within(t, 50*time.Millisecond)); !isConnError(err) {
		t.Fatalf("writer: %v", err)
	}
}
