package pending_test

import (
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

func TestErasureOfAStuckKeyRemovesItsRecordAndAllErrorTexts(t *testing.T) {
	w := newTestEnv(t, evtlog.Keep{})
	stuck, other := w.addFrozen("ann"), w.addFrozen("bob")
	w.consume(ordered)
	w.awaitFailure(stuck, 1)
	w.awaitFailure(other, 1)

	_, err := w.stream.Erase(w.ctx, "ann")
	must(t, err)

	if p := w.awaitFailure(other, 1); !strings.Contains(p.LastError, "erasure") {
		t.Errorf("after the erasure the other record is %+v", p)
	}
	if notes, open := w.failureState(), w.openDeadLetters(); strings.Contains(strings.Join(notes, " "), stuck.String()) || len(open) > 0 {
		t.Errorf("notes %v, dead letters %v", notes, open)
	}
}

func TestNoErrorTextOutlivesItsRecord(t *testing.T) {
	t.Parallel()
	acknowledge := func(w *testEnv, id evtid.ID) { w.redis.Do("XACK", name.Key(), "g", id.Entry()) }
	for title, end := range map[string]func(*testEnv, evtid.ID) error{
		"seek": func(w *testEnv, id evtid.ID) error {
			_, err := w.group.Seek(w.ctx, id)
			return err
		},
		"group deleted":  func(w *testEnv, _ evtid.ID) error { return w.group.Delete(w.ctx) },
		"stream deleted": func(w *testEnv, _ evtid.ID) error { return w.stream.Delete(w.ctx) },
		"last attempt": func(w *testEnv, _ evtid.ID) error {
			w.consume(runtime.ConsumerConfig{MaxDeliveries: 2})
			w.awaitNoFailureState()
			return nil
		},
		"acknowledged by another program, then erased": func(w *testEnv, id evtid.ID) error {
			acknowledge(w, id)
			_, err := w.stream.Erase(w.ctx, "ann")
			return err
		},
		"acknowledged by another program, then a member renews": func(w *testEnv, id evtid.ID) error {
			acknowledge(w, id)
			w.consume(runtime.ConsumerConfig{Name: "other", MinIdle: 300 * time.Millisecond})
			w.awaitNoFailureState()
			return nil
		},
	} {
		t.Run(title, func(t *testing.T) {
			w := newTestEnv(t, evtlog.Keep{})
			stuck := w.addFrozen("ann")
			member := w.consume(runtime.ConsumerConfig{})
			w.awaitFailure(stuck, 1)
			must(t, member.Stop(w.ctx))
			must(t, w.group.RetryNow(w.ctx, stuck))
			must(t, end(w, stuck))
			if notes := w.failureState(); len(notes) > 0 {
				t.Errorf("redis still has %v", notes)
			}
		})
	}
}

func TestHealthyConsumerSendsNothingAboutFailures(t *testing.T) {
	w := newTestEnv(t, evtlog.Keep{})
	w.consume(runtime.ConsumerConfig{Name: "healthy", MinIdle: 30 * time.Millisecond})
	id := w.add("ann")
	wait.For(t, "the handler", func() bool { return w.callsOf(id) > 0 })
	ticks := w.redis.Calls()["sunion"]
	wait.For(t, "two ticks", func() bool { return w.redis.Calls()["sunion"] > ticks+1 })
	if calls := w.redis.Calls(); calls["hkeys"]+calls["zrangebylex"]+calls["srem"] > 0 {
		t.Errorf("the commands are %v", calls)
	}
}
