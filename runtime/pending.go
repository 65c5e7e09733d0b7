package runtime

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/internal/engine/confirmation"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/notice"
)

// PendingRecord is a record that a group has read but not yet acknowledged or dead-lettered.
// [Group.Pending] lists these records.
type PendingRecord struct {
	// Record has no fields if another program has trimmed it from Redis.
	evtlog.Record
	// Member is the name of the consumer that owns the record. It is empty if Retried is true.
	Member string
	// Retried reports that the record is being redelivered because of [Group.Retry].
	Retried bool
	// Attempts counts the deliveries to the group. The first delivery is counted when the record is
	// fetched, so its handler may not have started yet.
	Attempts int
	// LastError is the error message of the last failed attempt, truncated to 1,024 bytes.
	// LastError, FailedAt and NextTry are zero if no attempt has failed, or if Redis has since lost
	// its data.
	LastError string
	// FailedAt is the time of that failure, and NextTry is when its backoff ends, both by the Redis
	// clock. If NextTry is in the past, the next attempt is running or waiting for a consumer.
	FailedAt, NextTry time.Time
	// Behind is the ID of the failed record with the same key that blocks this record in an ordered
	// group. It is zero if the record is not blocked.
	Behind evtlog.ID
}

// pendingPerPage is how many pending records one command reads.
const pendingPerPage = 200

// Pending lists the records that the group's consumers, in any process, have read but not finished.
// Retried dead letters that have had an attempt come first, followed by the other records, oldest
// first. The list is not a consistent snapshot, because the consumers keep working. Pending works
// on a read-only stream. With [Commit] durability, it omits the records that are not archived yet.
func (g *Group) Pending(ctx context.Context) iter.Seq2[PendingRecord, error] {
	return func(yield func(PendingRecord, error) bool) {
		failed := failedKeys{}
		for page, err := range g.pendingPages(ctx) {
			if err != nil {
				yield(PendingRecord{}, err)
				return
			}
			for _, p := range page {
				p.Behind = failed.add(p)
				if !yield(p, nil) {
					return
				}
			}
		}
	}
}

// failedKeys maps each key to the ID of its first failed record.
type failedKeys map[string]evtlog.ID

// add processes the next pending record, and returns the ID of the record that blocks it, or zero.
func (f failedKeys) add(p PendingRecord) (behind evtlog.ID) {
	if p.Fields == nil || !p.Retried && p.Member != redislog.OrderedMember {
		return evtlog.ID{}
	}
	first, blocked := f[p.Key()]
	if !blocked && !p.FailedAt.IsZero() {
		f[strings.Clone(p.Key())] = p.ID // the key shares the memory of the whole record
	}
	if p.Retried || !p.FailedAt.IsZero() {
		return evtlog.ID{}
	}
	return first
}

// pendingPages yields the pending records in pages, including their last errors.
func (g *Group) pendingPages(ctx context.Context) iter.Seq2[[]PendingRecord, error] {
	return func(yield func([]PendingRecord, error) bool) {
		info, err := g.info(ctx)
		if err != nil {
			yield(nil, err)
			return
		}
		before, err := g.stream.recovery.AwaitGroups(ctx)
		if err != nil {
			yield(nil, err)
			return
		}
		for retried, err := range g.stream.redis.Group(g.name).AttemptedRedrives(ctx) {
			if err != nil {
				yield(nil, err)
				return
			}
			if !yield(g.withFailures(ctx, pendingOfRedrives(retried))) {
				return
			}
		}
		for peeked, err := range g.stream.redis.Groups().AllPending(ctx, info, pendingPerPage) {
			if err != nil {
				yield(nil, err)
				return
			}
			if !yield(g.visiblePending(ctx, pendingOfPeeked(peeked), before)) {
				return
			}
		}
		yield(nil, g.stream.recovery.CheckGroupsSince(ctx, before))
	}
}

// visiblePending returns the records of a page that users may see, including their last errors.
func (g *Group) visiblePending(ctx context.Context, page []PendingRecord, before redislog.State) ([]PendingRecord, error) {
	state, err := g.stream.redis.Epoch().State(ctx)
	if err != nil {
		return nil, err
	}
	if err := g.stream.recovery.CheckGroupsSince(ctx, before); err != nil {
		return nil, err
	}
	return g.withFailures(ctx, slices.DeleteFunc(page, func(p PendingRecord) bool { return !confirmation.IsVisible(p.ID, state) }))
}

