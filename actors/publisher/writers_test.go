package publisher_test

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/actors/publisher"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/faultproxy"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
)

func appendAll(t testing.TB, b *bench, n int) (ids []evtid.ID) {
	t.Helper()
	for i := range n {
		id, err := b.Append(wait.Context(t), evtlog.F("n", fmt.Sprint(i)))
		if err != nil {
			t.Fatalf("append %d: %v", i, err)
		}
		if len(ids) > 0 && !ids[len(ids)-1].Less(id) {
			t.Fatalf("%s follows %s", id, ids[len(ids)-1])
		}
		ids = append(ids, id)
	}
	return ids
}

// Four writers append to one stream, singly and in batches, while their connections
// are cut: nothing is rejected, missing, doubled, or out of its caller's order.
func TestSeveralWriters(t *testing.T) {
	t.Parallel()
	const writers, calls, size = 4, 400, 40
	server := redistest.Start(t)
	var wg sync.WaitGroup
	var told sync.Map // "caller.number" to id
	var all []*bench
	for w := range writers {
		proxy := faultproxy.Start(t, server.Addr)
		b := start(t, proxy.URL(), publisher.Config{Number: fixed(w + 1)}, nil)
		all = append(all, b)
		for c := range 3 {
			wg.Go(func() {
				caller := fmt.Sprintf("%d/%d", w, c)
				for n := range calls {
					if c == 0 && n%50 == 49 {
						proxy.CutAll()
					}
					id, err := b.Append(wait.Context(t), evtlog.F("caller", caller), evtlog.F("n", fmt.Sprint(n)))
					if err != nil {
						t.Errorf("%s: append %d: %v", caller, n, err)
					}
					told.Store(caller+"."+fmt.Sprint(n), id)
				}
			})
		}
		wg.Go(func() {
			caller := fmt.Sprintf("%d/batches", w)
			for n := 0; n < calls; n += size {
				records := make([][]evtlog.Field, size)
				for i := range records {
					records[i] = []evtlog.Field{evtlog.F("caller", caller), evtlog.F("n", fmt.Sprint(n+i))}
				}
				receipts, err := b.AppendBatch(wait.Context(t), records...)
				if err != nil {
					t.Errorf("%s: batch at %d: %v", caller, n, err)
				}
				for i, r := range receipts {
					told.Store(caller+"."+fmt.Sprint(n+i), r.ID)
				}
			}
		})
	}
	wg.Wait()
	records := stored(t, client(t, server.URL()).Log(feedStream(t)))
	if len(records) != writers*4*calls {
		t.Errorf("%d records, want %d", len(records), writers*4*calls)
	}
	next := map[string]int{}
	for _, r := range records {
		caller, _ := r.Get("caller")
		n, _ := r.Get("n")
		if n != fmt.Sprint(next[caller]) {
			t.Fatalf("%s of %s comes where %d is expected", n, caller, next[caller])
		}
		if id, _ := told.Load(caller + "." + n); id != r.ID {
			t.Errorf("%s of %s is under %s; its caller got %s", n, caller, r.ID, id)
		}
		next[caller]++
	}
	overtaken, reports := uint64(0), 0
	for _, b := range all {
		overtaken += b.Stats().Overtaken
		reports = max(reports, len(seen[notice.SecondWriter](&b.journal)))
	}
	if overtaken == 0 || reports != 1 {
		t.Errorf("%d records were overtaken, and a writer reported the others %d times; want some, and once", overtaken, reports)
	}
}

// With Strict an overtaken record is rejected, with the top, and the next one is not.
func TestStrict(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	b := running(t, server, publisher.Config{Number: fixed(3), Strict: true})
	appendAll(t, b, 1)
	other, err := evtid.Make(time.Now().Add(30*time.Second).UnixMilli(), 9, 0)
	if err != nil {
		t.Fatal(err)
	}
	server.Do("XADD", feedStream(t).Key(), other.Entry(), "id", other.String(), "k", "v")
	var rejected *evtlog.NonMonotonicError
	if _, err := b.Append(wait.Context(t), evtlog.F("k", "rejected")); !errors.As(err, &rejected) || rejected.Top != other || rejected.ID.IsZero() {
		t.Errorf("the append that met the other writer: %v", err)
	}
	if id := appendAll(t, b, 2)[0]; !other.Less(id) {
		t.Errorf("%s is not above %s", id, other)
	}
	if got := stored(t, b.log); len(got) != 4 {
		t.Errorf("%d records, want 4", len(got))
	}
}

