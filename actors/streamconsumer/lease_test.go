package streamconsumer

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/lease"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
)

func (w *world) members() (names []string) {
	w.t.Helper()
	members, err := w.log.Group(testGroup).Members(w.t.Context())
	if err != nil && !errors.Is(err, evtlog.ErrNoGroup) {
		w.t.Fatal(err)
	}
	for _, m := range members {
		names = append(names, m.Name)
	}
	return names
}

// A hundred restarts, every third of them a crash of a kind, leave no more
// members behind than there are slots.
func TestLeasedNamesAreUsedAgain(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	var j journal
	var last evtid.ID
	for i := range 24 {
		m := w.start("", j.handle, func(_ *Config, p *ports) {
			if i%3 == 0 {
				stored := p.lease
				p.lease = func(name string) storedLease { return forgetful{stored(name)} }
			}
		})
		last = w.append(1)[0]
		wait.For(t, "it works", func() bool { return j.times(last) > 0 })
		m.halt()
		if i%3 == 1 {
			w.expireLeases()
		}
	}
	wait.For(t, "nothing is left to do", func() bool { return w.allDone(last) })
	if names := w.members(); len(names) > 2 {
		t.Errorf("members = %v, want two", names)
	}
}

// forgetful does not give leases back, as a process that crashes.
type forgetful struct{ storedLease }

func (forgetful) Release(context.Context, string) error { return nil }

// Members without a name share the work under names of their own. A name that was
// released is leased again.
func TestLeasedNamesAreHeldByOneMemberEach(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	var j journal
	a := w.start("", j.handle)
	<-a.ready
	b := w.start("", j.handle)
	<-b.ready
	if a.Stats().Member != "member-1" || b.Stats().Member != "member-2" {
		t.Errorf("names %q and %q", a.Stats().Member, b.Stats().Member)
	}
	a.halt()
	c := w.start("", j.handle)
	<-c.ready
	if name := c.Stats().Member; name != "member-1" {
		t.Errorf("the third has the name %q, want the one that is free again", name)
	}
	w.append(10)
	w.settle()
	if j.len() != 10 {
		t.Errorf("%d deliveries, want 10", j.len())
	}
}

// What a dead process left pending under a slot is drained by the next one that
// takes it.
func TestNameOfADeadProcessIsTakenOver(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.append(3)
	w.abandon("member-1", 3)
	var j journal
	m := w.start("", j.handle)
	w.settle()
	equalIDs(t, "handled", j.ids(), ids)
	if drained := eventsOf[notice.Drained](m.events); len(drained) == 0 || drained[0].Records != 3 || drained[0].Member != "member-1" {
		t.Errorf("drained %v", drained)
	}
}

// A process that has lost its name stops its handlers, acknowledges none of their records, and
// continues under another name.
func TestLostNameIsFenced(t *testing.T) {
	t.Parallel()
	for name, opt := range map[string]option{"one worker": withWorkers(1), "two workers": withWorkers(2)} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			ids := w.append(6)
			causes := make(chan error, 10)
			began := make(chan struct{}, 10)
			j := journal{}
			j.then = func(ctx context.Context, d evtlog.Delivery) error {
				if d.ID != ids[0] || d.Attempts > 1 {
					return nil
				}
				began <- struct{}{}
				<-ctx.Done()
				causes <- context.Cause(ctx)
				return nil
			}
			m := w.start("", j.handle, opt)
			<-began
			w.server.Do("SET", redislog.LeaseKey(w.stream, "member:"+testGroup+":member-1"), "another process", "PX", "3600000")
			if err := m.renew(); !errors.Is(err, errNameLost) {
				t.Errorf("renew = %v, want errNameLost", err)
			}
			if err := <-causes; !errors.Is(err, evtlog.ErrNotOwner) {
				t.Errorf("cause = %v", err)
			}
			wait.For(t, "it continues under another name", func() bool { return m.Stats().Member == "member-2" })
			// Its peers, itself under the new name among them, take the rest over.
			w.ageAll()
			w.settle()
			if j.times(ids[0]) != 2 {
				t.Errorf("the record was offered %d times, want once more", j.times(ids[0]))
			}
		})
	}
}

// expiredName returns a name whose lease is not valid, although no renewal has noticed that yet.
func expiredName() *heldName { return &heldName{"member-1", lease.New(nil, lease.Config{})} }

// A frozen process finds out by its own clock, before it offers anything.
func TestExpiredNameIsNotTrusted(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.append(2)
	began, release := make(chan struct{}), make(chan struct{})
	j := journal{}
	j.then = func(_ context.Context, d evtlog.Delivery) error {
		if d.ID == ids[0] && d.Attempts == 1 {
			close(began)
			<-release
		}
		return nil
	}
	m := w.start("", j.handle)
	<-began
	m.current.Load().lease.held.Store(expiredName()) // as if an hour had passed
	close(release)
	w.settle()
	// Its lease is still there, so it has the name again; but it has started over, as if
	// another process had worked under it.
	for _, d := range j.deliveries()[1:] {
		if d.Attempts != 2 {
			t.Errorf("delivery %v; want it read again after the name was taken again", d)
		}
	}
	if s := m.Stats(); s.Reconnects != 1 {
		t.Errorf("Stats = %+v, want one reconnect", s)
	}
}

