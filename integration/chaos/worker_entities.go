package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"
)

// This file is the work on ledgerStream. Each key is an account, and an entity. All processes choose the
// accounts by the wall clock, so they race for them.

const (
	// maxBalance is the invariant: the balance of an account is between 0 and this.
	maxBalance = 20
	// groupDelay is the delay of delayedGroup.
	groupDelay = 4 * time.Second
	// tellers is how many goroutines of a process send commands.
	tellers = 3
)

// The ways in which a command goes wrong on purpose.
const (
	decidePanics = "decide panics"
	applyPanics  = "Apply panics"
	givesUp      = "the caller gives up"
)

// account is the state of an entity.
type account struct {
	Balance int `json:"balance,omitempty"`
	// Last is the body of the newest posting.
	Last string `json:"last,omitempty"`
}

// posting is the event of an account. It includes the state on which it was decided, so that the
// checker can detect a decision on a stale state.
type posting struct {
	Body   string  `json:"body,omitempty"`
	Amount int     `json:"amount,omitempty"`
	Before account `json:"before,omitzero"`
	// Once is the request ID of its command.
	Once   string `json:"once,omitempty"`
	Panics bool   `json:"panics,omitempty"`
}

// after returns the account after a posting.
func (a account) after(p posting) account {
	return account{Balance: a.Balance + p.Amount, Last: p.Body}
}

func (a *account) apply(p posting) {
	if p.Panics {
		panic(applyPanics)
	}
	*a = a.after(p)
}

// errDeclined is the refusal of decide.
var errDeclined = errors.New("the balance would be out of range")

// decide is the decision of the command that an entry describes.
func (e entry) decide(a account) (posting, error) {
	if e.InjectedFailure == decidePanics {
		panic(decidePanics)
	}
	if balance := a.Balance + e.Count; balance < 0 || balance > maxBalance {
		return posting{}, errDeclined
	}
	return posting{Body: e.Body, Amount: e.Count, Before: a, Once: e.IdempotencyKey, Panics: e.InjectedFailure == applyPanics}, nil
}

// busyAccount returns the account that gets half of the commands. It lives long enough for snapshots.
func busyAccount(at time.Time) string { return fmt.Sprint("busy-", at.Unix()/60%1000) }

// anyAccount returns one of the accounts of the last 16 seconds, mostly a new one.
func anyAccount(at time.Time) string {
	back := min(rand.Int64N(8), rand.Int64N(8))
	return fmt.Sprint("account-", (at.Unix()/2-back)%1000)
}

// nextCommand returns a random command.
func nextCommand(body string) entry {
	at := time.Now()
	e := entry{Stream: ledgerStream, Key: busyAccount(at), Body: body, Count: []int{-8, -3, -1, 1, 3, 8}[rand.IntN(6)]}
	if rand.IntN(2) == 0 {
		e.Key = anyAccount(at)
	}
	if rand.IntN(5) == 0 { // all processes send this request id, now or up to 10 s later
		at = at.Add(-[]time.Duration{0, rand.N(10 * time.Second)}[rand.IntN(2)]).Truncate(250 * time.Millisecond)
		e.Key = fmt.Sprint("account-", at.Unix()/2%1000)
		e.IdempotencyKey = fmt.Sprint("request-", at.UnixMilli())
	}
	if rand.IntN(15) == 0 {
		e.InjectedFailure = []string{decidePanics, applyPanics, givesUp}[rand.IntN(3)]
	}
	return e
}

// runLedger sends commands until ctx ends. Then it reads each account that it has used.
func (w *worker) runLedger(ctx context.Context) {
	var (
		running sync.WaitGroup
		mu      sync.Mutex
		used    = map[string]bool{}
	)
	calls := context.WithoutCancel(ctx)
	for teller := range tellers {
		running.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				e := nextCommand(fmt.Sprintf("%s/%s/%d/%d", w.By, ledgerStream, teller, n))
				mu.Lock()
				used[e.Key] = true
				mu.Unlock()
				w.command(calls, e)
				if n%8 == 0 {
					w.inspect(calls, entry{Key: e.Key})
				}
				pause(ctx, rand.N(80*time.Millisecond))
			}
		})
	}
	running.Wait()
	for _, key := range slices.Sorted(maps.Keys(used)) {
		w.inspect(calls, entry{Key: key, Final: true})
	}
}

// command sends a command. It is recorded first, because the process may not see the reply.
func (w *worker) command(ctx context.Context, e entry) {
	timeout := 10 * time.Second
	if e.InjectedFailure == givesUp {
		timeout = rand.N(2 * time.Millisecond)
	}
	e.What, e.Began = requested, now()
	w.report(e)
	call, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	e = w.sys.command(call, e)
	e.What = appended
	w.report(e)
}

// inspect reads the state of an account.
func (w *worker) inspect(ctx context.Context, e entry) {
	call, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	e.What, e.Stream, e.Began = inspected, ledgerStream, now()
	w.report(w.sys.inspect(call, e))
}

// eraseAccounts erases an account that is in use, again and again. After ctx has ended, it erases one more.
func (w *worker) eraseAccounts(ctx context.Context) {
	for done := false; !done; {
		pause(ctx, 2*time.Second+rand.N(4*time.Second))
		done = ctx.Err() != nil
		w.erase(context.WithoutCancel(ctx), ledgerStream, anyAccount(time.Now()))
	}
}