// Appends continue if the top is hours ahead of the clock. Health reports it as a fault until
// the clock has caught up.
func TestATopFarAheadOfTheClock(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	b := running(t, server, publisher.Config{})
	ahead, err := evtid.Make(time.Now().Add(2*time.Hour).UnixMilli(), 9, 0)
	if err != nil {
		t.Fatal(err)
	}
	server.Do("XADD", feedStream(t).Key(), ahead.Entry(), "id", ahead.String(), "k", "v")
	if id := appendAll(t, b, 5)[0]; !ahead.Less(id) || id.UnixMilli() > ahead.UnixMilli()+100 {
		t.Errorf("%s follows the top %s", id.Entry(), ahead.Entry())
	}
	wait.For(t, "it is reported", func() bool {
		err := b.system.Tree()[0].Err
		return err != nil && strings.Contains(err.Error(), "ahead of the clock")
	})
}

// The server ends a connection that sends it more than it takes. The record is given
// up alone; those around it, and those after it, are appended.
func TestARecordThatTheServerDoesNotTake(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t, "--client-query-buffer-limit", "1mb")
	b := running(t, server, publisher.Config{})
	big := evtlog.F("k", strings.Repeat("x", evtlog.DefaultMaxRecordBytes-1))
	receipts, err := b.AppendBatch(wait.Context(t), [][]evtlog.Field{{evtlog.F("k", "1")}, {big}, {evtlog.F("k", "3")}}...)
	if len(receipts) != 3 || receipts[0].Err != nil || receipts[2].Err != nil {
		t.Fatalf("%+v, %v", receipts, err)
	}
	var uncertain *evtlog.UncertainError
	if !errors.As(receipts[1].Err, &uncertain) || !strings.Contains(err.Error(), "lower limit") {
		t.Fatalf("the record over the limit: %v", receipts[1].Err)
	}
	var rejected *evtlog.RejectedError
	if err := b.Resolve(wait.Context(t), uncertain.ID); !errors.As(err, &rejected) {
		t.Errorf("once a later record is there: %v", err)
	}
	appendAll(t, b, 2)
	if got := stored(t, b.log); len(got) != 4 {
		t.Errorf("%d records, want 4", len(got))
	}
}

func TestResolveOfAnyID(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	b := running(t, server, publisher.Config{})
	ids := appendAll(t, b, 2)
	for ids[0].UnixMilli() == ids[len(ids)-1].UnixMilli() {
		ids = append(ids, appendAll(t, b, 1)...)
	}
	last := ids[len(ids)-1]
	never, err := evtid.Make(ids[0].UnixMilli(), 999, 0)
	if err != nil {
		t.Fatal(err)
	}
	var rejected *evtlog.RejectedError
	var doubt *evtlog.UncertainError
	if err := b.Resolve(wait.Context(t), evtid.ID{}); err == nil {
		t.Error("the zero id was resolved")
	}
	if err := b.Resolve(wait.Context(t), ids[1]); err != nil {
		t.Errorf("a committed id: %v", err)
	}
	if err := b.Resolve(wait.Context(t), never); !errors.As(err, &rejected) {
		t.Errorf("an id that was never appended: %v", err)
	}
	if err := b.Resolve(wait.Context(t), last.Next()); !errors.As(err, &doubt) {
		t.Errorf("an id above the top: %v", err)
	}
	// The record was trimmed, and there is no archive: its outcome can no longer be found out.
	server.Do("XTRIM", feedStream(t).Key(), "MAXLEN", "=", "0")
	if err := b.Resolve(wait.Context(t), ids[1]); !errors.As(err, &doubt) {
		t.Errorf("a trimmed id: %v", err)
	}
	b.stop(t)
	if err := b.Resolve(wait.Context(t), ids[1]); !errors.As(err, &doubt) {
		t.Errorf("after the stop: %v", err)
	}
}
