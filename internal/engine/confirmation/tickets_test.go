package confirmation

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
)

const stream = "q/s"

// fixture runs in a synctest bubble, which fails the test if a reader goroutine outlives its
// tickets.
type fixture struct {
	*Waiters
	t     *testing.T
	store *archivetest.Memory
	reads atomic.Int64
}

func withFixture(t *testing.T, test func(w *fixture)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := &fixture{t: t, store: archivetest.NewMemory()}
		w.Waiters = &Waiters{Archive: w.store, Stream: stream, Request: w.request}
		test(w)
	})
}

func (w *fixture) request(context.Context) (isLocal bool) {
	w.reads.Add(1)
	return true
}

// id returns the ID of a millisecond.
func id(ms int) evtid.ID {
	id, _ := evtid.Before(time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC).Add(time.Duration(ms) * time.Millisecond))
	return id
}

func (w *fixture) add(ms ...int) (tickets []*ticket) {
	for _, n := range ms {
		tickets = append(tickets, w.addTicket(id(n)))
		synctest.Wait()
	}
	return tickets
}

func (w *fixture) archive(ms ...int) {
	w.t.Helper()
	var records []evtlog.Record
	for _, n := range ms {
		records = append(records, evtlog.Record{ID: id(n)})
	}
	prev, _ := w.store.Watermark(w.t.Context(), stream)
	if _, err := w.store.Append(w.t.Context(), stream, prev, records); err != nil {
		w.t.Fatal(err)
	}
	synctest.Wait()
}

var errWaiting = errors.New("still waiting")

func (w *fixture) want(tickets []*ticket, results ...error) {
	w.t.Helper()
	for i, t := range tickets {
		got := errWaiting
		select {
		case <-t.done:
			got = t.err()
		default:
		}
		if !errors.Is(got, results[i]) {
			w.t.Errorf("ticket %d: %v, want %v", i, got, results[i])
		}
	}
}

func TestWaitersOfOneBlockShareOneRead(t *testing.T) {
	withFixture(t, func(w *fixture) {
		tickets := w.add(1, 4, 2, 2, 7, 6)
		w.archive(1, 2, 3, 4)
		w.want(tickets, nil, nil, nil, nil, errWaiting, errWaiting)
		w.archive(5, 6, 7)
		w.want(tickets[4:], nil, nil)
		if n := w.reads.Load(); n != 2 {
			t.Errorf("%d reads for two blocks", n)
		}
	})
}

func TestMissingRecordBelowWatermarkIsNotConfirmed(t *testing.T) {
	withFixture(t, func(w *fixture) {
		tickets := w.add(1, 2, 3, 4, 5, 6)
		w.archive(2, 4)
		w.want(tickets[:4], evtlog.ErrNotArchived, nil, evtlog.ErrNotArchived, nil)
		if err := w.store.Drop(t.Context(), stream, archive.Floor{Deleted: id(9)}); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		w.want(tickets[4:], evtlog.ErrNotArchived, evtlog.ErrNotArchived)
	})
}

func TestUnarchivedRecordDoesNotDelayOlderTickets(t *testing.T) {
	withFixture(t, func(w *fixture) {
		tickets := w.add(9, 2)
		w.archive(1, 2)
		w.want(tickets, errWaiting, nil)
		w.cancelTickets(tickets...)
	})
}

func TestCancelDoesNotAffectOtherTickets(t *testing.T) {
	withFixture(t, func(w *fixture) {
		tickets := w.add(1, 2)
		w.cancelTickets(tickets[0])
		w.archive(1, 2)
		w.want(tickets, errWaiting, nil)
	})
}

func TestAReaderDoesNotScanToADistantRecord(t *testing.T) {
	withFixture(t, func(w *fixture) {
		var read atomic.Int64
		w.store.SetHook(func(_ context.Context, step archivetest.Step) error {
			if step == archivetest.BeforeRecord {
				read.Add(1)
			}
			return nil
		})
		tickets := w.add(1, 5000)
		w.archive(1, 2, 3, 4, 5000)
		w.want(tickets, nil, nil)
		if n := read.Load(); n != 2 {
			t.Errorf("%d records were read for two tickets", n)
		}
	})
}

func TestReadErrorIsReturnedToWaiters(t *testing.T) {
	withFixture(t, func(w *fixture) {
		tickets := w.add(1, 2)
		errUnavailable := errors.New("unavailable")
		w.store.SetHook(func(_ context.Context, step archivetest.Step) error {
			if step == archivetest.BeforeRecord {
				return errUnavailable
			}
			return nil
		})
		w.archive(1, 2)
		w.want(tickets, errUnavailable, errUnavailable)
	})
}

func (w *fixture) confirm(ms ...int) {
	var records []evtlog.Record
	for _, n := range ms {
		records = append(records, evtlog.Record{ID: id(n)})
	}
	w.OnStored(records)
	synctest.Wait()
}

func TestConfirmedRecordsNeedNoRead(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.Archive = nil
		w.confirm(1)
		tickets := w.add(2, 3, 4)
		w.confirm(2, 3)
		w.want(tickets, nil, nil, errWaiting)
		w.confirm(4)
		w.want(tickets, nil, nil, nil)
	})
}

func TestConfirmationDoesNotCoverARecordThatItSkips(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.confirm(1)
		tickets := w.add(2, 3, 4)
		w.archive(2, 4)
		w.confirm(2, 4)
		w.want(tickets, nil, evtlog.ErrNotArchived, nil)
		w.want(w.add(2), nil)
	})
}

func TestRecordThatAnotherProcessArchivesIsReadBack(t *testing.T) {
	withFixture(t, func(w *fixture) {
		w.confirm(1)
		tickets := w.add(2)
		w.archive(2)
		<-tickets[0].done
		w.want(tickets, nil)
	})
}
