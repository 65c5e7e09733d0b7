package positions_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/faultproxy"
	"github.com/evtlog/evtlog/internal/testing/long"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
)

// startLoad appends continuously until stop is called. stop returns the acknowledged IDs.
func (p *process) startLoad() (stop func() []evtid.ID) {
	ctx, cancel := context.WithCancel(p.ctx)
	done := make(chan []evtid.ID)
	go func() {
		var ids []evtid.ID
		for ctx.Err() == nil {
			if id, err := p.stream.Append(p.ctx, evtlog.F("load", "")); err == nil {
				ids = append(ids, id)
			}
		}
		done <- ids
	}()
	return func() []evtid.ID {
		cancel()
		return <-done
	}
}

// waitForStoredProgress waits for a new delivery, and then until the position in the archive covers
// that record. It returns the record's ID.
func (p *process) waitForStoredProgress(h *handler) evtid.ID {
	before := len(h.got())
	wait.For(p.t, "a delivery", func() bool { return len(h.got()) > before })
	id := slices.MaxFunc(h.got(), evtid.ID.Compare)
	wait.For(p.t, "a stored position", func() bool {
		at := p.storedPosition()
		return !at.Read.Less(id) && (len(at.Unfinished) == 0 || id.Less(at.Unfinished[0].ID))
	})
	return id
}

// losses lists the ways in which Redis can lose data while processes run. prepare saves the state
// that survives, and lose reverts Redis to that state.
var losses = map[string]func(w *testEnv) (prepare, lose func()){
	"FLUSHALL":     func(w *testEnv) (prepare, lose func()) { return func() {}, w.wipe },
	"old snapshot": func(w *testEnv) (prepare, lose func()) { return w.save, w.restartFromSnapshot },
	"old replica": func(w *testEnv) (prepare, lose func()) {
		replica, proxy := redistest.Start(w.t), faultproxy.Start(w.t, w.redis.Addr)
		host, port, _ := strings.Cut(w.redis.Addr, ":")
		replica.Do("REPLICAOF", host, port)
		w.url = proxy.URL()
		prepare = func() {
			wait.For(w.t, "the replica to have the group", func() bool { return replica.Do("EXISTS", name.CatchUpStream("g")) == ":1" })
			replica.Do("REPLICAOF", "NO", "ONE")
		}
		return prepare, func() {
			proxy.Retarget(replica.Addr)
			proxy.CutAll()
		}
	},
}

func TestLossUnderLoadRedeliversNothingBelowStoredPosition(t *testing.T) {
	long.SkipIfShort(t)
	t.Parallel()
	for kind, loss := range losses {
		t.Run(kind, func(t *testing.T) {
			w := newTestEnv(t)
			prepare, lose := loss(w)
			// Both processes archive, store and consume.
			cfg := runtime.StreamConfig{Name: name, Archive: w.store, Durability: runtime.Commit, Retention: evtlog.KeepLast(100)}
			p, other, h := w.open(cfg), w.open(cfg), &handler{}
			p.consume(h, plain)
			other.consume(h, plain)
			stop := p.startLoad()
			p.waitForStoredProgress(h)
			prepare()
			stored := p.waitForStoredProgress(h)
			before := len(h.got())
			lose()
			wait.For(t, "the restore", func() bool {
				return len(noticesOf[notice.GroupRestored](p))+len(noticesOf[notice.GroupRestored](other)) > 0
			})
			p.waitForStoredProgress(h)
			appended := stop()
			wait.For(t, "all records", func() bool { return h.has(appended) })
			if oldest := slices.MinFunc(h.got()[before:], evtid.ID.Compare); !stored.Less(oldest) {
				t.Errorf("%s came again, although the archive had a position above %s", oldest, stored)
			}
		})
	}
}

