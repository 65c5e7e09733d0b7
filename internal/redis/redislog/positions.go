package redislog

import (
	"context"
	"slices"
	"strings"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
)

// This file reads the positions of consumer groups from Redis, and writes them back after Redis has
// lost data. Package runtime/internal/positions stores them in the archive in between.
//
// A group normally reads the live stream. If records are trimmed before it has finished them, it reads
// copies from its own catch-up stream and is called lagging (see catchup.go). A Position combines the
// group's progress in both streams with the dead letters that it has been asked to retry.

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

// PositionsVersion is stored in Redis, and reveals whether Redis may have lost the groups'
// positions.
type PositionsVersion struct {
	// ID identifies the newest snapshot of the positions. It is written to Redis before the
	// snapshot is archived, so a lower ID in Redis means that Redis has lost writes.
	ID evtid.ID
	// Epoch is a random token that is renewed whenever Redis is compared with the archive. After a
	// wipe, restart or failover, it is empty until that comparison has happened.
	Epoch string
}

// GroupPositions is the result of [Log.Positions].
type GroupPositions struct {
	Version PositionsVersion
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
	// Checkpoint is used to detect trims by other clients. It is read together with the first page
	// of positions.
	Checkpoint Checkpoint
	// InCatchUpStream maps each group to its position in its catch-up stream.
	InCatchUpStream map[string]evtid.ID

	// goals contains each group's position at its first page. The listing ends once it has passed
	// that position, because it might never catch up with a group that keeps reading.
	goals map[string]evtid.ID
}

// rowsPerCall is the number of listed records after which read_positions.lua stops. Lua needs
// about 3 µs for each, and Redis serves no other client meanwhile.
const rowsPerCall = 300