// A server without memory extends the lease on a name, so the member keeps its records.
func TestNameOutlastsAServerWithoutMemory(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	m := w.start("", (&journal{}).handle)
	<-m.ready
	member := m.current.Load()
	key := redislog.LeaseKey(w.stream, nameKey(testGroup, "member-1"))
	w.server.Do("PERSIST", key)
	w.server.Do("CONFIG", "SET", "maxmemory", "1")
	if err := member.renew(t.Context()); err != nil || !strings.Contains(w.server.Do("PERSIST", key), "1") {
		t.Errorf("the lease has no new end: %v", err)
	}
}

// A frozen process wakes up. It notices the loss of its name first, and then receives the reply to
// an old read. Those records are pending under the name, but belong to the process that has it now.
func TestRecordsReceivedAfterTheNameWasLostAreNotHandled(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.append(2)
	w.abandon("member-1", 2)
	var j journal
	cfg := Config{Stream: w.stream, Group: testGroup, Handler: j.handle}
	m := newMember(t.Context(), t.Context(), &Consumer{cfg: cfg.withDefaults(), ports: ports{log: newGroupLog(w.log, testGroup), lease: leasesOf(w.log), rnd: func() float64 { return 0 }}})
	m.lease.held.Store(expiredName())
	if err := m.renew(t.Context()); !errors.Is(err, errNameLost) {
		t.Fatalf("renew = %v, want errNameLost", err)
	}
	m.workers.add(unconfirmed(ids))
	m.awaitHandlers()
	equalIDs(t, "handled", j.ids(), nil)
}

// A member that stalls for MinIdle loses its records, and rightly so. A busy machine can do that to
// any test. So the renewal is tested in parts: its interval in simulated time, and what it covers
// by the idle times that the server reports.

func TestRenewalComesThreeTimesInMinIdle(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		log := &touchLog{}
		ctx, cancel := context.WithTimeout(t.Context(), defaultMinIdle+time.Second)
		defer cancel()
		holdingOne(t, log).renewLoop(ctx)
		if len(log.commands) != 3 {
			t.Errorf("the server got %v", log.commands)
		}
	})
}

// A renewal that is under way must not reach the server after the release of its records. Other
// members would then wait MinIdle for them.
func TestReleaseFollowsARunningRenewal(t *testing.T) {
	t.Parallel()
	log := &touchLog{}
	m := holdingOne(t, log)
	var release sync.WaitGroup
	log.delay = func() {
		release.Go(func() { m.releaseAtStop(m.workers.takeQueued()...) })
		_ = supervise.Wait(t.Context(), 100*time.Millisecond)
	}
	err := m.renew(t.Context())
	release.Wait()
	if err != nil || !slices.Equal(log.commands, []string{"renew", "release"}) {
		t.Errorf("the server got %v, %v", log.commands, err)
	}
}

// touchLog notes the renewals and releases. A renewal takes delay to reach it.
type touchLog struct {
	groupLog
	delay    func()
	commands []string
}

func (l *touchLog) Renew(_ context.Context, _ string, ids []evtid.ID) ([]evtid.ID, error) {
	if l.delay != nil {
		l.delay()
	}
	l.commands = append(l.commands, "renew")
	return ids, nil
}

func (l *touchLog) Release(context.Context, string, []evtid.ID, time.Duration) error {
	l.commands = append(l.commands, "release")
	return nil
}

// holdingOne returns a member with one queued record. It does not run.
func holdingOne(t *testing.T, log groupLog) *member {
	m := newMember(t.Context(), t.Context(), &Consumer{cfg: Config{Name: "a"}.withDefaults(), ports: ports{log: log, lease: leasesOf(nil), rnd: func() float64 { return 0 }}})
	m.workers.queue.ready = unconfirmed(tids(1))
	return m
}

// This is the one test in which the timer of a running member causes the renewal.
func TestRunningMemberRenewsByItself(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.append(1)
	began, cause := make(chan struct{}), make(chan error, 1)
	first := true
	w.start("a", func(ctx context.Context, _ evtlog.Delivery) error {
		if first {
			first = false
			close(began)
			<-ctx.Done()
			cause <- context.Cause(ctx)
		}
		return nil
	}, with(func(c *Config) { c.MinIdle = 30 * time.Millisecond }))
	wait.Receive(t, "the handler", began)
	w.server.Do("XCLAIM", w.stream.Key(), testGroup, "thief", "0", ids[0].Entry())
	if err := wait.Receive(t, "a renewal", cause); !errors.Is(err, evtlog.ErrNotOwner) {
		t.Errorf("cause = %v, want evtlog.ErrNotOwner", err)
	}
}