func TestConsumerWithoutTheArchiveWaitsForRecovery(t *testing.T) {
	w := newTestEnv(t)
	p, _ := startCaughtUp(w, 20)
	ids := p.add(3)
	p.stop()
	w.wipe()
	member, h := w.startWithoutArchive(), &handler{}
	joined := make(chan error, 1)
	go func() {
		_, err := member.group().Consume(w.ctx, h.handle, withTimers(runtime.ConsumerConfig{Start: evtlog.FromNew}))
		joined <- err
	}()
	if _, err := member.group().Members(w.ctx); !errors.Is(err, evtlog.ErrRecovering) {
		t.Errorf("Members returned %v, want ErrRecovering", err)
	}
	if len(joined) > 0 || w.redis.Do("EXISTS", name.CatchUpStream("g")) != ":0" {
		t.Error("the consumer has created its group")
	}
	w.start()
	must(t, wait.Receive(t, "the consumer to join", joined))
	must(t, member.rt.Drain(w.ctx))
	h.expect(t, ids)
}

func TestPositionOfAConsumerWithoutTheArchiveIsStored(t *testing.T) {
	w := newTestEnv(t)
	p, member := w.start(), w.startWithoutArchive()
	ids := p.add(20)
	must(t, member.consume(&handler{}, plain).Drain(w.ctx))
	must(t, p.stream.WaitArchived(w.ctx, ids[19]))
	wait.For(t, "a regular pass", func() bool { return p.storedPosition().Read == ids[19] })
}

func TestProcessThatOnlyConsumesStoresItsPosition(t *testing.T) {
	w := newTestEnv(t)
	p := w.start()
	p.add(20)
	p.stop()
	p = w.startWith(&faultyArchive{Archive: w.store}, true)
	must(t, p.consume(&handler{}, plain).Drain(w.ctx))
	p.stop()
	w.wipe()
	w.start().expect(plain)
}

func TestChangeWithoutTheArchiveIsStoredOrReported(t *testing.T) {
	w := newTestEnv(t)
	p, _ := startCaughtUp(w, 5)
	operator := w.startWithoutArchive()
	must(t, operator.group().Pause(w.ctx))
	if !p.storedPosition().Paused && len(noticesOf[notice.PositionsNotStored](operator)) == 0 { // a stall may cause the report
		t.Error("the pause is neither stored nor reported")
	}
	wait.For(t, "the confirmation", func() bool { return w.redis.Do("HEXISTS", redislog.PositionsVersionKey(name), "stored") == ":1" })
	p.stop()
	operator = w.startWithoutArchive()
	must(t, operator.group().Resume(w.ctx))
	if got := noticesOf[notice.PositionsNotStored](operator); len(got) != 1 || got[0].Group != "g" {
		t.Errorf("the reports are %+v", got)
	}
}

func TestChangeThatRedisLosesIsMadeAgain(t *testing.T) {
	w := newTestEnv(t)
	p, _ := startCaughtUp(w, 5)
	p.stop()
	a := &faultyArchive{Archive: w.store}
	p = w.startWith(a, true)
	var wipeIfPaused func()
	wipeIfPaused = func() {
		if w.redis.Do("EXISTS", redislog.PausedKey(name)) == ":1" {
			w.wipe()
		} else {
			a.beforeCall.Store(&wipeIfPaused)
		}
	}
	a.beforeCall.Store(&wipeIfPaused)
	must(t, p.group().Pause(w.ctx))
	if !p.lag().Paused || !p.storedPosition().Paused {
		t.Errorf("the pause is undone: %+v", p.storedPosition())
	}
}

