package redislog

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
)

// This file reads the positions of consumer groups from Redis, and writes them back after Redis has
// lost data. Package internal/actors/positions stores them in the archive in between.
//
// A group normally reads the live stream. If records are trimmed before it has finished them, it reads
// copies from its own catch-up stream and is called lagging (see catchup.go). A Position combines the
// group's progress in both streams with the dead letters that it has been asked to retry.

// Positions reads and restores the positions of all groups of one stream, and stores their version.
// It is safe for concurrent use.
type Positions struct{ log *Log }

// Positions returns a handle for the positions of the stream's groups.
func (l *Log) Positions() *Positions { return &Positions{l} }

// Position describes a group's progress: it has finished all records up to Read, except for those
// in Unfinished.
type Position struct {
	Read   evtid.ID `json:"read,omitzero"`
	Paused bool     `json:"paused,omitempty"`
	// DelayMS is the group's delay in milliseconds.
	DelayMS int64 `json:"delay_ms,omitempty"`
	// Unfinished is sorted by ID, and contains no ID above Read.
	Unfinished []Unfinished `json:"unfinished,omitempty"`
}

// Unfinished is a record that a group has read but not acknowledged. It is redelivered after a
// restore.
type Unfinished struct {
	ID evtid.ID `json:"id"`
	// Attempts counts its deliveries.
	Attempts int `json:"attempts,omitempty"`
	// Member owns the pending record. It is empty for a dead letter that waits in the redrive
	// queue.
	Member string `json:"member,omitempty"`
}

// Before returns a copy of p that is moved back, if necessary, so that id and all later records are
// unread.
func (p Position) Before(id evtid.ID) Position {
	p.Read = evtid.Earlier(p.Read, id.Prev())
	return p.normalized()
}

// With returns a copy of p with the given unfinished records added. It ignores duplicates and
// records after Read.
func (p Position) With(more ...Unfinished) Position {
	p.Unfinished = slices.Concat(p.Unfinished, more)
	return p.normalized()
}

// normalized returns a copy of p whose Unfinished is sorted, without duplicates and records after Read.
func (p Position) normalized() Position {
	all := append([]Unfinished(nil), p.Unfinished...)
	all = slices.DeleteFunc(all, func(u Unfinished) bool { return p.Read.Less(u.ID) })
	slices.SortStableFunc(all, func(a, b Unfinished) int { return a.ID.Compare(b.ID) })
	p.Unfinished = slices.CompactFunc(all, func(a, b Unfinished) bool { return a.ID == b.ID })
	return p
}

// GroupPositions is the result of [Positions.Read].
type GroupPositions struct {
	// Version identifies the newest snapshot of the positions. It is written to Redis before the
	// snapshot is archived, so a lower version in Redis means that Redis has lost writes.
	Version evtid.ID
	// Published is the archive's watermark as published in Redis. A group's Read exceeds it only
	// after a seek, or if the group was created at the end of the stream.
	Published evtid.ID
	// Groups omits the groups that only other programs use.
	Groups map[string]Position
	// Lost lists the stored groups that have disappeared from the live stream without
	// [Group.Delete]. Deleted lists the other stored groups that no longer exist.
	Lost, Deleted []string
	// Lagging is true if any group without a delay is lagging. Delayed groups are ignored, because
	// they may lag permanently.
	Lagging bool
	// Entities is true if the stream has the entity mark.
	Entities bool

	// goals contains each group's position at its first page. The listing ends once it has passed
	// that position, because it might never catch up with a group that keeps reading.
	goals map[string]evtid.ID
}

// rowsPerCall is the number of listed records after which read_positions.lua stops. Lua needs
// about 3 µs for each, and Redis serves no other client meanwhile.
const rowsPerCall = 300

// Read reads the positions of all groups. stored names the groups in the archive's snapshot.
// Like the other methods that take a State, it returns [evtlog.ErrRecovering] if that epoch has ended.
//
// Long lists of unfinished records are read in several pages. Each page reads the group's position
// atomically with the next part of its list, so a record is omitted only if it was finished at that
// moment, even if seeks or trims happen between pages.
func (ps *Positions) Read(ctx context.Context, in State, stored []string) (GroupPositions, error) {
	var p GroupPositions
	var incomplete []string
	for {
		page, err := ps.readPage(ctx, in, stored, incomplete, p.Groups)
		if err != nil {
			return GroupPositions{}, err
		}
		switch {
		case len(incomplete) == 0:
			p = page.GroupPositions
		case !slices.Equal(page.Lost, p.Lost) || !slices.Equal(page.Deleted, p.Deleted):
			// A group has disappeared or reappeared. Start again, so that a partial position cannot
			// replace the stored one.
			incomplete = nil
			continue
		}
		incomplete = p.add(page)
		if len(incomplete) == 0 {
			return p, nil
		}
	}
}

// positionsPage is the reply of one call of read_positions.lua. Its GroupPositions has no groups.
type positionsPage struct {
	GroupPositions
	parts      []positionPart
	notReached []string
}

