package transfers

import (
	"maps"
	"slices"
	"time"
)

// The additional rules of a simulated year.
const (
	RequestsOnce    = "a retry writes nothing, and returns the original answer"
	StatesCurrent   = "each state is built by the running release"
	ErasedStays     = "nothing that was erased or removed returns"
	FinishedKept    = "a key stays while KeepFinished, a group, a dead letter or a deadline needs it"
	FinishedRemoved = "a finished key is removed"
	KeysListed      = "a stream lists exactly the keys that have records"
	MistakeRejected = "a plain append to a stream of entities is rejected"
	RestoreWorks    = "a backup can be restored, even after an erasure"
	CostsSteady     = "the costs of month 12 are within 1.5 times those of month 2"
	DiskBounded     = "the disk grows only by retained history and tombstones"
)

// removalDelay is how long a payment may stay after nothing needs it, because keys are removed in batches.
const removalDelay = 2*day + halfDay

// model is what the bank must contain. It performs no I/O, and all its maps are indexed by key.
type model struct {
	// receipts lists all acknowledged commands.
	receipts []receipt
	wallets  map[string]expectedWallet
	payments map[string]expectedPayment
	// gone contains the erased accounts and the removed payments.
	gone map[string]bool
}

type receipt struct {
	command
	answer answer
}

func (c command) key() string {
	if c.Order != nil {
		return c.Request
	}
	return c.Account.Key
}

type expectedWallet struct{ cents, deposits, records int }

type expectedPayment struct {
	// payment is the newest event that the log has contained.
	payment
	debited, credited bool
	// delivered is the last stage that the group has received.
	delivered int
	// neededAt is the time of the last audit at which the payment had to exist.
	neededAt time.Time
}

func (p expectedPayment) isNeeded(now time.Time) bool {
	return !p.isInLastStage() || p.delivered < p.Stage || !p.credited || now.Sub(time.UnixMilli(p.At)) < keepFinished
}

func newModel() model {
	return model{wallets: map[string]expectedWallet{}, payments: map[string]expectedPayment{}, gone: map[string]bool{}}
}

func (m *model) clone() model {
	return model{slices.Clone(m.receipts), maps.Clone(m.wallets), maps.Clone(m.payments), maps.Clone(m.gone)}
}

// acknowledge adds a new command.
func (m *model) acknowledge(c command, a answer) {
	m.receipts = append(m.receipts, receipt{c, a})
	if c.Order != nil {
		m.payments[c.key()] = expectedPayment{payment: *c.Order}
		return
	}
	m.addRecord(c.Account, 100*c.Euros, 1)
}

func (m *model) addRecord(a account, cents, deposits int) {
	w := m.wallets[a.Key]
	m.wallets[a.Key] = expectedWallet{w.cents + cents, w.deposits + deposits, w.records + 1}
}

func (m *model) remove(key string) {
	delete(m.wallets, key)
	delete(m.payments, key)
	m.gone[key] = true
}

// book applies the effects that a running consumer group must have applied by now.
func (m *model) book(now time.Time) {
	for key, p := range m.payments {
		p.delivered = p.Stage
		if p.isFinished() && !p.debited {
			p.debited = true
			m.addRecord(p.From, -p.Cents, 0)
		}
		if p.isCreditDue(now) {
			p.credited = true
			m.addRecord(p.To, p.Cents, 0)
		}
		m.payments[key] = p
	}
}

func (p expectedPayment) isCreditDue(now time.Time) bool {
	return p.debited && !p.credited && !p.isBlocked(now)
}

// unblocked counts the dead letters whose retry would now succeed.
func (m *model) unblocked(now time.Time) (n int) {
	for _, p := range m.payments {
		if p.isCreditDue(now) {
			n++
		}
	}
	return n
}

// mayBeGone reports whether a key is a payment that can be removed at any moment.
func (m *model) mayBeGone(key string, now time.Time) bool {
	p, exists := m.payments[key]
	return exists && !p.isNeeded(now)
}

