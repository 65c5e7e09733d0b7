package redislog

import (
	"cmp"
	"context"
	"crypto/rand"
	"slices"
	"strings"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
)

// A group keeps its own copies of records that have left the live stream: unread and pending entries
// in its catch-up stream, and retried dead letters in its redrive queue. This file finds and removes
// those copies for erasure and expiry, without any help from the group's consumers.

// GroupCopies finds and removes the copies of records that the groups of one stream keep.
// It is safe for concurrent use.
type GroupCopies struct{ log *Log }

// GroupCopies returns a handle for the groups' copies of the stream's records.
func (l *Log) GroupCopies() *GroupCopies { return &GroupCopies{l} }

// Match identifies an entry that a search has found.
type Match struct {
	// Entry is the Redis entry ID. ID is zero if no record ID can represent it.
	Entry string
	ID    evtid.ID
	// Archivable is false if the entry's ID or size keeps it out of every archive.
	Archivable bool
}

// Find returns the matching entries of the live stream, oldest first. Unlike a read, it includes the
// entries whose IDs evtlog cannot represent.
func (l *Log) Find(ctx context.Context, matches func(evtlog.Record) bool) ([]Match, error) {
	return l.find(ctx, rangeQuery{from: "+"}, matches)
}

// find searches the stream q.key backwards from q.from, so that concurrent appends cannot prolong the search.
func (l *Log) find(ctx context.Context, q rangeQuery, matches func(evtlog.Record) bool) (found []Match, err error) {
	q.command, q.to, q.n = "XREVRANGE", "-", maxCount
	for more := true; more; {
		page, err := l.readRange(ctx, q)
		if err != nil {
			return nil, err
		}
		for _, r := range page.records {
			if matches(r) {
				found = append(found, Match{Entry: r.ID.Entry(), ID: r.ID, Archivable: evtlog.CheckSize(r.Fields) == nil})
			}
		}
		for _, e := range page.foreign {
			if matches(e.Record) {
				found = append(found, Match{Entry: e.Raw})
			}
		}
		q.from, more = "("+page.last, wire.PageFull(page.records, q.n)
	}
	slices.SortFunc(found, compareMatches)
	return found, nil
}

func compareMatches(a, b Match) int {
	aMillis, aSeq, _ := cutPosition(a.Entry)
	bMillis, bSeq, _ := cutPosition(b.Entry)
	return cmp.Or(cmp.Compare(aMillis, bMillis), cmp.Compare(aSeq, bSeq))
}

// Copies are copies of records that belong to one group. Pass them to [GroupCopies.Remove].
type Copies struct {
	Group string
	// Records are sorted, oldest first.
	Records []Match
	// items are the corresponding items of the redrive queue, or nil for entries of the catch-up stream.
	items []string
}

// Span returns the smallest span that contains the records.
func (c Copies) Span() Span {
	first, last := c.Records[0], c.Records[len(c.Records)-1]
	return Span{After: roundedDown(first.ID, first.Entry).Prev(), To: roundedDown(last.ID, last.Entry)}
}

// Matching returns all copies of the matching records that groups have not finished, and
// deletes the finished ones. Call [GroupCopies.RejectRunningFills] first, so that no new copy can appear.
func (gc *GroupCopies) Matching(ctx context.Context, matches func(evtlog.Record) bool) ([]Copies, error) {
	addr, err := gc.log.client.locate(ctx, gc.log.stream.Key())
	if err != nil {
		return nil, err
	}
	// The list of groups would miss a catch-up stream that XGROUP DESTROY has left behind.
	keys, err := gc.log.client.scan(ctx, addr, escapeGlob(gc.log.stream.CatchUpStream(""))+"*", "TYPE", "stream")
	if err != nil {
		return nil, err
	}
	var groups []string
	for _, key := range keys {
		groups = append(groups, strings.TrimPrefix(key, gc.log.stream.CatchUpStream("")))
	}
	inStreams, err := gc.inCatchUp(ctx, groups, "+", matches)
	if err != nil {
		return nil, err
	}
	retried, err := gc.inRedrives(ctx, func(r Redrive) bool { return matches(r.Record) })
	return append(inStreams, retried...), err
}