// positionPart is the position of a group, without the unfinished records of earlier pages.
type positionPart struct {
	Position
	group   string
	lagging bool
	// fullRead is what Read would be if the page's lists had not been truncated.
	fullRead evtid.ID
}

// add merges a page into p, and returns the groups that need another page.
func (p *GroupPositions) add(page positionsPage) (incomplete []string) {
	p.Published = evtid.Later(p.Published, page.Published)
	for _, part := range page.parts {
		earlier, continued := p.Groups[part.group]
		if !continued {
			p.goals[part.group] = part.fullRead
		}
		p.Lagging = p.Lagging || part.lagging && part.DelayMS == 0
		at := part.normalized()
		at.Unfinished = append(earlier.Unfinished, at.Unfinished...) // the page's lists begin above earlier.Read
		if at.Read.Less(earlier.Read) {                              // the group was moved back between the pages
			at = at.normalized()
		}
		if at.Read.Less(evtid.Earlier(part.fullRead, p.goals[part.group])) {
			incomplete = append(incomplete, part.group)
		}
		p.Groups[part.group] = at
	}
	return append(incomplete, page.notReached...)
}

// readPage reads the given groups, or all if none is given. The lists of a given group begin
// above its position in known.
func (ps *Positions) readPage(ctx context.Context, in State, stored, groups []string, known map[string]Position) (positionsPage, error) {
	redrive := redriveKeys(ps.log.stream, "")
	keys := []string{ps.log.stream.Key(), PositionsVersionKey(ps.log.stream), ps.log.stream.Archived(), PausedKey(ps.log.stream), redrive.groups, DelaysKey(ps.log.stream), EntityMarkKey(ps.log.stream)}
	args := []any{ps.log.stream.CatchUpStream(""), redrive.queue, redriveSuffix, rowsPerCall, len(stored)}
	for _, group := range stored {
		args = append(args, group)
	}
	for _, group := range groups {
		from := known[group].Read.Next()
		args = append(args, group, from.Entry(), from.String())
	}
	return query(ctx, ps.log, "read positions", ps.log.evalIn(in, readPositionsScript, keys, args...), positionsPageOf)
}

func positionsPageOf(reply any, _ error) (page positionsPage, err error) {
	var version, published string
	var groups []any
	if err := scan(reply, &version, &published, &page.Lost, &page.Deleted, &groups, &page.notReached, &page.Entities); err != nil {
		return page, err
	}
	page.Version, err = idAtOrBelow(version)
	if err != nil {
		return page, err
	}
	page.Published = publishedOf(published)
	page.Groups = map[string]Position{}
	page.goals = map[string]evtid.ID{}
	for _, group := range groups {
		part, err := positionPartOf(group, page.Published)
		if err != nil {
			return page, err
		}
		page.parts = append(page.parts, part)
	}
	return page, nil
}

func positionPartOf(reply any, published evtid.ID) (part positionPart, err error) {
	var inLive, inCatchUp string
	var limit int
	var catchUpPending, livePending any
	var retried []string
	if err := scan(reply, &part.group, &inLive, &inCatchUp, &part.Paused, &part.DelayMS, &limit, &catchUpPending, &livePending, &retried); err != nil {
		return part, err
	}
	part.Read, err = idAtOrBelow(inCatchUp)
	if err != nil {
		return part, err
	}
	part.lagging = inLive == "" // the script omits the live position of a lagging group
	if !part.lagging {
		read, err := idAtOrBelow(inLive)
		if err != nil {
			return part, err
		}
		// Above the watermark, the group may have read past records that Redis has lost.
		part.Read = evtid.Later(part.Read, evtid.Earlier(read, published))
	}
	part.fullRead = part.Read
	for _, rows := range []any{catchUpPending, livePending} {
		if err := part.addPending(rows, limit); err != nil {
			return part, err
		}
	}
	err = part.addRetried(retried, limit)
	return part, err
}

// addPending adds rows of XPENDING.
func (p *positionPart) addPending(rows any, limit int) error {
	pending, err := pendingOf(rows, false)
	if err != nil {
		return err
	}
	for _, e := range pending {
		if e.Raw == "" {
			p.Unfinished = append(p.Unfinished, Unfinished{ID: e.ID, Attempts: e.Attempts, Member: e.Consumer})
		}
	}
	if len(pending) == limit {
		last := pending[limit-1]
		p.cutAt(roundedDown(last.ID, last.Raw))
	}
	return nil
}

// addRetried adds items of a redrive queue.
func (p *positionPart) addRetried(items []string, limit int) error {
	for i, item := range items {
		id, err := evtid.Parse(item[:min(len(item), evtid.Len)])
		if err != nil {
			return malformed(err)
		}
		p.Unfinished = append(p.Unfinished, Unfinished{ID: id})
		if i+1 == limit {
			p.cutAt(id)
		}
	}
	return nil
}

// cutAt lowers Read to the end of a truncated list, because later records may be unfinished too.
func (p *positionPart) cutAt(last evtid.ID) { p.Read = evtid.Earlier(p.Read, last) }