func TestOutageOfTheArchiveStopsNoConsumer(t *testing.T) {
	w := newTestEnv(t)
	p, _ := startCaughtUp(w, 5)
	p.stop()
	a := &faultyArchive{Archive: w.store}
	a.isUnavailable.Store(true)
	p = w.startWith(a, false)
	old, fresh := &handler{}, &handler{}
	p.consume(old, plain)
	_, err := p.stream.Group("new").Consume(w.ctx, fresh.handle, runtime.ConsumerConfig{Start: evtlog.FromNew})
	must(t, err)
	w.redis.Do("XADD", name.Key(), "*", "n", "1")
	wait.For(t, "both groups to get the record", func() bool { return len(old.got()) == 1 && len(fresh.got()) == 1 })

	if err := p.group().Pause(w.ctx); !errors.Is(err, errArchiveUnavailable) || !p.lag().Paused {
		t.Errorf("Pause must pause, and say that the archive lacks that: %v", err)
	}
	a.isUnavailable.Store(false)
	wait.For(t, "the pause to be stored", func() bool { return p.storedPosition().Paused })
}

func TestConsumerWaitsIfRedisIsLostWhileTheArchiveIsUnavailable(t *testing.T) {
	t.Parallel()
	for kind, lose := range map[string]func(*testEnv){"wipe": (*testEnv).wipe, "old snapshot": (*testEnv).restartFromSnapshot} {
		t.Run(kind, func(t *testing.T) {
			w := newTestEnv(t)
			p, h := w.start(), &handler{}
			c := p.consume(h, plain)
			w.save()
			ids := p.add(20)
			must(t, c.Drain(w.ctx))
			p.archiveAndTrim()
			p.archive.isUnavailable.Store(true)
			lose(w)
			wait.For(t, "the consumer to name the reason", func() bool {
				return slices.ContainsFunc(degradedConsumers(p), func(err error) bool { return errors.Is(err, errArchiveUnavailable) })
			})
			if _, err := p.group().Seek(w.ctx, evtid.Max); !errors.Is(err, errArchiveUnavailable) {
				t.Errorf("Seek: %v", err)
			}
			if kind == "wipe" {
				if _, err := p.stream.Admin().Lags(w.ctx); !errors.Is(err, errArchiveUnavailable) {
					t.Errorf("Lags must not say that the stream has no groups: %v", err)
				}
				if w.redis.Do("EXISTS", name.CatchUpStream("g")) != ":0" {
					t.Error("the consumer has created its group")
				}
			}
			p.archive.isUnavailable.Store(false)
			h.expect(t, append(ids, p.catchUp(h)))
		})
	}
}

// degradedConsumers returns the reasons for which consumers are Degraded or Recovering.
func degradedConsumers(p *process) (reasons []error) {
	for _, c := range p.rt.Health().Components {
		if strings.Contains(c.Path, "/group/") && (c.State == notice.Degraded || c.State == notice.Recovering) {
			reasons = append(reasons, c.Err)
		}
	}
	return reasons
}

func TestPausedConsumerStaysPausedThroughAWipe(t *testing.T) {
	t.Parallel()
	for kind, hasArchive := range map[string]bool{"with the archive": true, "without the archive": false} {
		t.Run(kind, func(t *testing.T) {
			w := newTestEnv(t)
			p, h := w.start(), &handler{}
			member := p
			if !hasArchive {
				member = w.startWithoutArchive()
			}
			c := member.consume(h, plain)
			must(t, member.group().Pause(w.ctx))
			ids := p.add(5)
			p.archiveAndTrim()
			p.archive.isUnavailable.Store(true)
			w.wipe()
			w.redis.Do("CONFIG", "RESETSTAT")
			wait.For(t, "the consumer to check the pause twice", func() bool {
				stats := w.redis.Do("INFO", "commandstats")
				return strings.Contains(stats, "cmdstat_sunion:") && !strings.Contains(stats, "cmdstat_sunion:calls=1,")
			})
			if !c.Stats().Paused {
				t.Error("the wipe has ended the pause")
			}
			p.archive.isUnavailable.Store(false)
			if !p.lag().Paused {
				t.Error("the pause was not restored")
			}
			h.expect(t, nil)
			must(t, p.group().Resume(w.ctx))
			must(t, c.Drain(w.ctx))
			h.expect(t, ids)
		})
	}
}
