package positions_test

import (
	"errors"
	"slices"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
)

var plain runtime.ConsumerConfig

// threeRestarts checks that three restarts with an empty Redis cause no redelivery. The first stop
// immediately follows the last delivery, so that the stop itself must store the final position.
func threeRestarts(w *testEnv, cfg runtime.ConsumerConfig, deadLetters bool, wipe func()) {
	p := w.start()
	if cfg.Start == evtlog.FromNew {
		p.add(5)
	}
	must(w.t, p.consume(&handler{}, cfg).Stop(w.ctx))
	ids := p.add(50)
	h := &handler{}
	if deadLetters {
		h.errs = map[evtid.ID]error{ids[7]: evtlog.Dead("bad"), ids[49]: evtlog.Dead("bad")}
	}
	p.consume(h, cfg)
	wait.For(w.t, "50 deliveries", func() bool { return len(h.got()) >= 50 })
	for range 3 {
		p.stop()
		wipe()
		p = w.start()
		p.consume(h, cfg)
		p.archiveAndTrim()
		must(w.t, p.rt.Drain(w.ctx))
		if recovered, restored := noticesOf[notice.Recovered](p), noticesOf[notice.GroupRestored](p); recoveriesOf(recovered) != 1 || len(restored) != 1 {
			w.t.Errorf("want one event of each kind: %+v, %+v", recovered, restored)
		}
	}
	h.expect(w.t, append(ids, p.catchUp(h)))
	if got := listDeadLetters(p); len(got) != len(h.errs) {
		w.t.Errorf("the dead letters are %+v", got)
	}
}

func recoveriesOf(events []notice.Recovered) int {
	return len(slices.DeleteFunc(events, func(e notice.Recovered) bool { return e.Stream != name }))
}

func listDeadLetters(p *process) (all []runtime.DeadLetter) {
	for l, err := range p.stream.Admin().DeadLetters(p.ctx) {
		must(p.t, err)
		all = append(all, l)
	}
	return all
}

func TestNothingIsRedeliveredAfterACleanStop(t *testing.T) {
	t.Parallel()
	for kind, cfg := range map[string]runtime.ConsumerConfig{
		"plain": plain, "ordered": {Ordered: true, Workers: 4}, "from new": {Start: evtlog.FromNew}, "dead letters": plain,
	} {
		t.Run(kind, func(t *testing.T) {
			w := newTestEnv(t)
			threeRestarts(w, cfg, kind == "dead letters", w.wipe)
		})
	}
}

// startCaughtUp returns a process whose group has acknowledged n records and has no running
// consumer.
func startCaughtUp(w *testEnv, n int) (*process, []evtid.ID) {
	p := w.start()
	ids := p.add(n)
	c := p.consume(&handler{}, plain)
	must(w.t, c.Drain(w.ctx))
	must(w.t, c.Stop(w.ctx))
	p.archiveAndTrim()
	return p, ids
}

// afterEachLoss calls change, crashes the process, makes Redis lose data, and calls check with a
// new process. It runs once with an empty Redis and once with a snapshot from before the change.
func afterEachLoss(t *testing.T, change, check func(p *process, ids []evtid.ID)) {
	t.Parallel()
	for kind, lose := range map[string]func(*testEnv){"wipe": (*testEnv).wipe, "old snapshot": (*testEnv).restartFromSnapshot} {
		t.Run(kind, func(t *testing.T) {
			w := newTestEnv(t)
			p, ids := startCaughtUp(w, 20)
			w.save()
			change(p, ids)
			p.crash()
			lose(w)
			check(w.start(), ids)
		})
	}
}

func seek(p *process, after evtid.ID) {
	_, err := p.group().Seek(p.ctx, after)
	must(p.t, err)
}