// Version returns [GroupPositions.Version].
func (ps *Positions) Version(ctx context.Context) (version evtid.ID, err error) {
	err = ps.log.exec(ctx, "read the version of the positions of", command{"HGET", PositionsVersionKey(ps.log.stream), "id"}, func(reply any) error {
		text, _ := redis.String(reply, nil)
		version, err = idAtOrBelow(cmp.Or(text, "0-0"))
		return err
	})
	return version, err
}

// Lost reports whether the group has disappeared without [Group.Delete], which leaves its catch-up
// stream behind.
func (g *Group) Lost(ctx context.Context) (bool, error) {
	_, err := g.LiveInfo(ctx)
	if !errors.Is(err, evtlog.ErrNoGroup) {
		return false, err
	}
	_, err = g.CatchUpInfo(ctx)
	if errors.Is(err, evtlog.ErrNoGroup) || errors.Is(err, evtlog.ErrWrongType) {
		return false, nil
	}
	return err == nil, err
}

// SwapVersion replaces the version prev with next. ok is false if the version is no longer prev.
func (ps *Positions) SwapVersion(ctx context.Context, in State, prev, next evtid.ID) (ok bool, err error) {
	keys := []string{ps.log.stream.Key(), PositionsVersionKey(ps.log.stream)}
	cmd := ps.log.evalIn(in, swapVersionScript, keys, positionOf(prev), positionOf(next))
	return query(ctx, ps.log, "swap the version of the positions of", cmd, redis.Bool)
}

// ConfirmSnapshot records in Redis that a snapshot, which was read in the given epoch, is archived.
func (ps *Positions) ConfirmSnapshot(ctx context.Context, epoch string, version evtid.ID) error {
	return ps.log.exec(ctx, "confirm positions", command{"HSET", PositionsVersionKey(ps.log.stream), "stored", version.String() + epoch}, nil)
}

// ConfirmedSnapshot returns the ID of the last [Positions.ConfirmSnapshot], or the zero ID if that had
// another epoch.
func (ps *Positions) ConfirmedSnapshot(ctx context.Context, epoch string) (id evtid.ID, err error) {
	err = ps.log.exec(ctx, "confirmed positions", command{"HGET", PositionsVersionKey(ps.log.stream), "stored"}, func(reply any) error {
		text, _ := redis.String(reply, nil)
		id, _ = evtid.Parse(strings.TrimSuffix(text, epoch)) // with another epoch, the suffix remains and id is zero
		return nil
	})
	return id, err
}

// Restore is the request of [Positions.Restore].
type Restore struct {
	// The restore changes the version from Prev to Next.
	Prev, Next evtid.ID
	// Erasures is the result of [Log.Erasures] before Records were read.
	Erasures string
	// Delete names the groups to remove.
	Delete []string
	Groups map[string]Position
	// Postponed contains the groups whose positions will be restored later. Only their paused state
	// and delay are restored now, and [GroupPositions.Lost] lists them until then.
	Postponed map[string]Position
	// Records contains each unfinished record of Groups.
	Records map[evtid.ID]evtlog.Record
}

// restoredMember owns the restored records that had no owner.
const restoredMember = "restored"

// Restore recreates groups at their stored positions. It changes nothing and returns false
// if the version or the erasure count has changed.
func (ps *Positions) Restore(ctx context.Context, in State, r Restore) (ok bool, err error) {
	redrive := redriveKeys(ps.log.stream, "")
	keys := []string{
		ps.log.stream.Key(), PositionsVersionKey(ps.log.stream), PausedKey(ps.log.stream),
		TrimMarkKey(ps.log.stream), ErasuresKey(ps.log.stream), redrive.groups, DelaysKey(ps.log.stream),
	}
	args := []any{
		positionOf(r.Prev), positionOf(r.Next), r.Erasures,
		ps.log.stream.CatchUpStream(""), GroupStartKey(ps.log.stream, ""), redrive.queue, redrive.bodies, redriveSuffix, len(r.Delete),
	}
	for _, group := range r.Delete {
		args = append(args, group)
	}
	for group, at := range r.Postponed {
		args = append(args, group, "", at.Paused, at.DelayMS, 0)
	}
	for group, at := range r.Groups {
		args = append(args, group, positionOf(at.Read), at.Paused, at.DelayMS, len(at.Unfinished))
		for _, u := range at.Unfinished {
			args = appendUnfinished(args, u, r.Records[u.ID])
		}
	}
	ok, err = query(ctx, ps.log, "restore positions", ps.log.evalIn(in, restorePositionsScript, keys, args...), redis.Bool)
	if err != nil {
		return false, err
	}
	if !ok {
		return false, nil
	}
	for _, group := range r.Delete {
		_ = ps.log.Group(group).deleteFailures(ctx) // best effort, because leftover error texts are harmless and Erase removes them
	}
	return true, nil
}

func appendUnfinished(args []any, u Unfinished, r evtlog.Record) []any {
	if u.Member == "" {
		u.Member = restoredMember
	}
	body := originalBody(r)
	args = append(args, u.ID.Entry(), u.Member, u.Attempts, len(body))
	return append(args, body...)
}