// Positions reads the positions of all groups. stored names the groups in the archive's snapshot.
//
// Long lists of unfinished records are read in several pages. Each page reads the group's position
// atomically with the next part of its list, so a record is omitted only if it was finished at that
// moment, even if seeks or trims happen between pages.
func (l *Log) Positions(ctx context.Context, stored []string) (GroupPositions, error) {
	var p GroupPositions
	var incomplete []string
	for {
		page, err := l.readPositions(ctx, stored, incomplete, p.Groups)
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
	group           string
	lagging         bool
	inCatchUpStream evtid.ID
	// fullRead is what Read would be if the page's lists had not been truncated.
	fullRead evtid.ID
}

// add merges a page into p, and returns the groups that need another page.
func (p *GroupPositions) add(page positionsPage) (incomplete []string) {
	p.Published = evtid.Later(p.Published, page.Published)
	for _, part := range page.parts {
		earlier, continued := p.Groups[part.group]
		if !continued {
			p.InCatchUpStream[part.group] = part.inCatchUpStream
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

// readPositions reads the given groups, or all if none is given. The lists of a given group begin
// above its position in known.
func (l *Log) readPositions(ctx context.Context, stored, groups []string, known map[string]Position) (positionsPage, error) {
	redrive := l.redriveKeys("")
	keys := []string{l.stream.Key(), PositionsVersionKey(l.stream), l.stream.Archived(), PausedKey(l.stream), redrive.groups, CheckpointKey(l.stream), DelaysKey(l.stream)}
	cmd := eval(readPositionsScript, keys, l.stream.CatchUpStream(""), redrive.queue, redriveSuffix, rowsPerCall, len(stored))
	for _, group := range stored {
		cmd = append(cmd, group)
	}
	for _, group := range groups {
		from := known[group].Read.Next()
		cmd = append(cmd, group, from.Entry(), from.String())
	}
	return query(ctx, l, "read positions", cmd, positionsPageOf)
}

func positionsPageOf(reply any, _ error) (page positionsPage, err error) {
	var published, checkpoint any
	var groups []any
	// The first two elements are the version, which versionOf decodes below.
	if err := scan(reply, nil, nil, &published, &page.Lost, &page.Deleted, &groups, &checkpoint, &page.notReached); err != nil {
		return page, err
	}
	page.Version, err = versionOf(reply, nil)
	if err != nil {
		return page, err
	}
	page.Published = publishedOf(published)
	page.Checkpoint = checkpointOf(checkpoint)
	page.Groups = map[string]Position{}
	page.InCatchUpStream = map[string]evtid.ID{}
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
	part.inCatchUpStream, err = idAtOrBelow(inCatchUp)
	if err != nil {
		return part, err
	}
	part.Read = part.inCatchUpStream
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

// versionOf decodes the version from the first two elements of a reply.
func versionOf(reply any, _ error) (s PositionsVersion, err error) {
	var id string
	if err := scan(reply, &id, &s.Epoch); err != nil {
		return s, err
	}
	s.ID, err = idAtOrBelow(id)
	return s, err
}

// PositionsVersion reads the version of the positions. Its Epoch is also empty if this group has
// disappeared without [Group.Delete].
func (g *Group) PositionsVersion(ctx context.Context) (PositionsVersion, error) {
	keys := []string{g.log.stream.Key(), PositionsVersionKey(g.log.stream), g.log.stream.CatchUpStream(g.name)}
	return query(ctx, g.log, "read the version of the positions of", eval(checkVersionScript, keys, g.name), versionOf)
}

// SwapVersion replaces the version prev with next. ok is false if the version is no longer prev.
func (l *Log) SwapVersion(ctx context.Context, prev, next PositionsVersion) (ok bool, err error) {
	keys := []string{l.stream.Key(), PositionsVersionKey(l.stream)}
	cmd := eval(swapVersionScript, keys, positionOf(prev.ID), prev.Epoch, positionOf(next.ID), next.Epoch)
	return query(ctx, l, "swap the version of the positions of", cmd, redis.Bool)
}

// ConfirmSnapshot records in Redis that the snapshot with the given version is archived.
func (l *Log) ConfirmSnapshot(ctx context.Context, s PositionsVersion) error {
	return l.exec(ctx, "confirm positions", command{"HSET", PositionsVersionKey(l.stream), "stored", s.ID.String() + s.Epoch}, nil)
}

// ConfirmedSnapshot returns the ID of the last [Log.ConfirmSnapshot], or the zero ID if that had
// another epoch.
func (l *Log) ConfirmedSnapshot(ctx context.Context, epoch string) (id evtid.ID, err error) {
	err = l.exec(ctx, "confirmed positions", command{"HGET", PositionsVersionKey(l.stream), "stored"}, func(reply any) error {
		text, _ := redis.String(reply, nil)
		id, _ = evtid.Parse(strings.TrimSuffix(text, epoch)) // with another epoch, the suffix remains and id is zero
		return nil
	})
	return id, err
}

// Erasures returns the stream's erasure counter as an opaque string. Pass it to
// [Log.RestorePositions] or [Log.SetSnapshot], which refuse to write if an erasure has happened in
// the meantime.
func (l *Log) Erasures(ctx context.Context) (count string, err error) {
	err = l.exec(ctx, "count of erasures", command{"GET", ErasuresKey(l.stream)}, func(reply any) error {
		count, _ = redis.String(reply, nil)
		return nil
	})
	return count, err
}

// Restore is the request of [Log.RestorePositions].
type Restore struct {
	// The restore changes the version from Prev to Next.
	Prev, Next PositionsVersion
	// Published is a watermark that was published after the data loss. If the watermark in Redis is
	// lower, Redis has lost data again.
	Published evtid.ID
	// Erasures is the result of [Log.Erasures] before Records were read.
	Erasures string
	// Delete names the groups to remove.
	Delete []string
	Groups map[string]Position
	// Postponed contains the groups whose positions will be restored later. Only their paused state
	// and delay are restored now, and [GroupPositions.Lost] lists them until then.
	Postponed map[string]Position
	// Records has the fields of each unfinished record of Groups.
	Records map[evtid.ID][]evtlog.Field
}

// restoredMember owns the restored records that had no owner.
const restoredMember = "restored"

// RestorePositions recreates groups at their stored positions. It changes nothing and returns false
// if the version or the erasure count has changed, or if Redis has lost the watermark again.
func (l *Log) RestorePositions(ctx context.Context, r Restore) (ok bool, err error) {
	redrive := l.redriveKeys("")
	keys := []string{
		l.stream.Key(), PositionsVersionKey(l.stream), l.stream.Archived(), PausedKey(l.stream),
		TrimMarkKey(l.stream), RewindMarkKey(l.stream), ErasuresKey(l.stream), redrive.groups, DelaysKey(l.stream),
	}
	cmd := eval(restorePositionsScript, keys,
		positionOf(r.Prev.ID), r.Prev.Epoch, positionOf(r.Next.ID), r.Next.Epoch,
		textOf(r.Published), positionOf(r.Published), r.Erasures,
		l.stream.CatchUpStream(""), GroupStartKey(l.stream, ""), redrive.queue, redrive.bodies, redriveSuffix, len(r.Delete))
	for _, group := range r.Delete {
		cmd = append(cmd, group)
	}
	for group, at := range r.Postponed {
		cmd = append(cmd, group, "", at.Paused, at.DelayMS, 0)
	}
	for group, at := range r.Groups {
		cmd = append(cmd, group, positionOf(at.Read), at.Paused, at.DelayMS, len(at.Unfinished))
		for _, u := range at.Unfinished {
			cmd = appendUnfinished(cmd, u, r.Records[u.ID])
		}
	}
	ok, err = query(ctx, l, "restore positions", cmd, redis.Bool)
	if err != nil {
		return false, err
	}
	if !ok {
		return false, nil
	}
	for _, group := range r.Delete {
		_ = l.Group(group).deleteFailures(ctx) // best effort, because leftover error texts are harmless and Erase removes them
	}
	return true, nil
}

func appendUnfinished(cmd command, u Unfinished, fields []evtlog.Field) command {
	if u.Member == "" {
		u.Member = restoredMember
	}
	cmd = append(cmd, u.ID.Entry(), u.Member, u.Attempts, 2+2*len(fields), evtlog.IDField, u.ID.String())
	for _, f := range fields {
		cmd = append(cmd, f.Name, f.Value)
	}
	return cmd
}
