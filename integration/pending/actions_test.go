package pending_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

var ordered = runtime.ConsumerConfig{Ordered: true}

// The operator retries a failing record, dead-letters it, and retries the dead letter. After the
// cause of the failure is removed, a final retry succeeds.
func TestOperatorActionsReachConsumerInAnotherRuntime(t *testing.T) {
	t.Parallel()
	for title, c := range map[string]struct {
		cfg  runtime.ConsumerConfig
		keep evtlog.Keep
	}{
		"plain":               {},
		"ordered":             {cfg: ordered},
		"ordered and lagging": {cfg: ordered, keep: evtlog.KeepLast(1)},
		"delayed and lagging": {cfg: runtime.ConsumerConfig{Delay: time.Hour}, keep: evtlog.KeepLast(1)},
	} {
		t.Run(title, func(t *testing.T) {
			w := newTestEnv(t, c.keep)
			stuck, behind, other := w.addFrozen("ann"), w.add("ann"), w.add("bob")
			must(t, w.stream.ArchiveAndTrim(w.ctx))
			w.consume(c.cfg)

			p := w.awaitFailure(stuck, 1)
			if p.Key() != "ann" || p.LastError != "the account of ann is frozen" || p.Member == "" || p.Retried || !p.Behind.IsZero() {
				t.Errorf("the list has %+v", p)
			}
			wait.For(t, "the other key", func() bool { return w.callsOf(other) == 1 })
			if c.cfg.Ordered {
				w.awaitPending(stuck, behind)
				if p := w.pending()[1]; p.Behind != stuck || p.LastError != "" {
					t.Errorf("the second record of the key is %+v", p)
				}
			}

			must(t, w.group.RetryNow(w.ctx, stuck))
			w.awaitFailure(stuck, 2)

			letter, err := w.group.DeadLetterNow(w.ctx, stuck)
			must(t, err)
			if letter.Origin != stuck || letter.Attempts != 2 || !strings.HasSuffix(letter.Reason, "ann is frozen") || (evtlog.Record{Fields: letter.Fields}).Key() != "ann" {
				t.Errorf("the dead letter is %+v", letter)
			}
			w.awaitPending()
			w.expectCalls(behind, 1)
			w.expectCalls(stuck, 2)

			if n, err := w.group.RetryAll(w.ctx); n != 1 || err != nil {
				t.Fatalf("%d dead letters are retried: %v", n, err)
			}
			if p := w.awaitFailure(stuck, 1); !p.Retried || p.Key() != "ann" {
				t.Errorf("the retried dead letter is %+v", p)
			}
			w.set(w.frozen, stuck, false)
			must(t, w.group.RetryNow(w.ctx, stuck))
			w.awaitPending()
			w.awaitNoFailureState()
			w.expectCalls(stuck, 4)
			if open := w.openDeadLetters(); len(open) > 0 {
				t.Errorf("open dead letters: %+v", open)
			}
		})
	}
}

func TestDeadLetterNowCancelsAHandlerThatHangs(t *testing.T) {
	w := newTestEnv(t, evtlog.Keep{})
	stuck := w.add("ann")
	w.set(w.hangs, stuck, true)
	w.consume(ordered)
	for round := 1; round <= 2; round++ { // the second time as a retried dead letter
		wait.For(t, "the handler", func() bool { return w.callsOf(stuck) == round })
		behind := w.add("ann")
		_, err := w.group.DeadLetterNow(w.ctx, stuck)
		must(t, err)
		wait.For(t, "the record behind it", func() bool { return w.callsOf(behind) == 1 })
		w.mu.Lock()
		if len(w.causes) != round || !errors.Is(w.causes[round-1], evtlog.ErrNotOwner) {
			t.Errorf("the handlers ended with %v", w.causes)
		}
		w.mu.Unlock()
		if open := w.openDeadLetters(); len(open) != 1 {
			t.Fatalf("open dead letters: %+v", open)
		}
		if round == 1 {
			_, err = w.group.RetryAll(w.ctx)
			must(t, err)
		}
	}
}

func TestRetriedDeadLetterThatBlocksItsKeyIsReleased(t *testing.T) {
	w := newTestEnv(t, evtlog.Keep{})
	stuck := w.addFrozen("ann")
	w.consume(ordered)
	w.awaitFailure(stuck, 1)
	letter, err := w.group.DeadLetterNow(w.ctx, stuck)
	must(t, err)
	must(t, w.group.Retry(w.ctx, letter))
	w.awaitFailure(stuck, 1)

	behind := w.add("ann")
	w.awaitPending(stuck, behind)
	if p := w.pending()[1]; p.Behind != stuck {
		t.Errorf("the new record is %+v", p)
	}
	_, err = w.group.DeadLetterNow(w.ctx, stuck)
	must(t, err)
	w.awaitPending()
	w.expectCalls(stuck, 2)
	w.expectCalls(behind, 1)
}

