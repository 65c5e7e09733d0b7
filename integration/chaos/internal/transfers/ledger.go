package transfers

import (
	"context"
	"fmt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
)

// The rules of the scenario.
const (
	OrdersKept       = "with Commit, an acknowledged transfer stays in the log"
	DeadlinesFire    = "every deadline fires"
	DeadlinesOnce    = "no deadline fires early or twice"
	EffectsHappen    = "every released transfer is debited and credited"
	EffectsOnce      = "each effect has a cause, and no cause has the same effect twice"
	MoneyConserved   = "each balance is the sum of the account's transfers"
	BackupConsistent = "a backup is consistent across streams"
)

// ViolationError reports a broken rule.
type ViolationError struct{ Rule, Detail string }

// Error implements error.
func (v *ViolationError) Error() string { return fmt.Sprintf("broken: %s: %s", v.Rule, v.Detail) }

func violation(rule, format string, args ...any) error {
	return &ViolationError{Rule: rule, Detail: fmt.Sprintf(format, args...)}
}

// ledger contains the archived events of the bank. Reading it calls no entity, because a call would
// fire a deadline that the scheduler has lost.
type ledger struct {
	Transfers map[string][]transfer
	Postings  []posting
}

// readLedger reads the effects first, so that their causes must be present even if the archive is in use.
func readLedger(ctx context.Context, a archive.Archive) (ledger, error) {
	l := ledger{Transfers: map[string][]transfer{}}
	for _, branch := range branches {
		if err := readEvents(ctx, a, branch, func(_ string, p posting) { l.Postings = append(l.Postings, p) }); err != nil {
			return l, err
		}
	}
	err := readEvents(ctx, a, transferStream, func(key string, t transfer) { l.Transfers[key] = append(l.Transfers[key], t) })
	return l, err
}

func readEvents[E any](ctx context.Context, a archive.Archive, stream evtlog.StreamName, add func(key string, event E)) error {
	watermark, err := a.Watermark(ctx, stream)
	if err != nil {
		return err
	}
	for record, err := range a.Read(ctx, stream, archive.Range{AtLeast: watermark}) {
		if err != nil {
			return err
		}
		if record.Key() == "" { // see advanceIDs
			continue
		}
		var event E
		if err := record.Unmarshal(&event); err != nil {
			return err
		}
		add(record.Key(), event)
	}
	return nil
}

// checkSafe applies the rules that hold at every instant. acknowledged lists transfers that must exist.
func (l ledger) checkSafe(acknowledged []string) error {
	for _, key := range acknowledged {
		if len(l.Transfers[key]) == 0 {
			return violation(OrdersKept, "transfer %s is missing", key)
		}
	}
	caused := map[posting]int{}
	for key, events := range l.Transfers {
		if !inSequence(events) {
			return violation(DeadlinesOnce, "transfer %s has the events %+v", key, events)
		}
		if len(events) == released {
			debit, credit := events[0].postings(key)
			caused[debit], caused[credit] = 1, 1
		}
	}
	for p, n := range l.booked() {
		if n > caused[p] {
			return violation(EffectsOnce, "%+v is booked %d times, want at most %d", p, n, caused[p])
		}
	}
	return nil
}

// inSequence reports whether a transfer entered each stage once, and only when that stage was due.
func inSequence(events []transfer) bool {
	var previous transfer
	for _, e := range events {
		if e.Stage != previous.Stage+1 || e.Stage > released || e.At < previous.Due {
			return false
		}
		previous = e
	}
	return true
}

// booked counts how often each posting occurs.
func (l ledger) booked() map[posting]int {
	counts := map[posting]int{}
	for _, p := range l.Postings {
		counts[p]++
	}
	return counts
}

// unfinished returns a violation for each transfer that was ordered by a time, in Unix milliseconds,
// and is not completely booked.
func (l ledger) unfinished(orderedBy int64) (found []error) {
	booked := l.booked()
	for key, events := range l.Transfers {
		debit, credit := events[0].postings(key)
		switch {
		case events[0].At > orderedBy:
		case len(events) < released:
			found = append(found, violation(DeadlinesFire, "transfer %s has only the events %+v", key, events))
		case booked[debit] == 0 || booked[credit] == 0:
			found = append(found, violation(EffectsHappen, "transfer %s has %d debits and %d credits", key, booked[debit], booked[credit]))
		}
	}
	return found
}

// checkBalances compares the states of the accounts, by key, with the transfers, which must all be finished.
func (l ledger) checkBalances(balances map[string]int) error {
	want := map[account]int{}
	for _, events := range l.Transfers {
		want[events[0].From] -= events[0].Cents
		want[events[0].To] += events[0].Cents
	}
	for _, a := range accounts {
		if balances[a.Key] != want[a] {
			return violation(MoneyConserved, "%s has %d cents, want %d", a.Key, balances[a.Key], want[a])
		}
	}
	return nil
}
