package redislog

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/faultproxy"
	"github.com/evtlog/evtlog/internal/testing/redistest"
)

// faulty returns a log behind a proxy, and one that reaches the server directly.
func faulty(t *testing.T, cfg Config) (proxy *faultproxy.Proxy, through, direct *Log) {
	t.Helper()
	srv := redistest.Start(t)
	proxy = faultproxy.Start(t, srv.Addr)
	cfg.URL = proxy.URL()
	return proxy, openAt(t, cfg).Log(feed(t)), openAt(t, Config{URL: srv.URL()}).Log(feed(t))
}

// TestWriterCutAtEachByte of the answers to a mixed pipeline: what was answered
// is exactly what the caller was told, and the rest is open.
func TestWriterCutAtEachByte(t *testing.T) {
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
		answered, err := 0, error(nil)
		for i := first; i <= n && err == nil; i++ {
			if err = w.ReceiveAppend(at(i)); err != nil {
				break
			}
			answered++
			var receivers int64
			if receivers, err = w.ReceiveInt(); err == nil && receivers != 0 {
				t.Fatalf("cut at %d: %d receivers", cut, receivers)
			}
		}
		_ = w.Close()
		// An append answers 25 bytes, an announcement 4.
		if want := (cut + 4) / 29; answered != min(want, 3) {
			t.Fatalf("cut at %d: %d answered, want %d", cut, answered, want)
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
		// All were done: the look-up finds each.
		for i := first + answered; i <= n; i++ {
			if found, err := writerOf(t, direct).Lookup(at(i)); err != nil || found.Found[0].ID.IsZero() {
				t.Fatalf("cut at %d: record %d: %+v, %v", cut, i, found, err)
			}
		}
	}
}