func TestActionsApplyToPausedOrStoppedGroup(t *testing.T) {
	t.Parallel()
	for title, halt := range map[string]func(*testEnv, *runtime.Consumer) (resume func()){
		"paused": func(w *testEnv, _ *runtime.Consumer) func() {
			must(w.t, w.stream.Group("g").Pause(w.ctx))
			return func() { must(w.t, w.group.Resume(w.ctx)) }
		},
		"no member": func(w *testEnv, c *runtime.Consumer) func() {
			must(w.t, c.Stop(w.ctx))
			return func() { w.consume(ordered) }
		},
	} {
		t.Run(title, func(t *testing.T) {
			w := newTestEnv(t, evtlog.Keep{})
			retried, dead, behind := w.addFrozen("ann"), w.addFrozen("bob"), w.add("bob")
			member := w.consume(ordered)
			w.awaitFailure(retried, 1)
			w.awaitFailure(dead, 1)
			resume := halt(w, member)

			w.awaitFailure(retried, 1)
			must(t, w.group.RetryNow(w.ctx, retried))
			_, err := w.group.DeadLetterNow(w.ctx, dead)
			must(t, err)
			w.awaitPending(retried, behind)
			w.expectCalls(retried, 1)

			resume()
			w.awaitFailure(retried, 2)
			w.awaitPending(retried)
			w.expectCalls(retried, 2)
			w.expectCalls(dead, 1)
			w.expectCalls(behind, 1)
		})
	}
}

func TestRetryNowDuringAttemptSkipsNextBackoff(t *testing.T) {
	w := newTestEnv(t, evtlog.Keep{})
	stuck := w.add("ann")
	w.set(w.hangs, stuck, true)
	member := w.consume(runtime.ConsumerConfig{RetryMin: 1000 * time.Hour})
	wait.For(t, "the handler", func() bool { return w.callsOf(stuck) == 1 })
	must(t, w.group.RetryNow(w.ctx, stuck))
	w.set(w.hangs, stuck, false)
	member.Cancel(stuck, nil)
	w.awaitPending()
	w.awaitNoFailureState()
}

func TestActionsRejectWhatIsNotPending(t *testing.T) {
	w := newTestEnv(t, evtlog.Keep{})
	done := w.add("ann")
	actions := func(g *runtime.Group, id evtid.ID) []error {
		_, err := g.DeadLetterNow(w.ctx, id)
		return []error{err, g.RetryNow(w.ctx, id)}
	}
	for _, err := range actions(w.group, done) {
		if !errors.Is(err, evtlog.ErrNoGroup) {
			t.Errorf("without the group: %v", err)
		}
	}
	w.consume(ordered)
	wait.For(t, "the handler", func() bool { return w.callsOf(done) == 1 })
	w.awaitPending()
	for _, id := range []evtid.ID{done, done.Next(), {}} {
		for _, err := range actions(w.group, id) {
			if !errors.Is(err, evtlog.ErrNotPending) {
				t.Errorf("record %s: %v", id, err)
			}
		}
	}
	if notes, open := w.failureState(), w.openDeadLetters(); len(notes)+len(open) > 0 {
		t.Errorf("notes %v, dead letters %v", notes, open)
	}

	// The list shows a group of another program, over several pages.
	const fill = `for i = 1, 450 do redis.call('XADD', KEYS[1], '*', 'key', i) end return 1`
	must(t, w.stream.Group("g").Delete(w.ctx))
	w.redis.Do("EVAL", fill, "1", name.Key())
	w.redis.Do("XGROUP", "CREATE", name.Key(), "g", "0")
	w.redis.Do("EVAL", `return #redis.call('XREADGROUP', 'GROUP', 'g', 'python', 'STREAMS', KEYS[1], '>')`, "1", name.Key())
	if list := w.pending(); len(list) != 451 || list[0].Member != "python" || list[450].Key() != "450" {
		t.Errorf("the list has %d records", len(list))
	}
	for _, err := range actions(w.group, done) {
		if err == nil || !strings.Contains(err.Error(), "only other Redis clients") {
			t.Errorf("in a group of another program: %v", err)
		}
	}
}

func TestOperatorsDeadLetterSurvivesALossOfRedis(t *testing.T) {
	w := newTestEnv(t, evtlog.Keep{})
	must(t, w.stream.Close(w.ctx))
	w.stream = w.open(runtime.StreamConfig{Durability: runtime.Commit})
	dead, stuck := w.addFrozen("ann"), w.addFrozen("bob")
	must(t, w.stream.ArchiveAndTrim(w.ctx))
	member := w.consume(ordered)
	w.awaitFailure(dead, 1)
	w.awaitFailure(stuck, 1)
	must(t, member.Stop(w.ctx))
	_, err := w.stream.Group("g").DeadLetterNow(w.ctx, dead)
	must(t, err)

	w.redis.Do("FLUSHALL")
	if open := w.openDeadLetters(); len(open) != 1 || open[0].Origin != dead {
		t.Errorf("open dead letters: %+v", open)
	}
	w.consume(ordered)
	w.awaitFailure(stuck, 2)
}
