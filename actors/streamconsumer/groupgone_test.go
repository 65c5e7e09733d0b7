package streamconsumer

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redislog"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
)

// A group of an earlier process is recreated at its old position, also if it disappears before
// this process has acknowledged a record, and also during an append.
func TestGroupOfFromNewIsRecreatedAtItsPosition(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.append(2)
	var first journal
	old := w.start("a", first.handle)
	w.settle()
	if err := old.halt(); err != nil {
		t.Fatal(err)
	}
	var j journal
	m := w.start("a", j.handle, with(func(c *Config) { c.Start = evtlog.FromNew }))
	<-m.ready
	id, err := w.minter.Mint(time.Now().UnixMilli(), 7)
	if err != nil {
		t.Fatal(err)
	}
	w.server.Do("EVAL", "redis.call('XGROUP', 'DESTROY', KEYS[1], ARGV[1]) return redis.call('XADD', KEYS[1], ARGV[2], 'id', ARGV[3], 'n', 'x')",
		"1", w.stream.Key(), testGroup, id.Entry(), id.String())
	wait.For(t, "the group is there again", func() bool { return len(eventsOf[notice.GroupRecreated](m.events)) > 0 })
	last := w.append(1)
	wait.For(t, "the last is handled", func() bool { return j.times(last[0]) > 0 })
	equalIDs(t, "handled", j.ids(), []evtid.ID{id, last[0]})
}

// An entry that waits behind another one of its key, while later ones are
// acknowledged, is owed when the group vanishes.
func TestGroupVanishesWhileAnEntryWaitsForItsKey(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := append(w.appendKeys(2, 1), w.append(4)...)
	began, release := make(chan struct{}), make(chan struct{})
	j := journal{}
	j.then = func(_ context.Context, d evtlog.Delivery) error {
		if d.ID == ids[0] && j.times(ids[0]) == 1 {
			close(began)
			<-release
		}
		return nil
	}
	m := w.start("a", j.handle, ordered(2))
	<-began
	wait.For(t, "four are acknowledged", func() bool { return len(w.pending()) == 2 })
	w.server.Do("XGROUP", "DESTROY", w.stream.Key(), testGroup)
	close(release)
	wait.For(t, "the group is there again", func() bool { return len(eventsOf[notice.GroupRecreated](m.events)) > 0 })
	w.append(1)
	w.settle()
	if j.times(ids[1]) == 0 {
		t.Errorf("handled %v, want the second of %v among them", j.ids(), ids)
	}
}

// An entry that another program deletes while it waits for its next attempt is reported
// as lost.
func TestEntryDeletedWhileItWaits(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids, j := w.append(3), journal{}
	j.then = func(_ context.Context, d evtlog.Delivery) error {
		if d.ID == ids[1] {
			return errors.New("not now")
		}
		return nil
	}
	m := w.start("a", j.handle, forever)
	wait.For(t, "two are done", func() bool { return len(w.pending()) == 1 && j.len() >= 3 })
	w.server.Do("XDEL", w.stream.Key(), ids[1].Entry())
	w.settle()
	if l := eventsOf[notice.Lost](m.events); len(l) != 1 || l[0].To != ids[1] || l[0].After != ids[1].Prev() {
		t.Errorf("Lost = %+v, want %s", l, ids[1])
	}
}

// An entry that waits for its next attempt when the stream is deleted comes again from the
// archive.
func TestStreamDeletedWhileAnEntryWaits(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids, a, j := w.append(3), newMemory(), journal{}
	j.then = func(_ context.Context, d evtlog.Delivery) error {
		if d.ID == ids[1] && j.times(ids[1]) == 1 {
			return errors.New("not now")
		}
		return nil
	}
	w.start("a", j.handle, w.withArchive(a), with(func(c *Config) { c.RetryMin, c.RetryMax = time.Hour, time.Hour }))
	wait.For(t, "two are done", func() bool { return len(w.pending()) == 1 && j.len() == 3 })
	w.archiveOnly(a, ids[2])
	if ok, err := w.log.Publish(t.Context(), redislog.Run{}, evtid.ID{}, ids[2]); err != nil || !ok {
		t.Fatal(ok, err)
	}
	w.server.Do("DEL", w.stream.Key())
	last := w.append(1)
	wait.For(t, "it is handled again", func() bool { return j.times(ids[1]) == 2 && w.finishedUpTo(last[0]) })
}

// An entry that the member had lost with its group, and was given again by the new one, is the
// member's: the result of its handler counts. One that was skipped because it was lost is not
// taken for handled.
func TestEntryIsGivenAgainWhileHandled(t *testing.T) {
	t.Parallel()
	given, skipped := &delivery{lost: true}, &delivery{}
	given.entry.ID, skipped.entry.ID = tid(1), tid(2)
	p := &workers{size: 1, base: t.Context(), ready: []*delivery{given}, changed: make(chan struct{}, 1), halted: func() bool { return false }}
	p.confirmed(map[evtid.ID]bool{tid(1): true}, time.Now())
	if given.lost {
		t.Error("an entry that was given again is still lost")
	}
	p.ready, p.confirm = nil, func(context.Context) error { return errNameLost }
	p.add([]*delivery{skipped}) // it was never confirmed, so the worker asks
	var ended []*delivery
	wait.For(t, "the delivery has ended", func() bool {
		ended = p.collect(ended)
		return len(ended) == 1
	})
	if !errors.Is(ended[0].err, evtlog.ErrNotOwner) {
		t.Errorf("it ended with %v, want evtlog.ErrNotOwner", ended[0].err)
	}
}

// The group is deleted, and a new member of evtlog.FromNew creates it again, while another one does not
// read. That one finds out by itself, and moves the group back to what was not finished.
func TestGroupIsRecreatedBetweenReads(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids, j := w.append(4), journal{}
	began, end := make(chan struct{}, 1), make(chan struct{})
	j.then = func(_ context.Context, d evtlog.Delivery) error {
		if d.ID != ids[1] || j.times(d.ID) > 1 {
			return nil
		}
		began <- struct{}{}
		<-end
		return errors.New("not now")
	}
	w.start("a", j.handle)
	<-began // the only worker is busy, so the member does not read
	w.server.Do("XGROUP", "DESTROY", w.stream.Key(), testGroup)
	if created, err := w.log.CreateGroup(t.Context(), testGroup, redislog.NewAbove(evtid.ID{})); err != nil || !created {
		t.Fatal(created, err)
	}
	close(end)
	wait.For(t, "it is handled again", func() bool { return j.times(ids[1]) == 2 })
}

// A group is deleted while a member that is gone has an entry of it. The one that creates the
// group again begins there.
func TestGroupVanishesWithADeadMember(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids, j := w.append(3), journal{}
	w.abandon("gone", 1)
	w.start("a", j.handle)
	wait.For(t, "the others are done", func() bool { return j.len() == 2 && len(w.pending()) == 1 })
	w.server.Do("XGROUP", "DESTROY", w.stream.Key(), testGroup)
	wait.For(t, "it is handled", func() bool { return j.times(ids[0]) == 1 })
}