func TestDeletedGroupStaysDeleted(t *testing.T) {
	afterEachLoss(t, func(p *process, _ []evtid.ID) { must(p.t, p.group().Delete(p.ctx)) }, func(p *process, ids []evtid.ID) {
		p.archiveAndTrim()
		if _, err := p.group().Lag(p.ctx); !errors.Is(err, evtlog.ErrNoGroup) {
			p.t.Fatalf("the group is back: %v", err)
		}
		p.expect(plain, ids...)
	})
}

func TestBackwardSeekSurvivesRedisLoss(t *testing.T) {
	afterEachLoss(t, func(p *process, ids []evtid.ID) { seek(p, ids[9]) }, func(p *process, ids []evtid.ID) { p.expect(plain, ids[10:]...) })
}

func TestForwardSeekSurvivesRedisLoss(t *testing.T) {
	afterEachLoss(t, func(p *process, _ []evtid.ID) {
		last := p.add(10)[9]
		seek(p, last)
		must(p.t, p.stream.WaitArchived(p.ctx, last))
	}, func(p *process, _ []evtid.ID) { p.expect(plain) })
}

func TestPauseSurvivesRedisLoss(t *testing.T) {
	afterEachLoss(t, func(p *process, _ []evtid.ID) { must(p.t, p.group().Pause(p.ctx)) }, func(p *process, _ []evtid.ID) {
		h, ids := &handler{}, p.add(3)
		c := p.consume(h, plain)
		wait.For(p.t, "the consumer to pause", func() bool { return c.Stats().Paused })
		h.expect(p.t, nil)
		must(p.t, p.group().Resume(p.ctx))
		h.expect(p.t, append(ids, p.catchUp(h)))
	})
}

func TestResumeSurvivesRedisLoss(t *testing.T) {
	afterEachLoss(t, func(p *process, _ []evtid.ID) {
		must(p.t, p.group().Pause(p.ctx))
		p.save()
		must(p.t, p.group().Resume(p.ctx))
	}, func(p *process, _ []evtid.ID) { p.expect(plain) })
}

// replayWithFailure redelivers all records to a consumer whose handler returns err for the second
// record.
func replayWithFailure(p *process, ids []evtid.ID, err error) {
	seek(p, evtid.ID{})
	h := &handler{errs: map[evtid.ID]error{ids[1]: err}}
	c := p.consume(h, plain)
	wait.For(p.t, "all deliveries", func() bool { return len(h.got()) == len(ids) })
	must(p.t, c.Stop(p.ctx))
}

func TestOnlyThePendingRecordIsRedelivered(t *testing.T) {
	afterEachLoss(t, func(p *process, ids []evtid.ID) {
		replayWithFailure(p, ids, errFails)
		p.archiveAndTrim()
	}, func(p *process, ids []evtid.ID) {
		d := p.expect(plain, ids[1]).all()[0]
		if n, _ := d.Get("n"); d.Attempts != 2 || n != "1" {
			p.t.Errorf("the delivery is %+v", d)
		}
	})
}

// A record of another Redis client has no matching id field, and its restored copy must not gain one.
func TestRestoredRecordOfAnotherClientIsUnchanged(t *testing.T) {
	w := newTestEnv(t)
	p, ids := startCaughtUp(w, 1)
	foreign := ids[0].Next()
	w.redis.Do("XADD", name.Key(), foreign.Entry(), "id", "theirs")
	replayWithFailure(p, append(ids, foreign), errFails)
	p.archiveAndTrim()
	p.crash()
	w.wipe()
	d := w.start().expect(plain, foreign).all()[0]
	if !d.Unbranded || !slices.Equal(d.Fields, []evtlog.Field{evtlog.F("id", "theirs")}) {
		t.Errorf("the delivery is %+v", d)
	}
}

func TestRetriedDeadLetterThatWaitsIsRedelivered(t *testing.T) {
	afterEachLoss(t, func(p *process, ids []evtid.ID) {
		replayWithFailure(p, ids, evtlog.Dead("bad"))
		must(p.t, p.stream.Dead().WaitArchived(p.ctx, listDeadLetters(p)[0].ID))
		must(p.t, p.group().Retry(p.ctx, listDeadLetters(p)...))
	}, func(p *process, ids []evtid.ID) { p.expect(runtime.ConsumerConfig{Ordered: true}, ids[1]) })
}

