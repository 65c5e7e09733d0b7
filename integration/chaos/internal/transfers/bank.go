package transfers

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/entity"
)

// The branches store the accounts. A backup copies streams in the order of their names, so it
// copies one branch before the transfers and the other branch afterwards.
const (
	eastBranch     evtlog.StreamName = "bank/east"
	transferStream evtlog.StreamName = "bank/transfers"
	westBranch     evtlog.StreamName = "bank/west"
)

var (
	branches = []evtlog.StreamName{eastBranch, westBranch}
	// There are few accounts, so that processes compete for them, and payer and payee are often equal.
	accounts = []account{{eastBranch, "ada"}, {eastBranch, "bob"}, {westBranch, "eve"}, {westBranch, "joe"}}
)

type account struct {
	Branch evtlog.StreamName
	Key    string
}

// A transfer is ordered by a command. Its first deadline approves it, and its second deadline releases it.
const (
	ordered = iota + 1
	approved
	released
)

// transfer is both the state of a transfer and the event that replaces that state.
type transfer struct {
	Stage    int
	From, To account
	Cents    int
	// At is the time of the event, and Due is the next deadline, in Unix milliseconds.
	At, Due int64
}

// releaseDelay is the time between the two deadlines of a transfer.
const releaseDelay = 200 * time.Millisecond

func (t *transfer) apply(next transfer) { *t = next }

func (t transfer) deadline() time.Time {
	if t.Stage != ordered && t.Stage != approved {
		return time.Time{}
	}
	return time.UnixMilli(t.Due)
}

func (t transfer) advance(now time.Time) []transfer {
	t.Stage++
	t.At = now.UnixMilli()
	t.Due += releaseDelay.Milliseconds()
	return []transfer{t}
}

// posting is an event of an account.
type posting struct {
	Transfer string
	Account  account
	Cents    int
}

// postings returns the effects of the transfer with a key.
func (t transfer) postings(key string) (debit, credit posting) {
	return posting{key, t.From, -t.Cents}, posting{key, t.To, t.Cents}
}

// bank is the application. It has no deduplication of its own, so every duplicate effect reaches the log.
type bank struct {
	transfers *entity.Entities[transfer, transfer]
	branches  map[evtlog.StreamName]*entity.Entities[int, posting]
	booking   *runtime.Consumer
}

// startBank starts the entities and the consumer. The streams must be open.
func startBank(ctx context.Context, rt *runtime.Runtime) (b *bank, err error) {
	b = &bank{branches: map[evtlog.StreamName]*entity.Entities[int, posting]{}}
	for _, name := range branches {
		b.branches[name], err = entity.Start(ctx, rt.Stream(name), entity.Config[int, posting]{
			Apply: func(balance *int, p posting) { *balance += p.Cents }, Version: "1",
		})
		if err != nil {
			return nil, err
		}
	}
	b.transfers, err = entity.Start(ctx, rt.Stream(transferStream), entity.Config[transfer, transfer]{
		Apply: (*transfer).apply, Deadline: transfer.deadline, OnDeadline: transfer.advance,
		Idle: maxDelay / 4, // most transfers are passivated before they are due
	})
	if err != nil {
		return nil, err
	}
	b.booking, err = rt.Stream(transferStream).Group("booking").Consume(ctx, evtlog.Typed(b.book), runtime.ConsumerConfig{
		Workers: 32, Block: 100 * time.Millisecond, MinIdle: 2 * time.Second,
		RetryMin: 50 * time.Millisecond, RetryMax: time.Second, MaxDeliveries: -1,
	})
	return b, err
}

// book applies the two effects of a released transfer. It sometimes fails between them.
func (b *bank) book(ctx context.Context, d evtlog.Delivery, t transfer) error {
	if t.Stage != released {
		return nil
	}
	debit, credit := t.postings(d.Key())
	if err := b.post(ctx, d, "debit", debit); err != nil {
		return err
	}
	if rand.N(30) == 0 {
		return errors.New("injected handler failure")
	}
	return b.post(ctx, d, "credit", credit)
}

func (b *bank) post(ctx context.Context, d evtlog.Delivery, effect string, p posting) error {
	_, err := b.branches[p.Account.Branch].DoFor(ctx, p.Account.Key, d, effect, func(int) ([]posting, error) { return []posting{p}, nil })
	return err
}

// maxDelay limits the time between an order and its first deadline.
const maxDelay = 1500 * time.Millisecond

// order orders a random transfer under a new key. Some transfers are read just when they are due,
// so that the read competes with the scheduler.
func (b *bank) order(ctx context.Context, key string) error {
	now := time.Now()
	t := transfer{
		Stage: ordered, From: accounts[rand.N(len(accounts))], To: accounts[rand.N(len(accounts))],
		Cents: 1 + rand.N(1000), At: now.UnixMilli(), Due: now.Add(rand.N(maxDelay)).UnixMilli(),
	}
	if rand.N(8) == 0 {
		time.AfterFunc(time.Until(t.deadline()), func() { _, _, _ = b.transfers.State(ctx, key) })
	}
	_, err := b.transfers.Do(ctx, key, func(transfer) ([]transfer, error) { return []transfer{t}, nil })
	return err
}
