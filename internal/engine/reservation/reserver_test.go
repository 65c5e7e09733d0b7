package reservation

import (
	"math/rand/v2"
	"sync"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
)

const (
	orders evtlog.StreamName = "shop/orders"
	noon                     = evtid.EpochMillis + 12*3600*1000
)

func idAt(ms int64) evtid.ID {
	id, _ := evtid.Make(ms, 1, 0)
	return id
}

// Publishers with the same preferred number and unrelated clocks reserve, append, release and crash.
func TestRangesNeverOverlap(t *testing.T) {
	t.Parallel()
	store := archivetest.NewMemory()
	type use struct {
		Range
		by *Reserver
	}
	var (
		mu        sync.Mutex
		uses      []use
		processes sync.WaitGroup
	)
	for range 4 {
		processes.Go(func() {
			r, lastUsed := New(store, orders), int64(0)
			for step := range int64(100) {
				granted, err := r.Reserve(t.Context(), 1, max(lastUsed, noon+(step+rand.Int64N(40))*60_000))
				if err != nil {
					t.Error(err)
					return
				}
				granted.Last = granted.First + rand.Int64N(length.Milliseconds())
				lastUsed = granted.Last
				mu.Lock()
				uses = append(uses, use{granted, r})
				mu.Unlock()
				switch rand.N(4) {
				case 0:
					watermark, _ := store.Watermark(t.Context(), orders)
					_, _ = store.Append(t.Context(), orders, watermark, []evtlog.Record{{ID: idAt(lastUsed), Fields: []evtlog.Field{evtlog.F("n", "1")}}})
				case 1:
					_ = r.Release(t.Context(), idAt(lastUsed))
				case 2:
					r, lastUsed = New(store, orders), 0
				}
			}
		})
	}
	processes.Wait()
	for i, a := range uses {
		for _, b := range uses[:i] {
			if a.by != b.by && a.Number == b.Number && a.First <= b.Last && b.First <= a.Last {
				t.Fatalf("two publishers have used %+v and %+v", a.Range, b.Range)
			}
		}
	}
}

func TestPreferredNumberIsGrantedIfFree(t *testing.T) {
	t.Parallel()
	store := archivetest.NewMemory()
	expect := func(what string, r *Reserver, number int, from int64, want bool) {
		t.Helper()
		granted, err := r.Reserve(t.Context(), number, from)
		if err != nil || granted.First != from || (granted.Number == number) != want {
			t.Fatalf("%s: got %+v and %v after asking for number %d from %d", what, granted, err, number, from)
		}
	}
	first := New(store, orders)
	expect("a new number", first, 7, noon, true)
	expect("an extension", first, 7, noon+1000, true)
	expect("the number of a running publisher", New(store, orders), 7, noon+2000, false)
	if err := first.Release(t.Context(), idAt(noon+3000)); err != nil {
		t.Fatal(err)
	}
	expect("a timestamp that was used", New(store, orders), 7, noon+3000, false)
	expect("a released number", New(store, orders), 7, noon+3001, true)
	expect("the number of a crashed publisher", New(store, orders), 7, noon+3002+length.Milliseconds(), true)
	expect("the number of other Redis clients", New(store, orders), 0, noon, false)
}

func TestADeletedStreamWithOneReservationCanBeReservedAgain(t *testing.T) {
	t.Parallel()
	store := archivetest.NewMemory()
	if _, err := New(store, orders).Reserve(t.Context(), 7, noon); err != nil {
		t.Fatal(err)
	}
	version, _ := store.Watermark(t.Context(), orders.Writers())
	if err := store.Drop(t.Context(), orders.Writers(), archive.Floor{Deleted: version}); err != nil {
		t.Fatal(err)
	}
	if _, err := New(store, orders).Reserve(t.Context(), 7, noon); err != nil {
		t.Error(err)
	}
}
