package transfers

import (
	"fmt"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/runtime/entity"
)

const (
	day = 24 * time.Hour
	// halfDay is part of every period of the bank. The clock advances by whole days, so the real time that a
	// run takes never decides whether a period has ended.
	halfDay = day / 2
	// keepFinished is how long a finished payment stays in the log.
	keepFinished = 2*day + halfDay
	// longDelay is how long a deadline, a dead letter or a group needs some finished payments.
	longDelay = keepFinished + 4*day
)

// release numbers the versions of the bank from 1. Consecutive releases differ in Apply and in their deadlines.
// A rollback goes back by one release at most.
type release int

// Release 2 learns to read a new event type, which half of the later releases write.
func (r release) readsCents() bool  { return r >= 2 }
func (r release) writesCents() bool { return r > 2 && (r+1)%4 < 2 }

func (r release) pointsPerDeposit() int { return 1 + int(r)%3 }

func (r release) approvesHeld() bool { return r%2 == 0 }

func (r release) walletConfig() entity.Config[wallet, any] {
	return entity.Config[wallet, any]{Version: fmt.Sprint(r), Apply: r.apply, Types: r.types(), OnUndecodable: skipMistake}
}

func (r release) paymentConfig() entity.Config[payment, payment] {
	return entity.Config[payment, payment]{
		Version: fmt.Sprint(r), Apply: func(p *payment, next payment) { *p = next },
		Deadline: r.deadline, OnDeadline: payment.advance, Finished: payment.isFinished, KeepFinished: keepFinished,
	}
}

// mistake is the event that an operator appends by hand, without a type name.
const mistake = `{"cents":500}`

func skipMistake(r evtlog.Record, err error) ([]any, error) {
	if data, _ := r.Get(evtlog.DataField); data == mistake {
		return nil, nil
	}
	return nil, err
}

// wallet is the state of an account.
type wallet struct{ Cents, Points int }

// The events of a wallet are these two and [posting].
type (
	depositedEuros struct{ Euros int }
	depositedCents struct{ Cents int }
)

func (r release) types() evtlog.Types[any] {
	types := evtlog.Types[any]{"posted": posting{}, "deposited": depositedEuros{}}
	if r.readsCents() {
		types["deposited.v2"] = depositedCents{}
	}
	return types
}

func (r release) deposit(euros int) any {
	if r.writesCents() {
		return depositedCents{100 * euros}
	}
	return depositedEuros{euros}
}

func (r release) apply(w *wallet, event any) {
	switch e := event.(type) {
	case posting:
		w.Cents += e.Cents
	case depositedEuros:
		r.apply(w, depositedCents{100 * e.Euros})
	case depositedCents:
		w.Cents += e.Cents
		w.Points += r.pointsPerDeposit()
	}
}

// confirmed is the last stage of a payment with Confirm.
const confirmed = released + 1

// payment is a transfer whose deadlines are days apart. It is finished once it is released.
type payment struct {
	transfer
	// Held means that the first deadline exists only in some releases.
	Held bool
	// Confirm adds a third deadline, long after the payment has finished.
	Confirm bool
	// BlockedUntil is the time, in Unix milliseconds, until which the credit fails with a dead letter.
	BlockedUntil int64
}

func (p payment) isFinished() bool { return p.Stage >= released }

func (p payment) isInLastStage() bool {
	return p.Stage == confirmed || p.Stage == released && !p.Confirm
}

func (p payment) isBlocked(now time.Time) bool { return now.UnixMilli() < p.BlockedUntil }

func (r release) deadline(p payment) time.Time {
	if p.isInLastStage() || p.Stage == ordered && p.Held && !r.approvesHeld() {
		return time.Time{}
	}
	return time.UnixMilli(p.Due)
}

func (p payment) advance(now time.Time) []payment {
	p.Stage++
	p.At = now.UnixMilli()
	p.Due = now.Add(halfDay).UnixMilli()
	if p.Stage == released {
		p.Due = now.Add(longDelay).UnixMilli()
	}
	return []payment{p}
}
