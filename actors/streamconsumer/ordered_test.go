package streamconsumer

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
)

// ordered makes an ordered member.
func ordered(workers int) option {
	return with(func(c *Config) { c.Name, c.Ordered, c.Workers = "", true, workers })
}

// awaitProblem waits until the health of the member has a text.
func (m *testMember) awaitProblem(text string) {
	m.t.Helper()
	wait.For(m.t, "health says "+text, func() bool {
		err := m.component().Node().Err
		return err != nil && strings.Contains(err.Error(), text)
	})
}

// failing returns a journal whose handler fails for one record until healed is set.
func failing(id evtid.ID) (j *journal, healed *atomic.Bool) {
	healed = new(atomic.Bool)
	return &journal{then: func(_ context.Context, d evtlog.Delivery) error {
		if d.ID == id && !healed.Load() {
			return errors.New("not yet")
		}
		return nil
	}}, healed
}

var forever = with(func(c *Config) { c.MaxDeliveries = -1 })

func TestKeyContinuesAfterItsDeadLetter(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.append(2)
	j, _ := failing(ids[0])
	w.start("", j.handle, ordered(4), with(func(c *Config) { c.MaxDeliveries = 3 }))
	w.settle()
	equalIDs(t, "handled", j.ids(), []evtid.ID{ids[0], ids[0], ids[0], ids[1]})
}

func TestFailingKeyKeepsItsOrderOverTrimPauseAndTakeover(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.appendKeys(6, 2)
	j, healed := failing(ids[0])
	first := w.start("", j.handle, ordered(1), forever)
	wait.For(t, "the other key is done", func() bool { return j.times(ids[5]) == 1 })
	standby := w.start("", j.handle, ordered(1), forever)
	<-standby.ready
	if n := standby.component().Node(); standby.startErr != nil || n.State != notice.Ready || standby.Stats().Member != "" {
		t.Fatalf("the standby: %v, %+v", standby.startErr, n)
	}
	w.archiveAndTrim(newMemory(), ids[2])
	for _, m := range []*testMember{first, standby} {
		m.setPaused(true)
		if err := m.AwaitPause(wait.Context(t)); err != nil {
			t.Fatal(err)
		}
	}
	first.setPaused(false)
	n := j.len()
	wait.For(t, "it tries again", func() bool { return j.len() > n })
	first.halt()
	wait.For(t, "the standby takes over", func() bool { return standby.Stats().Failed > 1 })
	healed.Store(true)
	w.settle()
	equalIDs(t, "handled last", j.ids()[j.len()-3:], []evtid.ID{ids[0], ids[2], ids[4]})
	if last := j.deliveries()[j.len()-1]; last.Attempts != 1 {
		t.Errorf("a record that only waited has Attempts %d", last.Attempts)
	}
}

func TestHealthNamesTheKeyAtTheLimit(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.appendKeys(maxBlocked+500, 1)
	j, healed := failing(ids[0])
	m := w.start("", j.handle, ordered(2), forever)
	<-m.ready
	m.awaitProblem(`key "0" fails at record ` + ids[0].String())
	if n := m.Stats().Queued; n > maxBlocked+maxBatches*defaultFetchSize {
		t.Errorf("%d records wait", n)
	}
	healed.Store(true)
	wait.For(t, "it is done and healthy", func() bool { return w.allDone(ids[len(ids)-1]) && m.component().Node().State == notice.Ready })
	equalIDs(t, "handled", slices.Compact(j.ids()), ids)
}

func TestHealthNamesTheKeyIfAllWorkersHang(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids, release := w.appendKeys(2, 2), make(chan struct{})
	defer close(release)
	m := w.start("", hanging(ids[0], release).handle, ordered(1))
	m.awaitHeld(1, 1)
	m.hang()
	m.awaitProblem(`key "0" hangs`)
}

// A read that a dead process had sent arrives late, and takes a record under the shared name.
func TestLateReadOfAPredecessorSkipsNothing(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids, release := w.append(1), make(chan struct{})
	j := hanging(ids[0], release)
	w.start("", j.handle, ordered(1))
	wait.For(t, "the only worker is busy", func() bool { return j.len() == 1 })
	ids = append(ids, w.append(3)...)
	w.abandon(orderedName, 1)
	close(release)
	wait.For(t, "the last is handled", func() bool { return j.times(ids[3]) == 1 })
	equalIDs(t, "handled", j.ids(), ids)
}

func TestSeekPastAFailingRecordFreesItsKey(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.append(4)
	j, _ := failing(ids[0])
	w.start("", j.handle, ordered(2), forever)
	wait.For(t, "it fails", func() bool { return j.len() > 1 })
	if _, err := w.log.Group(testGroup).Seek(t.Context(), ids[1], evtid.ID{}, false); err != nil {
		t.Fatal(err)
	}
	w.settle()
	equalIDs(t, "handled", slices.Compact(j.ids()), []evtid.ID{ids[0], ids[2], ids[3]})
}

func TestMembersWithoutOrderedYield(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.append(1)
	before, _ := failing(ids[0])
	plain := w.start("a", before.handle, forever)
	wait.For(t, "it has the first record", func() bool { return before.len() > 0 })
	var j journal
	m := w.start("", j.handle, ordered(1), forever) // the record may have had any number of attempts by now
	<-m.ready
	m.awaitProblem("consumer a read without Ordered")
	plain.awaitProblem("all consumers must agree")
	late := w.start("b", before.handle)
	<-late.ready
	if !errors.Is(late.startErr, errGroupOrdered) {
		t.Errorf("the start without Ordered returned %v", late.startErr)
	}
	ids = append(ids, w.append(2)...)
	plain.halt()
	late.halt()
	w.age(ids[0])
	w.settle()
	equalIDs(t, "handled", j.ids(), ids)
}

func TestStandbyIsCheap(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.server.Do("SET", redislog.LeaseKey(w.stream, "member:"+testGroup+":"+orderedName), "another process")
	m := w.start("", new(journal).handle, ordered(1))
	<-m.ready
	began := time.Now()
	w.sendsOnly(map[string]time.Duration{"exists": 450 * time.Millisecond}, func() bool {
		return m.Stats().LastReply.Sub(began) > 3*time.Second
	})
}
