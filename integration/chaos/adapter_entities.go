package main

import (
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/entity"
)

// This file has the calls of evtlog for entities.

// postings names the one event of ledgerStream.
var postings = evtlog.Types[posting]{"posted": {}}

// startAccounts starts the entities. The limits are low, so that entities are constantly evicted
// and rebuilt.
func (s *system) startAccounts(ctx context.Context, observe func(entry)) (err error) {
	s.accounts, err = entity.Start(ctx, s.stream(ledgerStream), entity.Config[account, posting]{
		Apply: applyAndReportSnapshots(observe), Types: postings, Version: "1", Idle: 2 * time.Second, MaxActive: 2 * tellers,
	})
	return err
}

// applyAndReportSnapshots returns the Apply function of the accounts. If an account contains a posting that this
// process has never applied, the state came from the snapshot of another process.
func applyAndReportSnapshots(observe func(entry)) func(*account, posting) {
	var applied sync.Map
	return func(a *account, p posting) {
		_, known := applied.LoadOrStore(a.Last, true)
		if !known && a.Last != "" {
			observe(entry{What: fromSnapshot, Stream: ledgerStream, Body: a.Last})
		}
		a.apply(p)
		applied.Store(p.Body, true)
	}
}

// command sends the command that an entry describes, and returns the entry with its reply.
func (s *system) command(ctx context.Context, e entry) entry {
	var seen atomic.Pointer[account] // decide may run after the call has returned
	decide := func(a account) ([]posting, error) {
		seen.Store(&a)
		p, err := e.decide(a)
		return []posting{p}, err
	}
	reply := e
	var err error
	if e.IdempotencyKey == "" {
		_, err = s.accounts.Do(ctx, e.Key, decide)
	} else {
		var result entity.Result[account, posting]
		result, err = s.accounts.DoOnce(ctx, e.Key, e.IdempotencyKey, decide)
		reply.Duplicate = result.Duplicate
		reply.Erased = errors.Is(err, evtlog.ErrErased)
		if result.Duplicate && len(result.Events) == 1 {
			reply.Original = result.Events[0].Body
		}
	}
	reply.Reply, _ = replyOf(err, id{})
	if errors.Is(err, errDeclined) {
		reply.Reply, reply.Seen = declined, *seen.Load()
	}
	reply.Gap, reply.Text = isGap(err), text(err)
	return reply
}

// inspect reads the state of the account of an entry, and returns the entry with its reply.
func (s *system) inspect(ctx context.Context, e entry) entry {
	var err error
	e.Seen, _, err = s.accounts.State(ctx, e.Key)
	e.Gap = isGap(err)
	return outcome(e, err)
}

// isGap reports whether an entity has failed because records of its key are gone.
func isGap(err error) bool {
	return errors.Is(err, evtlog.ErrGap) || errors.Is(err, evtlog.ErrNotArchived)
}

// reportsLostEvents reports whether the entities are degraded because a key's history is incomplete. That
// outlasts the fault, and comes with a failed call, for which the checker decides whether the loss was allowed.
func reportsLostEvents(c runtime.Component) bool {
	isIncomplete := errors.Is(c.Err, evtlog.ErrGap) || errors.Is(c.Err, evtlog.ErrConflict)
	return c.State == notice.Degraded && strings.HasSuffix(c.Path, "/entities") && isIncomplete
}

// postingRecord is toRecord for a record of ledgerStream.
func postingRecord(r evtlog.Record) record {
	p, err := postings.Unmarshal(r)
	return record{ID: r.ID, Body: p.Body, Key: r.Key(), Posting: p, Altered: text(err)}
}
