package redislog

import (
	"context"
	"iter"
	"slices"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redisconn"
	"github.com/evtlog/evtlog/keyspace"
)

// maxAttempts limits the delivery count of an entry, as scripts/lib/deliveries.lua does. XNACK FATAL sets
// the count to 2^63-1, and one more delivery makes it negative.
const maxAttempts = 100_000_000

// OrderedMember is the name that the active consumer of an ordered group uses.
const OrderedMember = "member-ordered"

// PendingEntry is one entry that was delivered and not acknowledged.
type PendingEntry struct {
	ID evtid.ID
	// Raw is set instead of ID for a foreign entry.
	Raw string
	// InCatchUp is true if the entry is in the group's catch-up stream.
	InCatchUp bool
	// Consumer is the member that owns the entry.
	Consumer string
	// Idle is the time since it was delivered, claimed or renewed.
	Idle time.Duration
	// Attempts counts the deliveries.
	Attempts int
}

// Pending lists up to n pending entries with id > after, in the order of their
// IDs. consumer "" means all members. Entries that were delivered less than minIdle ago
// are omitted. If the group does not exist, the error is [evtlog.ErrNoGroup].
func (g *Group) Pending(ctx context.Context, after evtid.ID, n int, consumer string, minIdle time.Duration) (entries []PendingEntry, err error) {
	cmd, err := g.pendingCommand(after, n, consumer, minIdle)
	if err != nil {
		return nil, err
	}
	err = g.log.with(ctx, "XPENDING "+g.name, func(s *session) (err error) {
		entries, err = g.pending(s, cmd)
		return err
	})
	return entries[:min(n, len(entries))], err
}

// pending lists the pending entries of both streams. Those of the catch-up stream are older.
func (g *Group) pending(s *session, cmd command) (entries []PendingEntry, err error) {
	catchUp := append(command{cmd[0], g.log.stream.CatchUpStream(g.name)}, cmd[2:]...)
	replies, err := s.pipeline(catchUp, cmd)
	if err != nil {
		return nil, err
	}
	if err := firstError(replies[1]); err != nil {
		return nil, err
	}
	for i, reply := range replies { // the first reply is an error if there is no catch-up stream
		part, err := pendingOf(reply, i == 0)
		if err != nil {
			return nil, err
		}
		entries = append(entries, part...)
	}
	return entries, nil
}

func (g *Group) pendingCommand(after evtid.ID, n int, consumer string, minIdle time.Duration) (command, error) {
	if n <= 0 {
		return nil, badArgument("Pending", "n", "must be positive")
	}
	cmd := command{"XPENDING", g.log.stream.Key(), g.name}
	if minIdle > 0 {
		cmd = append(cmd, "IDLE", millis(minIdle))
	}
	from := "-"
	if !after.IsZero() {
		from = after.Next().Entry()
	}
	cmd = append(cmd, from, "+", n)
	if consumer == "" {
		return cmd, nil
	}
	return append(cmd, consumer), keyspace.CheckMember(consumer)
}

func pendingOf(reply any, catchUp bool) ([]PendingEntry, error) {
	list, _ := reply.([]any)
	entries := make([]PendingEntry, 0, len(list))
	for _, item := range list {
		e, position := PendingEntry{InCatchUp: catchUp}, ""
		var attempts int64
		err := scan(item, &position, &e.Consumer, &e.Idle, &attempts)
		if err == nil {
			e.ID, e.Raw, err = entryID(position)
		}
		if err != nil {
			return nil, err
		}
		e.Idle *= time.Millisecond
		e.Attempts = int(min(uint64(attempts), maxAttempts))
		entries = append(entries, e)
	}
	return entries, nil
}

// millis is a duration in whole milliseconds, at least one: 0 means "forever"
// to BLOCK and "any" to IDLE.
func millis(d time.Duration) int64 { return max(d.Milliseconds(), 1) }

// PeekedEntry is a pending entry with its body.
type PeekedEntry struct {
	Entry
	// Member owns the entry, which was delivered Attempts times.
	Member   string
	Attempts int
}

// PeekPending reads up to n pending entries within span, in ID order, without counting a delivery.
// A short page does not mark the end, but an empty page does.
func (g *Group) PeekPending(ctx context.Context, span Span, n int) ([]PeekedEntry, error) {
	return g.peek(ctx, memberKeys(g.log.stream, g.name), span, n)
}

// AllPending yields all pending entries of a group in pages of up to n, except for foreign entries.
// It also works for a group without a catch-up stream.
func (gs *Groups) AllPending(ctx context.Context, g GroupInfo, n int) iter.Seq2[[]PeekedEntry, error] {
	keys := memberKeys(gs.log.stream, g.Name)
	if !g.HasCatchUp {
		keys = keys[:1]
	}
	return func(yield func([]PeekedEntry, error) bool) {
		for span := (Span{To: evtid.Max}); !span.Empty(); {
			page, err := gs.log.Group(g.Name).peek(ctx, keys, span, n)
			if err != nil {
				yield(nil, err)
				return
			}
			if len(page) == 0 {
				return
			}
			last := page[len(page)-1]
			span.After = evtid.Later(span.After.Next(), roundedDown(last.ID, last.Raw))
			if !yield(slices.DeleteFunc(page, func(e PeekedEntry) bool { return e.Raw != "" }), nil) {
				return
			}
		}
	}
}

// roundedDown returns the largest id at or below an entry, given the results of entryID.
func roundedDown(id evtid.ID, raw string) evtid.ID {
	if raw == "" {
		return id
	}
	id, _ = idAtOrBelow(raw) // Redis only returns well-formed IDs
	return id
}

