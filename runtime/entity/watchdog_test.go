package entity_test

import (
	"testing"
	"time"

	"github.com/evtlog/evtlog/internal/testing/wait"
)

const adaIsBlocked = `entity "ada" of bank/accounts failed, nothing was written: the key is blocked`

func TestCallCycleFailsAndItsKeysRecover(t *testing.T) {
	t.Parallel()
	p := oneProcess(t, config{})
	p.SetCommandLimit(20 * time.Millisecond)
	ctx := wait.Context(t)
	calling := func(key string, d decide) decide {
		return func(account) ([]event, error) { return []event{deposited{1}}, second(p.Do(ctx, key, d)) }
	}
	direct := calling("ada", deposit(1))
	for _, cycle := range []decide{direct, calling("bob", direct)} {
		wantErrorContaining(t, second(p.Do(ctx, "ada", cycle)), adaIsBlocked)
	}
	for _, key := range []string{"ada", "bob"} {
		p.do(key, deposit(5))
		p.wantBalance(key, 5)
	}
}

func TestSlowCommandFailsOnlyTheOtherCallsOfItsKey(t *testing.T) {
	t.Parallel()
	p := oneProcess(t, config{})
	_, beginTurn := p.hold(t.Context(), "ada", emit())
	block, _, release := barrier(t)
	slow := p.start(t.Context(), "ada", func(account) ([]event, error) {
		block()
		return []event{deposited{1}}, nil
	})
	p.waitForDepth(2)
	sameTurn := p.start(t.Context(), "ada", deposit(10))
	p.waitForDepth(3)
	p.SetCommandLimit(20 * time.Millisecond)
	beginTurn()

	wantErrorContaining(t, wait.Receive(t, "the call behind the slow command", sameTurn), adaIsBlocked)
	wantErrorContaining(t, p.stateError("ada"), adaIsBlocked)
	p.do("bob", deposit(1))
	release()
	check(t, wait.Receive(t, "the slow command", slow))
	p.wantBalance("ada", 1)
}
