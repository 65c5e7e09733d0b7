package positions

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/storage/tier"
	"github.com/evtlog/evtlog/notice"
)

// This file recreates consumer groups in Redis from the newest snapshot in the archive. A snapshot
// lists a group's unfinished records, such as pending ones, only by ID, so a restore also reads the
// fields of those records from the archive.
const (
	// bytesPerRestore is the total size of unfinished records at which a restore postpones the
	// remaining groups, because all the records are passed to a single Lua script.
	bytesPerRestore = 32 << 20
	// maxRestoredBytes keeps that script well below the 1 GiB that Redis accepts from a client by default.
	maxRestoredBytes = bytesPerRestore + 512<<20
	// recordOverhead is roughly the size of the script's arguments for a record without fields.
	recordOverhead = 256
	// maxReadSpan is the longest time range of unfinished records that are fetched in one read of
	// the archive.
	maxReadSpan = time.Second
	// readTimeout limits one read of the archive, which may download a whole object from the
	// bucket.
	readTimeout = 5 * time.Minute
)

// RestoreGroups implements [recovery.Snapshots]. It restores the entity mark too.
func (k *Keeper) RestoreGroups(ctx context.Context, in redislog.State, watermark evtid.ID) error {
	unlock, err := k.acquire(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	k.newest = snapshot{} // the stream may have been deleted since the snapshot was read

	// While the archive has no record, no group can have skipped one.
	diverged := in.Phase == redislog.Diverged && !watermark.IsZero()
	for {
		current, err := k.readBoth(ctx, in)
		if err != nil {
			return err
		}
		if k.newest.Entities && !current.Entities {
			if err := k.cfg.Log.SetEntityMark(ctx, true); err != nil {
				return err
			}
		}
		if !diverged && !k.newest.isAheadOf(current) {
			return nil
		}
		if err := k.restore(ctx, in, planRestore(k.newest, current, diverged), watermark); err != nil {
			return err
		}
		diverged = false // only the postponed groups remain, which count as lost
	}
}

// restore adds the unfinished records to a plan, and executes it. It postpones the groups whose
// records do not fit into one script.
func (k *Keeper) restore(ctx context.Context, in redislog.State, r redislog.Restore, watermark evtid.ID) (err error) {
	r.Erasures, err = k.cfg.Log.Erasures(ctx)
	if err != nil {
		return err
	}
	r.Postponed = map[string]redislog.Position{}
	records := unfinishedRecords{archive: k.cfg.Archive, stream: k.cfg.Stream, watermark: watermark, byID: map[evtid.ID]evtlog.Record{}}
	for _, group := range slices.Sorted(maps.Keys(r.Groups)) {
		_, isStored := k.newest.Groups[group]
		if isStored && records.bytes >= bytesPerRestore {
			r.Postponed[group] = r.Groups[group]
			delete(r.Groups, group)
			continue
		}
		r.Groups[group], err = records.load(ctx, group, r.Groups[group])
		if err != nil {
			return err
		}
	}
	r.Records = records.byID
	restored, err := k.cfg.Log.Positions().Restore(ctx, in, r)
	if err != nil {
		return err
	}
	if !restored {
		return errRetrySync
	}
	if len(r.Groups) > 0 {
		k.lastRestore.Store(&restoreInfo{at: time.Now(), watermark: watermark})
		k.reportRestore(r.Groups, records.lost)
	}
	return nil
}

// planRestore selects the groups to restore: all stored groups if Redis has diverged or has an older
// version than the snapshot, and otherwise only the groups that have disappeared. After a divergence,
// a group without a stored position goes back to at most the published watermark.
func planRestore(s snapshot, current redislog.GroupPositions, diverged bool) redislog.Restore {
	r := redislog.Restore{
		Prev: current.Version, Next: evtid.Later(current.Version, s.id),
		Groups: map[string]redislog.Position{}, Delete: s.deletedSince(current.Version),
	}
	for group, at := range current.Groups {
		if diverged && !slices.Contains(r.Delete, group) {
			r.Groups[group] = at
		}
	}
	for group, at := range s.Groups {
		if diverged || current.Version.Less(s.id) || slices.Contains(current.Lost, group) {
			r.Groups[group] = at
		}
	}
	return r
}

func (k *Keeper) reportRestore(groups map[string]redislog.Position, lost []notice.Lost) {
	for _, group := range slices.Sorted(maps.Keys(groups)) {
		at := groups[group]
		k.cfg.Observer.Emit(notice.GroupRestored{Stream: k.cfg.Stream, Group: group, After: at.Read, Unfinished: len(at.Unfinished), Paused: at.Paused})
	}
	for _, l := range lost {
		k.cfg.Observer.Emit(l)
	}
	k.Touch() // a restored group may be lagging
}

// unfinishedRecords reads the unfinished records of one restore from the archive.
type unfinishedRecords struct {
	archive   archive.Archive
	stream    evtlog.StreamName
	watermark evtid.ID

	byID  map[evtid.ID]evtlog.Record
	bytes int
	lost  []notice.Lost
}

// load reads a group's unfinished records, and returns the position without the records that the
// archive no longer stores. If a record is not archived yet or would exceed maxRestoredBytes, the
// position is moved back to before that record.
func (u *unfinishedRecords) load(ctx context.Context, group string, position redislog.Position) (redislog.Position, error) {
	rest := position.Unfinished
	position.Unfinished = nil
	for len(rest) > 0 {
		if u.watermark.Less(rest[0].ID) {
			return position.Before(rest[0].ID), nil
		}
		batch := nearbyRecords(rest, u.watermark)
		rest = rest[len(batch):]
		found, stoppedAt, err := u.readBatch(ctx, group, batch)
		if err != nil {
			return position, err
		}
		position.Unfinished = append(position.Unfinished, found...)
		if !stoppedAt.IsZero() {
			return position.Before(stoppedAt), nil
		}
	}
	return position, nil
}

// nearbyRecords returns the prefix of list to fetch in one read. The prefix contains at least one
// record.
func nearbyRecords(list []redislog.Unfinished, watermark evtid.ID) []redislog.Unfinished {
	n := 1
	for n < len(list) && !watermark.Less(list[n].ID) && list[n].ID.Time().Sub(list[0].ID.Time()) <= maxReadSpan {
		n++
	}
	return list[:n]
}

// readBatch loads the records in batch, and returns those that it found in the
// archive. If it reaches maxRestoredBytes, stoppedAt is the first record that it did not load.
func (u *unfinishedRecords) readBatch(ctx context.Context, group string, batch []redislog.Unfinished) (found []redislog.Unfinished, stoppedAt evtid.ID, err error) {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	last := batch[len(batch)-1].ID
	for r, err := range u.archive.Read(ctx, u.stream, archive.Range{After: batch[0].ID.Prev(), To: last, AtLeast: last}) {
		if gap := tier.AsGap(err); gap != nil {
			batch = u.skipGap(group, batch, gap)
			if len(batch) == 0 {
				break
			}
			more, stoppedAt, err := u.readBatch(ctx, group, batch)
			return append(found, more...), stoppedAt, err
		}
		if err != nil {
			return nil, evtid.ID{}, err
		}
		i, wanted := slices.BinarySearchFunc(batch, r.ID, func(u redislog.Unfinished, id evtid.ID) int { return u.ID.Compare(id) })
		if !wanted {
			continue
		}
		u.bytes += recordOverhead + evtlog.Size(r.Fields)
		if u.bytes > maxRestoredBytes {
			return found, r.ID, nil
		}
		u.byID[r.ID] = r
		found = append(found, batch[i])
	}
	return found, evtid.ID{}, nil
}

// skipGap marks the records inside gap as lost, and returns the records above the gap.
func (u *unfinishedRecords) skipGap(group string, batch []redislog.Unfinished, gap *evtlog.GapError) []redislog.Unfinished {
	for len(batch) > 0 && !gap.To.Less(batch[0].ID) {
		if id := batch[0].ID; gap.After.Less(id) {
			u.lost = append(u.lost, notice.Lost{
				Stream: u.stream, Group: group, After: id.Prev(), To: id,
				Reason: "lost by Redis and deleted from the archive before the group finished them",
			})
		}
		batch = batch[1:]
	}
	return batch
}