func (g *Group) peek(ctx context.Context, keys []string, span Span, n int) (page []PeekedEntry, err error) {
	if span.Empty() {
		return nil, nil
	}
	from := "-"
	if !span.After.IsZero() {
		from = span.After.Next().Entry()
	}
	err = g.log.with(ctx, "peek pending "+g.name, func(s *session) error {
		s.send(eval(peekScript, keys, g.name, from, span.To.Entry(), n))
		if err := s.Flush(); err != nil {
			return err
		}
		return s.Scan(func(in *redisconn.Scanner) { page = scanPeeked(in) })
	})
	return page, err
}

// scanPeeked scans the reply of peek.lua.
func scanPeeked(in *redisconn.Scanner) (page []PeekedEntry) {
	for n := in.Length('*'); n > 0 && in.Err() == nil; n-- {
		if in.Length('*') != 4 {
			in.Fail("a pending entry does not have four parts")
		}
		e := PeekedEntry{Member: string(takeText(in, in.Length('$')))}
		e.Attempts = in.Length(':')
		catchUp := in.Length(':') == 1
		e.Entry = scanEntry(in)
		if catchUp {
			e.Source = evtlog.Archived
		}
		page = append(page, e)
	}
	return page
}

// CountDelivery counts a delivery of a pending entry, and reports whether the member still has it.
func (g *Group) CountDelivery(ctx context.Context, member string, id evtid.ID) (owned bool, err error) {
	ids, err := g.touch(ctx, "count delivery", member, []evtid.ID{id}, 0, -1)
	return len(ids) > 0, err
}

// ClaimCursor is the position of a scan for idle pending entries. The zero value starts at the
// oldest entry, and the scan wraps around at the end.
type ClaimCursor struct {
	live, catchUp string
}

// ClaimIdle transfers entries that have been idle for minIdle to member, up to count from each of
// the group's two streams, without counting a delivery. deleted lists pending entries whose bodies
// another client has removed before they were archived. Redis drops them from the pending list, so the
// caller must report them now.
func (g *Group) ClaimIdle(ctx context.Context, member string, minIdle time.Duration, cursor *ClaimCursor, count int) (claimed, deleted []PendingEntry, err error) {
	claim := func(key, from string) command {
		if from == "" || from == "0-0" {
			from = "0"
		}
		return command{"XAUTOCLAIM", key, g.name, member, millis(minIdle), from, "COUNT", count, "JUSTID"}
	}
	err = g.log.with(ctx, "claim "+g.name+"/"+member, func(s *session) error {
		cmds := []command{claim(g.log.stream.CatchUpStream(g.name), cursor.catchUp), claim(g.log.stream.Key(), cursor.live)}
		if g.log.watchesRemovals() {
			cmds = slices.Insert(cmds, 0, g.log.protectCommand(g.name))
		}
		replies, err := s.pipelineAll(cmds...)
		if err != nil {
			return err
		}
		replies = replies[len(replies)-2:]
		for i, at := range []*string{&cursor.catchUp, &cursor.live} {
			taken, gone, err := claimedOf(replies[i], at, i == 0)
			if err != nil {
				return err
			}
			claimed, deleted = append(claimed, taken...), append(deleted, gone...)
		}
		return nil
	})
	return claimed, deleted, err
}

// claimedOf reads "[cursor, IDs, deleted IDs]".
func claimedOf(reply any, cursor *string, catchUp bool) (claimed, deleted []PendingEntry, err error) {
	var taken, gone any
	if err := scan(reply, cursor, &taken, &gone); err != nil {
		return nil, nil, err
	}
	claimed, err = entriesOf(taken, catchUp)
	if err != nil {
		return claimed, nil, err
	}
	deleted, err = entriesOf(gone, catchUp)
	return claimed, deleted, err
}

// entriesOf reads a list of entry IDs.
func entriesOf(reply any, catchUp bool) (entries []PendingEntry, err error) {
	ids, err := stringsOf(reply)
	for _, text := range ids {
		id, raw, err := entryID(text)
		if err != nil {
			return nil, err
		}
		entries = append(entries, PendingEntry{ID: id, Raw: raw, InCatchUp: catchUp})
	}
	return entries, err
}

// Renew resets the idle time of entries that a member is working on, so that no other member claims
// them. It returns the entries that the member still owns.
func (g *Group) Renew(ctx context.Context, member string, ids []evtid.ID) (owned []evtid.ID, err error) {
	return g.touch(ctx, "renew", member, ids, 0, 0)
}

// Release returns entries that were fetched but never passed to a handler. It decrements their
// delivery count and sets their idle time to idle, so that another member can claim them
// immediately if idle is at least its MinIdle.
func (g *Group) Release(ctx context.Context, member string, ids []evtid.ID, idle time.Duration) error {
	_, err := g.touch(ctx, "release", member, ids, idle, 1)
	return err
}

// touch sets the idle time of the entries that member still owns, and returns their IDs. It
// subtracts uncounted from each delivery count, so -1 counts one more delivery.
func (g *Group) touch(ctx context.Context, op, member string, ids []evtid.ID, idle time.Duration, uncounted int) (owned []evtid.ID, err error) {
	if len(ids) == 0 {
		return nil, nil
	}
	cmd := eval(touchScript, memberKeys(g.log.stream, g.name), g.name, member, idle.Milliseconds(), uncounted)
	for _, id := range ids {
		cmd = append(cmd, id.Entry())
	}
	err = g.log.exec(ctx, op+" "+g.name+"/"+member, cmd, func(reply any) error {
		entries, err := entriesOf(reply, false)
		for _, e := range entries {
			owned = append(owned, e.ID)
		}
		return err
	})
	return owned, err
}
