package streamconsumer

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redislog"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
)

// trimmedWhileHandled starts a member whose handlers of the first three records take longer
// than MinIdle, trims everything while they run, into a if there is one, and
// starts a peer.
func trimmedWhileHandled(t *testing.T, w *world, a *memory, opts ...option) (ids []evtid.ID, j *journal, running *gauge) {
	t.Helper()
	j, running = &journal{}, &gauge{}
	peerRuns := make(chan struct{})
	defer close(peerRuns)
	ids = w.append(6)
	j.then = func(_ context.Context, d evtlog.Delivery) error {
		defer running.enter(d.ID)()
		if d.ID.Less(ids[3]) {
			<-peerRuns
		}
		return nil
	}
	opts = append(opts, with(func(c *Config) { c.Count = 3 }))
	slow := w.start("slow", j.handle, opts...)
	slow.awaitHeld(slow.cfg.Workers, 3-slow.cfg.Workers)
	if a != nil {
		w.archiveAndTrim(a, ids[5])
	} else {
		w.serveLate(nil)
		if _, err := w.log.TrimThrough(t.Context(), ids[5], evtid.ID{}); err != nil {
			t.Fatal(err)
		}
	}
	slow.wantRenewed(ids[:3]...)
	w.startPeer(j.handle, opts...)
	return ids, j, running
}

// An entry that is trimmed while its handler runs stays with its member, for
// longer than MinIdle, and is handled once. So are those behind it in the batch.
func TestEntryTrimmedWhileHandledIsHandledOnce(t *testing.T) {
	t.Parallel()
	for _, workers := range []int{1, 2} {
		w := newWorld(t)
		a := newMemory()
		ids, j, running := trimmedWhileHandled(t, w, a, w.withArchive(a), with(func(c *Config) { c.Workers = workers }))
		w.settle()
		if running.overlaps() {
			t.Error("an entry was handled by two members at a time")
		}
		for i, id := range ids {
			if n := j.times(id); n != 1 {
				t.Errorf("%d workers: entry %d was handled %d times", workers, i, n)
			}
		}
	}
}

// Without an archive it is not reported as lost, and the rest is.
func TestEntryTrimmedWhileHandledIsNotLost(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids, j, running := trimmedWhileHandled(t, w, nil)
	w.settle()
	if running.overlaps() {
		t.Error("an entry was handled by two members at a time")
	}
	for i, id := range ids {
		want := 1
		if i >= 3 { // never read
			want = 0
		}
		if n := j.times(id); n != want {
			t.Errorf("entry %d was handled %d times", i, n)
		}
		lost := 0
		for _, e := range eventsOf[notice.Lost](&w.events) {
			if e.After.Less(id) && !e.To.Less(id) {
				lost++
			}
		}
		if lost != 1-want {
			t.Errorf("entry %d was reported as lost %d times", i, lost)
		}
	}
}

// If a member dies while it handles trimmed entries, another member takes them over.
func TestHoldOfADeadMemberEnds(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.append(3)
	w.abandon("dead", 3)
	if _, err := w.log.Renew(t.Context(), testGroup, "dead", ids); err != nil {
		t.Fatal(err)
	}
	a := newMemory()
	w.archiveAndTrim(a, ids[2])
	if _, err := w.log.Renew(t.Context(), testGroup, "dead", ids); err != nil {
		t.Fatal(err)
	}
	w.ageAll()
	var j journal
	w.start("peer", j.handle, w.withArchive(a))
	w.settle()
	equalIDs(t, "handled", j.ids(), ids)
	for _, d := range j.deliveries() {
		if d.Attempts != 2 {
			t.Errorf("Attempts of %s = %d, want 2", d.ID, d.Attempts)
		}
	}
}

// An entry that a member took over, and that is trimmed while its handler runs, is
// acknowledged before the recorded ranges are worked on: else it would be handed
// out once more, or reported as lost although it was handled.
func TestEntryTakenOverAndTrimmedWhileHandledIsHandledOnce(t *testing.T) {
	t.Parallel()
	for name, withIt := range map[string]bool{"archive": true, "no archive": false} {
		for _, n := range []int{1, 2} {
			t.Run(name, func(t *testing.T) {
				w := newWorld(t)
				ids := w.append(1)
				w.abandon("dead", 1)
				w.ageAll()
				a, began, trimmed := newMemory(), make(chan struct{}), make(chan struct{})
				j := journal{}
				j.then = func(context.Context, evtlog.Delivery) error {
					if j.len() == 1 {
						close(began)
						<-trimmed
					}
					return nil
				}
				opts := []option{withWorkers(n)}
				if withIt {
					opts = append(opts, w.withArchive(a))
				}
				m := w.start("a", j.handle, opts...)
				<-began
				if withIt {
					w.archiveAndTrim(a, ids[0])
				} else if _, err := w.log.TrimThrough(t.Context(), ids[0], evtid.ID{}); err != nil {
					t.Error(err)
				}
				close(trimmed)
				w.settle()
				equalIDs(t, "handled", j.ids(), ids)
				if lost := eventsOf[notice.Lost](m.events); len(lost) != 0 {
					t.Errorf("reported as lost: %v", lost)
				}
			})
		}
	}
}

// trimsBeforeRead trims the stream between the list of the pending entries and their read.
type trimsBeforeRead struct {
	groupReader
	trim func()
}

func (r trimsBeforeRead) ReadPending(late bool, after evtid.ID, count int) ([]redislog.Entry, error) {
	r.trim()
	return r.groupReader.ReadPending(late, after, count)
}

// A trim moves an entry to the late stream just before it is read for its next attempt.
func TestEntryTrimmedBeforeItsNextAttempt(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids, a, j := w.append(3), newMemory(), journal{}
	j.then = func(_ context.Context, d evtlog.Delivery) error {
		if d.ID == ids[1] && j.times(d.ID) == 1 {
			return errors.New("not now")
		}
		return nil
	}
	var once sync.Once
	w.start("a", j.handle, func(c *Config, p *ports) {
		c.RetryMin, c.RetryMax = 50*time.Millisecond, 50*time.Millisecond
		dial := p.dial
		p.dial = func(ctx context.Context, name string) (groupReader, error) {
			reader, err := dial(ctx, name)
			return trimsBeforeRead{reader, func() {
				if j.times(ids[1]) == 1 {
					once.Do(func() { w.archiveAndTrim(a, ids[2]) })
				}
			}}, err
		}
	})
	wait.For(t, "it is handled again", func() bool { return j.times(ids[1]) == 2 })
}