func TestRecordOfALostDeadLetterIsRedelivered(t *testing.T) {
	w := newTestEnv(t)
	p := w.startWith(&faultyArchive{Archive: w.store, rejects: name.Dead()}, false)
	ids := p.add(20)
	must(t, p.consume(&handler{}, plain).Stop(w.ctx))
	replayWithFailure(p, ids, evtlog.Dead("bad"))
	p.archiveAndTrim()
	p.crash()
	w.wipe()
	w.start().expect(plain, ids[1])
}

func TestRecordsBehindAFailedOneKeepTheirOrder(t *testing.T) {
	w := newTestEnv(t)
	p, ordered := w.start(), runtime.ConsumerConfig{Ordered: true}
	ids := p.add(30)
	h := &handler{errs: map[evtid.ID]error{ids[1]: errFails}}
	p.consume(h, ordered)
	wait.For(t, "the other keys", func() bool { return len(h.got()) == 28 })
	p.stop()
	w.wipe()
	want := []evtid.ID{ids[1], ids[11], ids[21]}
	got := slices.DeleteFunc(w.start().expect(ordered, want...).got(), func(id evtid.ID) bool { return ids[29].Less(id) })
	if !slices.Equal(got, want) {
		t.Errorf("the order is %v, want %v", got, want)
	}
}

func TestNewGroupKeepsItsStart(t *testing.T) {
	w := newTestEnv(t)
	p, fromNew := w.start(), runtime.ConsumerConfig{Start: evtlog.FromNew}
	must(t, p.stream.WaitArchived(w.ctx, p.add(5)[4]))
	must(t, p.consume(&handler{}, fromNew).Stop(w.ctx))
	ids := p.add(5)
	must(t, p.stream.WaitArchived(w.ctx, ids[4]))
	p.crash()
	w.wipe()
	w.start().expect(fromNew, ids...)
}

func TestGroupWithoutAConsumerIsRestored(t *testing.T) {
	w := newTestEnv(t)
	p, ids := startCaughtUp(w, 20)
	p.add(3)
	p.stop()
	for range 2 {
		w.wipe()
		p = w.start()
		if lag := p.lag(); lag.Position != ids[19] {
			t.Fatalf("the lag is %+v", lag)
		}
		p.stop()
	}
}

func TestDeletedStreamHasNoGroups(t *testing.T) {
	w := newTestEnv(t)
	p, _ := startCaughtUp(w, 20)
	must(t, p.group().Pause(w.ctx))
	must(t, p.stream.Delete(w.ctx))
	p.stop()
	p = w.start()
	if lags, err := p.stream.Admin().Lags(w.ctx); len(lags) > 0 || err != nil {
		t.Fatalf("the lags are %+v, %v", lags, err)
	}
	p.expect(runtime.ConsumerConfig{Start: evtlog.FromNew})
}

func TestDELOfTheRedisStreamDeletesNoGroup(t *testing.T) {
	w := newTestEnv(t)
	p, _ := startCaughtUp(w, 20)
	ids := p.add(3)
	p.archiveAndTrim()
	w.redis.Do("DEL", name.Key())
	p.archiveAndTrim()
	p.stop()
	w.start().expect(plain, ids...)
}

func TestExpiredPendingRecordIsReported(t *testing.T) {
	w := newTestEnv(t)
	p, ids := startCaughtUp(w, 20)
	replayWithFailure(p, ids, errFails)
	p.stop()
	w.wipe()
	must(t, w.store.Drop(w.ctx, name, archive.Floor{Deleted: ids[5]}))
	p = w.start()
	p.expect(plain)
	if lost := noticesOf[notice.Lost](p); len(lost) != 1 || lost[0].To != ids[1] || lost[0].Group != "g" {
		t.Errorf("the reports are %+v", lost)
	}
}