// Expired returns the groups' copies of records with IDs up to records, and the retried dead
// letters with IDs up to deadLetters. There are two limits because a dead letter expires by its own
// age, not by the age of its record.
func (gc *GroupCopies) Expired(ctx context.Context, records, deadLetters evtid.ID) ([]Copies, error) {
	infos, err := gc.log.Groups().List(ctx)
	if err != nil {
		return nil, err
	}
	var groups []string
	for _, g := range infos {
		if g.HasCatchUp {
			groups = append(groups, g.Name)
		}
	}
	inStreams, err := gc.inCatchUp(ctx, groups, positionOf(records), func(evtlog.Record) bool { return true })
	if err != nil {
		return nil, err
	}
	retried, err := gc.inRedrives(ctx, func(r Redrive) bool {
		letter, err := evtid.Parse(strings.TrimPrefix(r.Item, r.Record.ID.String()))
		return err == nil && !deadLetters.Less(letter)
	})
	return append(inStreams, retried...), err
}

// inCatchUp searches the catch-up streams of groups up to an entry ID.
func (gc *GroupCopies) inCatchUp(ctx context.Context, groups []string, through string, matches func(evtlog.Record) bool) (copies []Copies, err error) {
	for _, group := range groups {
		if err := gc.log.exec(ctx, "prune "+group, eval(pruneScript, memberKeys(gc.log.stream, group), group), nil); err != nil {
			return nil, err
		}
		found, err := gc.log.find(ctx, rangeQuery{key: gc.log.stream.CatchUpStream(group), from: through}, matches)
		if err != nil {
			return nil, err
		}
		if len(found) > 0 {
			copies = append(copies, Copies{Group: group, Records: found})
		}
	}
	return copies, nil
}

// inRedrives searches the redrive queues of all groups.
func (gc *GroupCopies) inRedrives(ctx context.Context, matches func(Redrive) bool) (copies []Copies, err error) {
	groups, err := gc.log.Groups().RedriveCounts(ctx)
	if err != nil {
		return nil, err
	}
	for group := range groups {
		items, err := gc.log.Group(group).redriveItems(ctx, -1)
		if err != nil {
			return nil, err
		}
		found := Copies{Group: group}
		for part := range slices.Chunk(items, redrivesPerPage) {
			page, err := gc.log.Group(group).loadRedrives(ctx, part)
			if err != nil {
				return nil, err
			}
			for _, r := range page {
				if matches(r) {
					found.Records = append(found.Records, Match{Entry: r.Record.ID.Entry(), ID: r.Record.ID, Archivable: true})
					found.items = append(found.items, r.Item)
				}
			}
		}
		if len(found.Records) > 0 {
			copies = append(copies, found)
		}
	}
	return copies, nil
}

// Remove deletes copies and their failure notes, and signals the group's consumers to discard
// what they have fetched of them. The records must have left the archive. It is safe to retry.
func (gc *GroupCopies) Remove(ctx context.Context, c Copies) error {
	for _, item := range c.items {
		if err := gc.log.Group(c.Group).RemoveRedrive(ctx, item); err != nil {
			return err
		}
	}
	// Deleting a single unread entry could leave the group waiting for that entry forever.
	if _, err := gc.log.Group(c.Group).dropUnread(ctx, c.Span().To); err != nil {
		return err
	}
	for part := range slices.Chunk(c.Records, notesPerCall) {
		cmd := gc.log.Group(c.Group).failuresCommand("remove", rand.Text())
		for _, r := range part {
			cmd = append(cmd, r.ID.String(), r.Entry)
		}
		if err := gc.log.exec(ctx, "remove copies of "+c.Group, cmd, nil); err != nil {
			return err
		}
	}
	return nil
}

