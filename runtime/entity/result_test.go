package entity_test

import (
	"slices"
	"sync"
	"testing"

	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/entity"
)

func TestResultEndsAtItsOwnEventsInASharedAppend(t *testing.T) {
	t.Parallel()
	p := oneProcess(t, config{})
	_, release := p.hold(t.Context(), "ada", deposit(1))
	commands := []decide{emit(), emit(deposited{2}, deposited{3}), emit(), withdraw(4)}
	results := make([]entity.Result[account, event], len(commands))
	var callers sync.WaitGroup
	for i, command := range commands {
		callers.Go(func() { results[i], _ = p.Do(t.Context(), "ada", command) })
		p.waitForDepth(i + 2)
	}
	release()
	callers.Wait()
	records := evtlogtest.Records(t, p.stream)
	for i, want := range []account{{1, 1}, {6, 3}, {6, 3}, {2, 4}} {
		if r := results[i]; r.State() != want || r.ID != records[want.Events-1].ID {
			t.Errorf("call %d has the state %v at %s, want %v", i, r.State(), r.ID, want)
		}
	}
}

func TestResultOfALoneCommandDoesNotApplyItsEventsAgain(t *testing.T) {
	t.Parallel()
	p := oneProcess(t, config{})
	r, err := p.Do(t.Context(), "ada", deposit(1))
	check(t, err)
	p.do("ada", deposit(2))
	if state := r.State(); state.Balance != 1 || p.applied.Load() != 2 {
		t.Errorf("the state is %v after %d calls of Apply", state, p.applied.Load())
	}
}

func TestDuplicateReturnsTheOriginalEventsAndTheCurrentState(t *testing.T) {
	t.Parallel()
	_, a, b := twoProcesses(t, runtime.StreamConfig{}, config{})
	for request, command := range map[string]decide{"one event": deposit(1), "two events": emit(deposited{5}, withdrawn{4})} {
		b.do("ada", deposit(10))
		original, err := a.DoOnce(t.Context(), "ada", request, command)
		check(t, err)
		a.do("ada", deposit(2))
		r, err := b.DoOnce(t.Context(), "ada", request, deposit(7))
		check(t, err)
		if !r.Duplicate || r.ID != original.ID || !slices.Equal(r.Events, original.Events) {
			t.Errorf("the retry has Duplicate %t and the events %v at %s, want %v at %s", r.Duplicate, r.Events, r.ID, original.Events, original.ID)
		}
		if want := a.stateFromLog("ada"); r.State() != want {
			t.Errorf("the retry has the state %v, want %v", r.State(), want)
		}
	}
}

func TestResultIsUnaffectedByALaterReplay(t *testing.T) {
	t.Parallel()
	p := oneProcess(t, config{})
	var results []entity.Result[account, event]
	for balance := range 3 {
		r, err := p.Do(t.Context(), "ada", emit())
		check(t, err)
		results = append(results, r)
		p.appendPlain("ada")
		p.wantBalance("ada", balance+1)
	}
	for balance, r := range results {
		if got := r.State().Balance; got != balance {
			t.Errorf("the balance has changed from %d to %d", balance, got)
		}
	}
}
