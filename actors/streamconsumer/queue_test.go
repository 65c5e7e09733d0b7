package streamconsumer

import (
	"errors"
	"slices"
	"testing"
)

func wantNext(t *testing.T, q *deliveryQueue, want ...*delivery) {
	t.Helper()
	var got []*delivery
	for q.HasNext() {
		got = append(got, q.Next())
	}
	if !slices.Equal(got, want) {
		t.Fatalf("the deliveries %v can start, want %v", got, want)
	}
}

func TestQueueBlocksAKeyUntilItsDeliverySucceeds(t *testing.T) {
	t.Parallel()
	q := newDeliveryQueue(10)
	add := func(key string) *delivery {
		d := &delivery{keyed: true, key: key, attempts: 1}
		q.Add(d)
		return d
	}
	firstA, secondA, firstB := add("a"), add("a"), add("b")
	add("b")
	wantNext(t, &q, firstA, firstB)

	firstB.err = errors.New("failed")
	q.Done(firstB, true)
	q.Done(firstA, true)
	wantNext(t, &q, secondA)
}

func TestQueueHoldsBackSuspectsAndLastAttempts(t *testing.T) {
	t.Parallel()
	q := newDeliveryQueue(10)
	ordinary := &delivery{attempts: 1}
	q.Add(&delivery{attempts: 3, uncounted: true, suspect: true})
	q.Add(&delivery{attempts: 10, uncounted: true})
	q.Add(ordinary)
	wantNext(t, &q, ordinary)
}
