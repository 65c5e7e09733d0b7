package positions

import (
	"context"
	"crypto/rand"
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

const (
	// bytesPerRestore is the size of unfinished records at which a restore postpones the remaining groups,
	// because these records are arguments of one script.
	bytesPerRestore = 32 << 20
	// maxRestoredBytes keeps that script well below the 1 GiB that Redis accepts from a client by default.
	maxRestoredBytes = bytesPerRestore + 512<<20
	// recordOverhead is roughly the size of the script's arguments for a record without fields.
	recordOverhead = 256
	// nearby is the greatest distance between two unfinished records that one read of the archive returns.
	nearby = time.Second
	// recordTimeout limits the time for the next record, which may need a whole object of a bucket.
	recordTimeout = 5 * time.Minute
)

// restore puts back the groups that Redis has lost. It does nothing if Redis changes meanwhile.
// Groups that it postpones count as lost afterwards, so the caller must compare Redis with the archive again.
func (k *Keeper) restore(ctx context.Context, now redislog.GroupPositions) (err error) {
	if err := k.read(ctx, k.newest.id); err != nil { // the stream may have been deleted since it was read
		return err
	}
	r := planRestore(k.newest, now)
	r.Next.Epoch = rand.Text()
	w, err := k.watermark(ctx, k.cfg.Stream)
	if err != nil {
		return err
	}
	r.Published, err = k.rewindIfLost(ctx, r.Groups, w)
	if err != nil {
		return err
	}
	r.Erasures, err = k.cfg.Log.Erasures(ctx)
	if err != nil {
		return err
	}
	r.Postponed = map[string]redislog.Position{}
	records := unfinishedRecords{archive: k.cfg.Archive, stream: k.cfg.Stream, watermark: w, fields: map[evtid.ID][]evtlog.Field{}}
	for _, group := range slices.Sorted(maps.Keys(r.Groups)) {
		if records.bytes >= bytesPerRestore {
			r.Postponed[group] = r.Groups[group]
			delete(r.Groups, group)
			continue
		}
		r.Groups[group], err = records.load(ctx, group, r.Groups[group])
		if err != nil {
			return err
		}
	}
	r.Records = records.fields
	restored, err := k.cfg.Log.RestorePositions(ctx, r)
	if restored {
		k.restored.Store(&lastRestore{at: time.Now(), watermark: w})
		k.reportRestore(r.Groups, records.lost)
	}
	return err
}

// planRestore chooses the groups: all if Redis has lost writes, else those that have disappeared.
func planRestore(s snapshot, now redislog.GroupPositions) redislog.Restore {
	r := redislog.Restore{Prev: now.Version, Next: redislog.PositionsVersion{ID: evtid.Later(now.Version.ID, s.id)}, Groups: maps.Clone(s.Groups)}
	if now.Version.ID.Less(s.id) {
		r.Delete = s.deletedSince(now.Version.ID)
	} else {
		maps.DeleteFunc(r.Groups, func(group string, _ redislog.Position) bool { return !slices.Contains(now.Lost, group) })
	}
	return r
}

// rewindIfShorter publishes the archive's watermark if the live stream ends below it. Without a
// writer no archiver does so, and a new group would find an empty stream.
func (k *Keeper) rewindIfShorter(ctx context.Context) error {
	w, err := k.watermark(ctx, k.cfg.Stream) // first, because Redis has a record before the archive has it
	if err != nil || w.IsZero() {
		return err
	}
	last, err := k.cfg.Log.Last(ctx)
	if err != nil || !last.Less(w) {
		return err
	}
	limited, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	f, err := k.cfg.Archive.Floor(limited, k.cfg.Stream)
	if err != nil || !f.HasRecords(w) { // a deleted stream stays out of Redis
		return err
	}
	return k.cfg.Rewind(ctx, w)
}

// rewindIfLost returns the published watermark, once Redis knows which records only the archive has.
// It leaves a watermark alone that covers the groups: an archiver may be about to publish w.
func (k *Keeper) rewindIfLost(ctx context.Context, groups map[string]redislog.Position, w evtid.ID) (evtid.ID, error) {
	published, err := k.cfg.Log.PublishedWatermark(ctx)
	if err != nil || !published.Less(w) {
		return published, err
	}
	for _, at := range groups {
		if published.IsZero() || published.Less(at.Read) {
			return w, k.cfg.Rewind(ctx, w)
		}
	}
	return published, nil
}

func (k *Keeper) reportRestore(groups map[string]redislog.Position, lost []notice.Lost) {
	for _, group := range slices.Sorted(maps.Keys(groups)) {
		at := groups[group]
		k.cfg.Observer.Emit(notice.GroupRestored{Stream: k.cfg.Stream, Group: group, After: at.Read, Unfinished: len(at.Unfinished), Paused: at.Paused})
	}
	for _, l := range lost {
		k.cfg.Observer.Emit(l)
	}
	k.Touch() // a group may be late now
}

// unfinishedRecords reads the unfinished records of one restore from the archive.
type unfinishedRecords struct {
	archive   archive.Archive
	stream    evtlog.StreamName
	watermark evtid.ID

	fields map[evtid.ID][]evtlog.Field
	bytes  int
	lost   []notice.Lost
}

// load reads the unfinished records of a group. The result lacks those that were erased or have expired.
// It ends before a record that is not archived yet, or that is too much for one restore.
func (u *unfinishedRecords) load(ctx context.Context, group string, at redislog.Position) (redislog.Position, error) {
	rest := at.Unfinished
	at.Unfinished = nil
	for len(rest) > 0 {
		if u.watermark.Less(rest[0].ID) {
			return at.Before(rest[0].ID), nil
		}
		run := nearbyRecords(rest, u.watermark)
		rest = rest[len(run):]
		found, tooMuch, err := u.readRun(ctx, group, run)
		if err != nil {
			return at, err
		}
		at.Unfinished = append(at.Unfinished, found...)
		if !tooMuch.IsZero() {
			return at.Before(tooMuch), nil
		}
	}
	return at, nil
}

// nearbyRecords returns the beginning of a list that one read is to return, with at least one record.
func nearbyRecords(list []redislog.Unfinished, watermark evtid.ID) []redislog.Unfinished {
	n := 1
	for n < len(list) && !watermark.Less(list[n].ID) && list[n].ID.Time().Sub(list[0].ID.Time()) <= nearby {
		n++
	}
	return list[:n]
}

// readRun returns those of the records that the archive has. tooMuch is the one at which it has stopped, or zero.
func (u *unfinishedRecords) readRun(ctx context.Context, group string, run []redislog.Unfinished) (found []redislog.Unfinished, tooMuch evtid.ID, err error) {
	ctx, cancel := context.WithTimeout(ctx, recordTimeout)
	defer cancel()
	last := run[len(run)-1].ID
	for r, err := range u.archive.Read(ctx, u.stream, archive.Range{After: run[0].ID.Prev(), To: last, AtLeast: last}) {
		if gap := tier.AsGap(err); gap != nil {
			run = u.skipGap(group, run, gap)
			if len(run) == 0 {
				break
			}
			more, tooMuch, err := u.readRun(ctx, group, run)
			return append(found, more...), tooMuch, err
		}
		if err != nil {
			return nil, evtid.ID{}, err
		}
		i, wanted := slices.BinarySearchFunc(run, r.ID, func(u redislog.Unfinished, id evtid.ID) int { return u.ID.Compare(id) })
		if !wanted {
			continue
		}
		u.bytes += recordOverhead + evtlog.Size(r.Fields)
		if u.bytes > maxRestoredBytes {
			return found, r.ID, nil
		}
		u.fields[r.ID] = r.Fields
		found = append(found, run[i])
	}
	return found, evtid.ID{}, nil
}

// skipGap notes the records in a gap as lost, and returns those above it.
func (u *unfinishedRecords) skipGap(group string, run []redislog.Unfinished, gap *evtlog.GapError) []redislog.Unfinished {
	for len(run) > 0 && !gap.To.Less(run[0].ID) {
		if id := run[0].ID; gap.After.Less(id) {
			u.lost = append(u.lost, notice.Lost{
				Stream: u.stream, Group: group, After: id.Prev(), To: id,
				Reason: "redis has lost it before the group had finished it, and the archive has deleted it",
			})
		}
		run = run[1:]
	}
	return run
}
