package transfers

import (
	"context"
	"fmt"
	"slices"
	"time"
)

// An account receives fewer than 1,000 deposits in a year, so its entity must remember them all.
const depositsPerDay, paymentsPerDay, retriesPerDay = 3, 2, 2

// Dead letters are rare, because each retry takes a second of real time.
const daysPerDeadLetter = 14

// sendTraffic sends the commands of one day, and retries commands of any age.
func (y *year) sendTraffic(ctx context.Context) error {
	var commands []command
	for range depositsPerDay {
		commands = append(commands, y.newDeposit(y.anyAccount()))
	}
	for range paymentsPerDay {
		c := y.newOrder(y.anyAccount())
		y.complicate(c.Order)
		commands = append(commands, c)
	}
	if y.today%daysPerDeadLetter == 1 {
		c := y.newOrder(y.anyAccount())
		c.Order.BlockedUntil = y.now().Add(2*day + longDelay).UnixMilli()
		commands = append(commands, c)
	}
	if err := y.submit(ctx, commands...); err != nil {
		return err
	}
	var retries []receipt
	for range retriesPerDay {
		retries = append(retries, y.model.receipts[y.random.IntN(len(y.model.receipts))])
	}
	return y.retry(ctx, retries)
}

func (y *year) anyAccount() account { return accounts[y.random.IntN(len(accounts))] }

func (y *year) newDeposit(to account) command {
	y.requests++
	return command{Request: fmt.Sprint("deposit-", y.requests), Account: to, Euros: 1 + y.random.IntN(100)}
}

// newOrder returns the order of a payment that is released in two days.
func (y *year) newOrder(to account) command {
	y.requests++
	t := transfer{Stage: ordered, From: y.anyAccount(), To: to, Cents: 1 + y.random.IntN(1000), At: y.now().UnixMilli(), Due: y.now().Add(halfDay).UnixMilli()}
	return command{Request: fmt.Sprint("payment-", y.requests), Order: &payment{transfer: t}}
}

// complicate postpones some payments, and makes some depend on the release or a further deadline.
func (y *year) complicate(p *payment) {
	p.Due += (time.Duration(y.random.IntN(3)) * day).Milliseconds()
	switch y.random.IntN(10) {
	case 0, 1, 2:
		p.Held = true
	case 3:
		p.Confirm = true
	}
}

// send runs commands concurrently, in all workers.
func (y *year) send(ctx context.Context, commands []command) ([]answer, error) {
	answers := make([]answer, len(commands))
	first := y.random.IntN(len(y.workers))
	return answers, concurrently(len(commands), func(i int) error {
		return y.ask(ctx, y.workers[(first+i)%len(y.workers)], runCommand, arguments{Command: commands[i]}, &answers[i])
	})
}

// submit runs new commands.
func (y *year) submit(ctx context.Context, commands ...command) error {
	answers, err := y.send(ctx, commands)
	if err != nil {
		return err
	}
	for i, c := range commands {
		y.model.acknowledge(c, answers[i])
	}
	y.result.Counts["commands"] += len(commands)
	return nil
}

// retry repeats acknowledged commands.
func (y *year) retry(ctx context.Context, receipts []receipt) error {
	var commands []command
	for _, r := range receipts {
		commands = append(commands, r.command)
	}
	answers, err := y.send(ctx, commands)
	if err != nil {
		return err
	}
	for i, a := range answers {
		if err := y.model.checkRetry(receipts[i], a, y.now()); err != nil {
			return err
		}
		y.result.Counts["retries"]++
		if a.Erased {
			y.result.Counts["retries_of_erased"]++
		}
	}
	return nil
}

// retryUnblocked retries all dead letters if any of them can now succeed.
func (y *year) retryUnblocked(ctx context.Context) error {
	n := y.model.unblocked(y.now())
	if n == 0 || y.job.NoBooking {
		return nil
	}
	y.result.Counts["dead_letters"] += n
	return y.askAny(retryDead)(ctx)
}

// audit waits for the work that is due, and compares the payments and the states with the model.
func (y *year) audit(ctx context.Context) error {
	w := y.anyWorker()
	var final error // waiting cannot correct this error
	overdue := y.eventually(ctx, func(ctx context.Context) error {
		final = y.observePayments(ctx, w)
		if final != nil {
			return nil
		}
		return y.model.checkPunctual(y.running, y.now())
	})
	if final != nil {
		return final
	}
	if overdue != nil {
		return overdue
	}
	y.expectBookings()
	return y.auditStates(ctx)
}

func (y *year) expectBookings() {
	if !y.job.NoBooking {
		y.model.book(y.now())
	}
}

func (y *year) observePayments(ctx context.Context, w *process) error {
	if err := y.ask(ctx, w, drainGroup, arguments{}, nil); err != nil {
		return err
	}
	y.expectBookings() // a payment that has waited for its booking may already be removed
	var log map[string][]payment
	if err := y.ask(ctx, w, getPayments, arguments{}, &log); err != nil {
		return err
	}
	return y.model.observe(log, y.now())
}

func (y *year) auditStates(ctx context.Context) error {
	return concurrently(len(y.workers), func(i int) error {
		var states map[string]wallet
		if err := y.ask(ctx, y.workers[i], getBalances, arguments{Accounts: slices.Concat(accounts, y.guests)}, &states); err != nil {
			return err
		}
		return y.model.checkStates(y.running[i], states)
	})
}

// auditAll is like audit, but also reads all streams from their start.
func (y *year) auditAll(ctx context.Context) error {
	if err := y.audit(ctx); err != nil {
		return err
	}
	var c contents
	if err := y.ask(ctx, y.anyWorker(), getContents, arguments{}, &c); err != nil {
		return err
	}
	return y.model.checkContents(c, y.now())
}