// TestWriterSwallowedAnswer: the answer of a later append is never taken for the
// one that was lost.
func TestWriterSwallowedAnswer(t *testing.T) {
	proxy, l, direct := faulty(t, Config{CommandTimeout: 500 * time.Millisecond})
	n := 0
	for k := range 4 {
		w := writerOf(t, l)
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

// TestPageCutAtEachByte: a page is whole, or an error; the next one is right.
func TestPageCutAtEachByte(t *testing.T) {
	proxy, l, _ := faulty(t, Config{})
	fill(t, l, 1, 2)
	if ok, err := l.Publish(t.Context(), Run{}, evtid.ID{}, at(1)); err != nil || !ok {
		t.Fatal(err)
	}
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

// TestGroupReaderCutAtEachByte: nothing that was delivered is lost, and an
// acknowledgement counts once.
func TestGroupReaderCutAtEachByte(t *testing.T) {
	proxy, l, direct := faulty(t, Config{})
	createGroup(t, l, "g", Head())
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

// TestLateAnswerReachesNobody: a short command that runs into its limit takes
// its connection with it.
func TestLateAnswerReachesNobody(t *testing.T) {
	proxy, l, _ := faulty(t, Config{CommandTimeout: 400 * time.Millisecond, PoolSize: 1})
	fill(t, l, 1, 3)
	other := l.c.Log(stream(t, "cm", "other"))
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
	for name, try := range map[string]func() error{
		"swallowed": func() error {
			proxy.Swallow(0, 1)
			_, err := l.Last(t.Context())
			return err
		},
		"late": func() error {
			proxy.Delay(600 * time.Millisecond)
			_, err := l.Last(t.Context())
			return err
		},
		"late page": func() error {
			proxy.Delay(600 * time.Millisecond)
			_, _, err := l.Page(t.Context(), evtid.ID{}, evtid.Max, 10)
			return err
		},
		"cancelled": func() error {
			proxy.Delay(50 * time.Millisecond)
			_, err := l.Last(within(t, 10*time.Millisecond))
			if !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("cancelled: %v", err)
			}
			return err
		},
		"cancelled page": func() error {
			proxy.Delay(50 * time.Millisecond)
			ctx, cancel := context.WithCancel(t.Context())
			later(t, 10*time.Millisecond, cancel)
			_, _, err := l.Page(ctx, evtid.ID{}, evtid.Max, 10)
			if !errors.Is(err, context.Canceled) {
				t.Errorf("cancelled page: %v", err)
			}
			return err
		},
		"cancelled transaction": func() error {
			proxy.Delay(20 * time.Millisecond)
			ctx, cancel := context.WithCancel(t.Context())
			later(t, 30*time.Millisecond, cancel)
			_, err := l.AcquireLease(ctx, "busy", "me", time.Minute)
			if err == nil {
				_, err = l.AcquireLease(ctx, "busy", "me", time.Minute)
			}
			return err
		},
		"cut": func() error {
			proxy.CutReplies(5)
			_, err := l.Last(t.Context())
			return err
		},
	} {
		before := proxy.Accepted()
		if err := try(); !isConnError(err) || Classify(err) != Transient {
			t.Errorf("%s: %v", name, err)
		}
		proxy.Heal()
		check()
		if proxy.Accepted() != before+1 {
			t.Errorf("%s: %d new connections, want 1", name, proxy.Accepted()-before)
		}
	}
}

// TestPoolWaits for a connection no longer than its context.
func TestPoolWaits(t *testing.T) {
	proxy, l, _ := faulty(t, Config{PoolSize: 1})
	fill(t, l, 1, 1)
	if _, err := l.Last(t.Context()); err != nil {
		t.Fatal(err)
	}
	proxy.Silence(true)
	held := make(chan error)
	go func() {
		_, err := l.Last(within(t, 500*time.Millisecond))
		held <- err
	}()
	soon(t, "the connection is taken", func() bool { return len(l.c.pool(l.c.ep.seeds[0]).busy) == 1 })
	began := time.Now()
	_, err := l.Last(within(t, 30*time.Millisecond))
	if !isConnError(err) || !errors.Is(err, context.DeadlineExceeded) || time.Since(began) > 400*time.Millisecond {
		t.Fatalf("got %v after %s", err, time.Since(began))
	}
	if err := <-held; !isConnError(err) {
		t.Fatalf("the holder: %v", err)
	}
	proxy.Heal()
	if last, err := l.Last(t.Context()); err != nil || last != at(1) {
		t.Fatalf("%v, %v", last, err)
	}
}

// TestManyCallersThroughFaults: whatever happens to connections, each caller
// gets the answer to its own question or an error.
func TestManyCallersThroughFaults(t *testing.T) {
	proxy, l, direct := faulty(t, Config{CommandTimeout: 2 * time.Second, PoolSize: 4})
	const callers, rounds = 8, 150
	logs := make([]*Log, callers)
	for i := range logs {
		logs[i] = l.c.Log(stream(t, "cm", fmt.Sprint("s", i)))
		fill(t, direct.c.Log(logs[i].stream), i+1, i+1)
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
		soon(t, "the healed network serves", func() bool {
			last, err := log.Last(t.Context())
			if err == nil && last != at(i+1) {
				t.Fatalf("healed: caller %d was told %v", i, last)
			}
			return err == nil
		})
	}
}

// TestFailoverBehindTheAddress: connections to a demoted primary are not kept.
func TestFailoverBehindTheAddress(t *testing.T) {
	proxy, l, old := faulty(t, Config{})
	next := redistest.Start(t)
	nextLog := openAt(t, Config{URL: next.URL()}).Log(feed(t))
	fill(t, l, 1, 1)
	fill(t, nextLog, 1, 2)
	host, port, _ := net.SplitHostPort(next.Addr)
	if err := old.c.ask(t.Context(), "", "test", command{"REPLICAOF", host, port}, nil); err != nil {
		t.Fatal(err)
	}
	proxy.Retarget(next.Addr)
	if _, err := l.TrimThrough(t.Context(), at(1), evtid.ID{}); !errors.Is(err, evtlog.ErrReadOnly) {
		t.Fatalf("the old primary: %v", err)
	}
	if res, err := l.TrimThrough(t.Context(), at(1), evtid.ID{}); err != nil || res.Removed != 1 {
		t.Fatalf("the new one: %+v, %v", res, err)
	}
}

// TestSilentPeer checks that a blocked read detects a lost peer by its time-out.
func TestSilentPeer(t *testing.T) {
	proxy, l, _ := faulty(t, Config{CommandTimeout: 100 * time.Millisecond})
	createGroup(t, l, "g", Head())
	g := readerOf(t, l, "g", "c")
	proxy.Silence(true)
	began := time.Now()
	_, err := g.ReadNew(1, 50*time.Millisecond)
	if took := time.Since(began); !isConnError(err) || took < 140*time.Millisecond || took > 3*time.Second {
		t.Fatalf("%v after %s", err, took)
	}
	if _, err := l.NewWriter(within(t, 50*time.Millisecond)); !isConnError(err) {
		t.Fatalf("writer: %v", err)
	}
}