// checkRetry checks the answer to a repeated command.
func (m *model) checkRetry(original receipt, got answer, now time.Time) error {
	key, want := original.key(), original.answer
	want.Duplicate = true
	switch {
	case got.Erased && (m.gone[key] || m.mayBeGone(key, now)):
	case m.gone[key] && !got.Duplicate:
		return violation(ErasedStays, "the retry of %s for %s returned %+v", original.Request, key, got)
	case got != want:
		return violation(RequestsOnce, "the retry of %s for %s returned %+v, want %+v", original.Request, key, got, want)
	}
	return nil
}

// observe checks the events in the log, and takes over the deadlines that have fired and the removals. The model
// cannot predict the day of either, because releases that overlap disagree, and removals wait for a batch.
func (m *model) observe(log map[string][]payment, now time.Time) error {
	for key := range log {
		if _, exists := m.payments[key]; !exists {
			return violation(ErasedStays, "%s has the events %+v", key, log[key])
		}
	}
	for key, p := range m.payments {
		events := log[key]
		switch {
		case len(events) == 0 && !p.isNeeded(now):
			m.remove(key)
			continue
		case len(events) < p.Stage && !p.isNeeded(now): // the read has overlapped the removal
			continue
		case len(events) < p.Stage:
			return violation(FinishedKept, "%s has %d events, and was %+v", key, len(events), p)
		case events[p.Stage-1] != p.payment || !followDeadlines(events):
			return violation(DeadlinesOnce, "%s has the events %+v, and was %+v", key, events, p.payment)
		}
		p.payment = events[len(events)-1]
		if p.isNeeded(now) {
			p.neededAt = now
		}
		m.payments[key] = p
	}
	return nil
}

// followDeadlines reports whether each event after the first is the result of a deadline that was due.
func followDeadlines(events []payment) bool {
	for i, e := range events[1:] {
		previous := events[i]
		if previous.isInLastStage() || e.At < previous.Due || e != previous.advance(time.UnixMilli(e.At))[0] {
			return false
		}
	}
	return true
}

// checkPunctual returns a violation for work that is overdue, but that evtlog may still do in the background.
// A deadline must fire only if all running releases have it.
func (m *model) checkPunctual(running []release, now time.Time) error {
	for key, p := range m.payments {
		lacksDeadline := func(r release) bool { return r.deadline(p.payment).IsZero() }
		if p.Due < now.UnixMilli() && !slices.ContainsFunc(running, lacksDeadline) {
			return violation(DeadlinesFire, "%s is still %+v with the releases %v", key, p.payment, running)
		}
		if unneeded := now.Sub(p.neededAt); unneeded > removalDelay {
			return violation(FinishedRemoved, "%s was last needed %d days ago: %+v", key, unneeded/day, p.payment)
		}
	}
	return nil
}

// checkStates checks the wallets that a release has returned.
func (m *model) checkStates(r release, states map[string]wallet) error {
	for key, got := range states {
		want := wallet{m.wallets[key].cents, m.wallets[key].deposits * r.pointsPerDeposit()}
		switch {
		case got == want:
		case m.gone[key]:
			return violation(ErasedStays, "%s has the state %+v", key, got)
		case got.Cents != want.Cents:
			return violation(MoneyConserved, "%s has %d cents, want %d", key, got.Cents, want.Cents)
		default:
			return violation(StatesCurrent, "%s has %d points in release %d, want %d", key, got.Points, r, want.Points)
		}
	}
	return nil
}

// checkContents checks which keys exist, and that no snapshot hides missing records.
func (m *model) checkContents(c contents, now time.Time) error {
	for key, n := range c.Records {
		if m.gone[key] {
			return violation(ErasedStays, "%s has %d records", key, n)
		}
		if !slices.Contains(c.Listed, key) && !m.mayBeGone(key, now) {
			return violation(KeysListed, "%s has %d records, but is not listed", key, n)
		}
	}
	for _, key := range c.Listed {
		if c.Records[key] == 0 && !m.mayBeGone(key, now) {
			return violation(KeysListed, "%s is listed, but has no records", key)
		}
	}
	for key, w := range m.wallets {
		if c.Records[key] != w.records {
			return violation(MoneyConserved, "%s has %d records, want %d", key, c.Records[key], w.records)
		}
	}
	return nil
}

// postponeRemovals starts removalDelay again, after a time in which evtlog could not remove anything.
func (m *model) postponeRemovals(now time.Time) {
	for key, p := range m.payments {
		p.neededAt = now
		m.payments[key] = p
	}
}
