package transfers

import (
	"errors"
	"testing"
	"time"
)

func TestRules(t *testing.T) {
	t.Parallel()
	order := transfer{Stage: ordered, From: accounts[0], To: accounts[1], Cents: 5, At: 1000, Due: 2000}
	approval := order.advance(order.deadline())[0]
	release := approval.advance(approval.deadline())[0]
	early := order.advance(order.deadline().Add(-time.Millisecond))[0]
	complete := []transfer{order, approval, release}
	debit, credit := order.postings("t")
	for name, test := range map[string]struct {
		events   []transfer
		postings []posting
		surplus  int
		rule     string
	}{
		"correct":              {events: complete, postings: []posting{debit, credit}},
		"lost order":           {rule: OrdersKept},
		"lost deadline":        {events: complete[:2], rule: DeadlinesFire},
		"early deadline":       {events: []transfer{order, early}, rule: DeadlinesOnce},
		"deadline fires twice": {events: []transfer{order, approval, approval}, rule: DeadlinesOnce},
		"lost debit":           {events: complete, postings: []posting{credit}, rule: EffectsHappen},
		"lost credit":          {events: complete, postings: []posting{debit}, rule: EffectsHappen},
		"duplicate effect":     {events: complete, postings: []posting{debit, credit, debit}, rule: EffectsOnce},
		"effect without cause": {events: complete[:2], postings: []posting{debit}, rule: EffectsOnce},
		"wrong balance":        {events: complete, postings: []posting{debit, credit}, surplus: 1, rule: MoneyConserved},
	} {
		l := ledger{Postings: test.postings}
		if test.events != nil {
			l.Transfers = map[string][]transfer{"t": test.events}
		}
		balances := map[string]int{order.From.Key: -5, order.To.Key: 5 + test.surplus}
		err := errors.Join(l.checkSafe([]string{"t"}), errors.Join(l.unfinished(order.At)...), l.checkBalances(balances))
		first := &ViolationError{}
		errors.As(err, &first)
		if first.Rule != test.rule {
			t.Errorf("%s: got %v, want a violation of %q", name, err, test.rule)
		}
	}
}
