package logreader_test

import (
	"context"
	"fmt"
	"sync"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/logreader"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
)

// Real concurrency exercises the race detector, and interleavings that the scripted tests miss.
func TestReadDuringConcurrentAppendsAndArchiving(t *testing.T) {
	const records = 2000
	w := newWorld(t, 1, 0, 0)
	r := w.reader(7)
	stop := make(chan struct{})
	var readers, archiver sync.WaitGroup
	archiver.Go(func() {
		archived := 0
		for archived < records {
			live := w.live.Records()
			if last := len(live) + archived; last > archived {
				w.archiveAndTrim(archived, archived+1+len(live)/2)
				archived += 1 + len(live)/2
			}
		}
	})
	for i := range 3 {
		readers.Go(func() {
			for n := 0; ; n++ {
				select {
				case <-stop:
					return
				default:
				}
				if err := readAll(r, &w.live, (n+i)%2 == 1); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	for n := 2; n <= records; n++ {
		w.append(n, n)
	}
	archiver.Wait()
	close(stop)
	readers.Wait()
}

// readAll reads the whole stream and checks that it holds every record that had
// been appended when the read began, in order.
func readAll(r *logreader.Reader, live *archivetest.MemoryLive, reverse bool) error {
	top, _, err := live.End(context.Background())
	if err != nil {
		return err
	}
	n, first, last := 0, 0, 0
	for rec, err := range r.Read(context.Background(), evtlog.Window{Reverse: reverse}) {
		if err != nil {
			return err
		}
		at := int(rec.ID.UnixMilli() - evtid.EpochMillis)
		n++
		if n == 1 {
			first = at
		} else if at != last+1 && !reverse || at != last-1 && reverse {
			return fmt.Errorf("record %d follows record %d (reverse %t)", at, last, reverse)
		}
		last = at
	}
	if reverse {
		first, last = last, first
	}
	if first != 1 || number(last).Less(top) {
		return fmt.Errorf("a read of everything up to %s gave records %d to %d (reverse %t)", top, first, last, reverse)
	}
	return nil
}

// fixedPage is a fake Redis that always returns the same page.
type fixedPage struct{ records []evtlog.Record }

var fixedState = redislog.State{Phase: redislog.Ready, Published: number(1).Prev()}

func (b fixedPage) HasArchive(redislog.State) bool { return true }

func (b fixedPage) AwaitReadable(context.Context) (redislog.State, error) { return fixedState, nil }

func (b fixedPage) End(context.Context) (evtid.ID, redislog.State, error) {
	return b.records[len(b.records)-1].ID, fixedState, nil
}

func (b fixedPage) Removed(context.Context) (evtid.ID, error) { return evtid.ID{}, nil }

func (b fixedPage) ReadPage(_ context.Context, q redislog.PageQuery) ([]evtlog.Record, redislog.State, error) {
	i := int(q.After.UnixMilli() - evtid.EpochMillis)
	if i > 0 && q.After.Less(number(i)) {
		i--
	}
	return b.records[i:min(i+q.Limit, len(b.records))], fixedState, nil
}

// The records of a page are passed on as they are: what a read allocates does not
// depend on how many there are.
func TestReadAllocatesNothingPerRecord(t *testing.T) {
	b := fixedPage{archivetest.Records(1, 50_000)}
	r := logreader.New(feed, b, b, archivetest.NewMemory())
	allocs := testing.AllocsPerRun(5, func() {
		n := 0
		for _, err := range r.Read(t.Context(), evtlog.Window{After: number(1).Prev()}) {
			if err != nil {
				t.Fatal(err)
			}
			n++
		}
		if n != len(b.records) {
			t.Fatalf("%d records", n)
		}
	})
	if allocs > 100 {
		t.Errorf("%.0f allocations for %d records in pages of 1,000", allocs, len(b.records))
	}
}

func BenchmarkReadLive(b *testing.B) {
	live := fixedPage{archivetest.Records(1, 10_000)}
	r := logreader.New(feed, live, live, nil)
	b.ReportAllocs()
	for b.Loop() {
		for _, err := range r.Read(context.Background(), evtlog.Window{After: number(1).Prev()}) {
			if err != nil {
				b.Fatal(err)
			}
		}
	}
	b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N*len(live.records)), "ns/record")
}