// DropUnread removes all unread records from each catch-up stream that has one at or below
// through, and returns those groups. Call it after the archive has dropped the records: the streams are
// then refilled from the archive, which reports the gap.
func (gc *GroupCopies) DropUnread(ctx context.Context, through evtid.ID) (dropped []LaggingGroup, err error) {
	groups, err := gc.log.CatchUp().LaggingGroups(ctx)
	if err != nil {
		return nil, err
	}
	groups = slices.DeleteFunc(groups, func(g LaggingGroup) bool { return !g.Read.Less(through) })
	if len(groups) == 0 {
		return nil, nil
	}
	if err := gc.RejectRunningFills(ctx); err != nil {
		return nil, err
	}
	for _, g := range groups {
		changed, err := gc.log.Group(g.Group).dropUnread(ctx, through)
		if err != nil {
			return dropped, err
		}
		if changed {
			dropped = append(dropped, g)
		}
	}
	return dropped, nil
}

func (g *Group) dropUnread(ctx context.Context, through evtid.ID) (changed bool, err error) {
	cmd := eval(dropUnreadScript, append(memberKeys(g.log.stream, g.name), g.log.stream.CatchUpStream("")), g.name, positionOf(through))
	return query(ctx, g.log, "drop the unread copies of "+g.name, cmd, redis.Bool)
}

// RejectRunningFills makes [CatchUp.Fill] and [Positions.Restore] reject the records that were read from
// the archive until now. Call it after records have left the archive. It works at Redis's memory limit.
func (gc *GroupCopies) RejectRunningFills(ctx context.Context) error {
	return gc.log.exec(ctx, "count an erasure of", eval(countErasureScript, []string{gc.log.stream.Key(), ErasuresKey(gc.log.stream)}), nil)
}

// A consumer writes a dead letter from its memory, so it could bring back a record that was erased
// while the handler ran. To prevent that, the writer checks that the record is still unfinished, and
// takes a lease in the same script. An erasure removes the group's copy, waits for the end of that
// lease, and only then erases the dead-letter stream.

// deadLetterTimeout limits the append of a dead letter, and is the length of its lease.
const deadLetterTimeout = 5 * time.Second

func deadLetterLease(group string, id evtid.ID) string { return "dead:" + group + ":" + id.String() }

// WriteDeadLetter calls write, which must append the dead letter of a record before its context ends.
// If the record has a key, and the group no longer has the record, it returns [evtlog.ErrNotPending] instead.
func (g *Group) WriteDeadLetter(ctx context.Context, r evtlog.Record, write func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, deadLetterTimeout)
	defer cancel()
	if !wire.IsErasable(r) {
		return write(ctx)
	}
	lease := LeaseKey(g.log.stream, deadLetterLease(g.name, r.ID))
	cmd := g.failuresCommand("lease", r.ID.String(), r.ID.Entry(), lease, millis(deadLetterTimeout))
	unfinished, err := query(ctx, g.log, "begin a dead letter of "+g.name, cmd, redis.Bool)
	if err != nil {
		return err
	}
	if !unfinished {
		return evtlog.ErrNotPending
	}
	if err := write(ctx); err != nil {
		return err // the append may still arrive, so the lease stays
	}
	_ = g.log.exec(ctx, "end a dead letter of "+g.name, command{"DEL", lease}, nil) // otherwise the lease expires
	return nil
}

// WritesDeadLetter reports whether [Group.WriteDeadLetter] is in progress for one of the records, in any process.
func (gc *GroupCopies) WritesDeadLetter(ctx context.Context, c Copies) (bool, error) {
	cmd := command{"EXISTS"}
	for _, r := range c.Records {
		cmd = append(cmd, LeaseKey(gc.log.stream, deadLetterLease(c.Group, r.ID)))
	}
	return query(ctx, gc.log, "check the dead letters of "+c.Group, cmd, redis.Bool)
}

// Erasures returns the stream's erasure counter as an opaque string. Pass it to
// [Positions.Restore] or [Snapshots.Set], which refuse to write if an erasure has happened in
// the meantime.
func (l *Log) Erasures(ctx context.Context) (count string, err error) {
	err = l.exec(ctx, "count of erasures", command{"GET", ErasuresKey(l.stream)}, func(reply any) error {
		count, _ = redis.String(reply, nil)
		return nil
	})
	return count, err
}