func pendingOfRedrives(items []redislog.Redrive) (page []PendingRecord) {
	for _, r := range items {
		page = append(page, PendingRecord{Record: r.Record, Retried: true, Attempts: r.Attempts})
	}
	return page
}

func pendingOfPeeked(peeked []redislog.PeekedEntry) (page []PendingRecord) {
	for _, e := range peeked {
		p := PendingRecord{Record: e.Record, Member: e.Member, Attempts: e.Attempts}
		p.Fields = wire.HideReserved(p.Fields)
		if e.Missing {
			p.Fields = nil
		}
		page = append(page, p)
	}
	return page
}

// withFailures adds the stored errors to a page.
func (g *Group) withFailures(ctx context.Context, page []PendingRecord) ([]PendingRecord, error) {
	ids := make([]evtlog.ID, len(page))
	for i, p := range page {
		ids[i] = p.ID
	}
	failures, err := g.stream.redis.Group(g.name).Failures(ctx, ids)
	if err != nil {
		return nil, err
	}
	for i, f := range failures {
		page[i].LastError, page[i].FailedAt, page[i].NextTry = f.Text, f.At, f.NextTry
	}
	return page, nil
}

// info describes the group. If Redis lacks the group, it first restores the group from the archive.
func (g *Group) info(ctx context.Context) (info redislog.GroupInfo, err error) {
	err = g.use(ctx, func(group *redislog.Group) (err error) {
		info, err = group.Info(ctx)
		return err
	})
	return info, g.explainMissing(err)
}

// checkNotForeign rejects a group that only other Redis clients use, because they do not support
// retry requests or dead letters.
func (g *Group) checkNotForeign(ctx context.Context) error {
	info, err := g.info(ctx)
	if err == nil && !info.HasCatchUp {
		return configError("group", g.name, "only other Redis clients use this group; acknowledge or claim its records with XACK or XCLAIM")
	}
	return err
}

// RetryNow skips the backoff of a pending record, so that its consumer starts the next attempt
// within about two seconds. If an attempt is already running and fails, the next one follows
// immediately. The attempt counts towards [ConsumerConfig.MaxDeliveries]. If the group is paused or
// has no running consumer, the attempt starts when the group resumes. In an ordered group, the
// record still waits for earlier records of its key.
//
// RetryNow does not wait for the attempt; use [Group.Pending] to see the result. It returns
// [evtlog.ErrNotPending] if the group has finished the record or has not read it. It works on a
// read-only stream.
func (g *Group) RetryNow(ctx context.Context, record evtlog.ID) error {
	if err := g.checkNotForeign(ctx); err != nil {
		return err
	}
	var pending bool
	err := g.use(ctx, func(group *redislog.Group) (err error) {
		pending, err = group.RequestRetry(ctx, record)
		return err
	})
	if err != nil {
		return err
	}
	if !pending {
		return g.notPending(record)
	}
	return nil
}

func (g *Group) notPending(record evtlog.ID) error {
	return fmt.Errorf("%w: %s in group %s; list the pending records again", evtlog.ErrNotPending, record, g.path())
}

// DeadLetterNow moves a pending record to the dead-letter stream without another attempt, and
// returns the dead letter, whose Reason includes the record's last error. Use [Group.Retry] to
// redeliver the record later. DeadLetterNow needs no running consumer and works on a read-only
// stream.
//
// The consumer that owns the record notices within about two seconds, and cancels a running handler
// with [evtlog.ErrNotOwner]. Until then, the record may still be handled or dead-lettered a second
// time. In an ordered group, the key continues when that handler has returned.
//
// DeadLetterNow returns [evtlog.ErrNotPending] if the group has finished the record or has not read
// it. After any other error, call it again if the record is still pending. With [Commit]
// durability, it returns after the dead letter is archived.
func (g *Group) DeadLetterNow(ctx context.Context, record evtlog.ID) (DeadLetter, error) {
	if err := g.checkNotForeign(ctx); err != nil {
		return DeadLetter{}, err
	}
	dead := g.stream.dead()
	if err := dead.startWriter(ctx); err != nil {
		return DeadLetter{}, err
	}
	p, before, err := g.findVisible(ctx, record)
	if err != nil {
		return DeadLetter{}, err
	}
	// The letter is stored before the record is acknowledged, so that a crash loses neither.
	stored := evtlog.Record{Fields: p.deadLetter(g.name, time.Now()).Fields()}
	err = g.stream.redis.Group(g.name).WriteDeadLetter(ctx, p.Record, func(ctx context.Context) (err error) {
		stored.ID, err = dead.append(ctx, stored.Fields...)
		return err
	})
	if err != nil {
		return DeadLetter{}, g.deadLetterError(record, err)
	}
	letter, _ := parseDeadLetter(stored)
	g.stream.rt.cfg.Observer.Emit(notice.DeadLettered{
		Stream: g.stream.name, Group: g.name, ID: record, Entry: record.Entry(), Attempts: letter.Attempts, Reason: letter.Reason,
	})
	if err := g.ackDeadLettered(ctx, letter, before); err != nil {
		return DeadLetter{}, g.deadLetterError(record, err)
	}
	return letter, nil
}

// ackDeadLettered acknowledges the record of a new dead letter. It fails if Redis may have lost the dead
// letter since the state before. With [Commit] durability, it waits until the dead letter is archived.
func (g *Group) ackDeadLettered(ctx context.Context, l DeadLetter, before redislog.State) error {
	s := g.stream
	err := g.change(ctx, func() error {
		if err := s.recovery.CheckGroupsSince(ctx, before); err != nil {
			return err
		}
		return s.redis.Group(g.name).ReleasePending(ctx, l.Origin, l.ID)
	})
	if err != nil {
		return err
	}
	if s.cfg.Durability != Commit {
		return nil
	}
	if err := s.Dead().waiters.Await(ctx, l.ID)[0]; err != nil {
		return fmt.Errorf("Redis accepted the dead letter, but the archive has not confirmed it: %w", err)
	}
	return nil
}

func (g *Group) deadLetterError(record evtlog.ID, err error) error {
	return fmt.Errorf("cannot dead-letter record %s of group %s: %w", record, g.path(), err)
}

// deadLetter builds the dead letter for DeadLetterNow.
func (p PendingRecord) deadLetter(group string, now time.Time) redislog.DeadLetter {
	reason := "dead-lettered on request"
	if p.LastError != "" {
		reason += ", last error: " + p.LastError
	}
	return redislog.DeadLetter{Record: p.Record, Group: group, Reason: reason, Attempts: p.Attempts, First: p.FailedAt, Last: now}
}

// findVisible is like findPending, and waits until users may see the record, because Retry would deliver
// it from its dead letter. It also returns the stream's state from before the search.
func (g *Group) findVisible(ctx context.Context, id evtlog.ID) (p PendingRecord, before redislog.State, err error) {
	before, err = g.stream.recovery.AwaitGroups(ctx)
	if err != nil {
		return p, before, err
	}
	p, err = g.findPending(ctx, id)
	if err != nil {
		return p, before, err
	}
	if err := g.stream.waiters.AwaitVisible(ctx, id); err != nil {
		return p, before, g.deadLetterError(id, err)
	}
	return p, before, g.stream.recovery.CheckGroupsSince(ctx, before)
}

// findPending returns the pending record with the given ID, including its fields.
func (g *Group) findPending(ctx context.Context, id evtlog.ID) (PendingRecord, error) {
	log := g.stream.redis
	peeked, err := log.Group(g.name).PeekPending(ctx, redislog.Span{After: id.Prev(), To: id}, 1)
	if err != nil {
		return PendingRecord{}, err
	}
	retried, err := log.Group(g.name).RedrivesOf(ctx, id)
	if err != nil {
		return PendingRecord{}, err
	}
	found, err := g.withFailures(ctx, append(pendingOfPeeked(peeked), pendingOfRedrives(retried)...))
	if err != nil {
		return PendingRecord{}, err
	}
	if len(found) == 0 {
		return PendingRecord{}, g.notPending(id)
	}
	p := found[0]
	if len(peeked) > 0 && peeked[0].Missing {
		p.Record, err = g.trimmedRecord(ctx, id)
	}
	return p, err
}

// trimmedRecord reads a pending record that another program has trimmed from Redis.
func (g *Group) trimmedRecord(ctx context.Context, id evtlog.ID) (evtlog.Record, error) {
	for r, err := range g.stream.Read(ctx, evtlog.Window{After: id.Prev(), To: id}) {
		return r, err
	}
	return evtlog.Record{}, g.deadLetterError(id, errors.New("another Redis client removed the record, and it is not in this runtime's archive; run a consumer, which reports the loss and acknowledges the record"))
}
