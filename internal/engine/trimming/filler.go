package trimming

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/storage/tier"
	"github.com/evtlog/evtlog/notice"
)

const (
	// chunkRecords and chunkBytes limit a chunk, the records that are copied in one step. A
	// catch-up stream contains at most two chunks: the chunk that the group is reading, and the
	// next.
	chunkRecords = 4000
	chunkBytes   = 512 << 10
	// Serve polls at a tenth of the time since its last progress, within these bounds.
	minPollInterval = time.Millisecond
	maxPollInterval = 250 * time.Millisecond
	// minIdleTime keeps Serve running for a delayed group whose records are due in quick
	// succession.
	minIdleTime = 20 * time.Millisecond
)

// Filler serves the lagging groups of one stream. A group is lagging if records were trimmed from
// Redis before the group read them. The Filler copies those records from the archive into the
// group's catch-up stream, and finally returns the group to the main stream. A Filler is not safe
// for concurrent use.
type Filler struct {
	CatchUp *redislog.CatchUp
	Stream  evtlog.StreamName
	// Archive is nil for a stream without an archive, whose groups lose the trimmed records.
	Archive archive.Archive
	// State returns the stream's state. With an archive, it should first wait for the stream's recovery,
	// and fail if Archive is the wrong archive.
	State func(context.Context) (redislog.State, error)
	// Budget, if not nil, limits the total memory of all catch-up streams.
	Budget Budget
	// OnLost is called for each range of records that a group can no longer receive.
	OnLost func(notice.Lost)
	// OnIdle, if not nil, is called each time before Serve waits. If it returns an error, Serve
	// returns that error.
	OnIdle func(context.Context) error

	// watermark caches the ID of the newest archived record.
	watermark evtid.ID
	// lastChunk stores, for each lagging group, the ID after which the group's newest chunk begins.
	lastChunk map[string]evtid.ID
	// idleGroups contains the groups that the last FillOnce found, if that call made no progress
	// and did not fail.
	idleGroups []redislog.LaggingGroup
}

// IdleTime returns how long the next [Filler.FillOnce] can be put off because all lagging groups
// use delayed delivery and have no record due. It returns zero in all other cases.
func (f *Filler) IdleTime() time.Duration { return timeUntilDue(f.idleGroups) }

// IsStillIdle reports whether the groups are unchanged since the last [Filler.FillOnce] and
// [Filler.IdleTime] is still positive. It only reads from Redis, so it needs no lease.
func (f *Filler) IsStillIdle(ctx context.Context) bool {
	if f.IdleTime() == 0 {
		return false
	}
	groups, err := f.CatchUp.LaggingGroups(ctx)
	unchanged := err == nil && slices.EqualFunc(groups, f.idleGroups, sameExceptWait)
	if !unchanged {
		f.idleGroups = nil
		return false
	}
	f.idleGroups = groups
	return f.IdleTime() > 0
}

func sameExceptWait(a, b redislog.LaggingGroup) bool {
	a.Wait = b.Wait
	return a == b
}

// timeUntilDue returns the time until a record is due in any of the groups, or zero if that time is
// below minIdleTime.
func timeUntilDue(groups []redislog.LaggingGroup) time.Duration {
	if len(groups) == 0 {
		return 0
	}
	first := slices.MinFunc(groups, func(a, b redislog.LaggingGroup) int { return cmp.Compare(a.Wait, b.Wait) })
	if first.Wait < minIdleTime {
		return 0
	}
	return first.Wait
}

// Serve calls [Filler.FillOnce] until no group is lagging, [Filler.IdleTime] is positive, or ctx
// ends.
func (f *Filler) Serve(ctx context.Context) error {
	for lastProgress := time.Now(); ; {
		anyLagging, progress, err := f.FillOnce(ctx)
		if progress {
			lastProgress = time.Now()
			continue
		}
		if err != nil {
			return err
		}
		if !anyLagging || f.IdleTime() > 0 {
			return nil
		}
		if f.OnIdle != nil {
			if err := f.OnIdle(ctx); err != nil {
				return err
			}
		}
		if supervise.Wait(ctx, min(max(time.Since(lastProgress)/10, minPollInterval), maxPollInterval)) != nil {
			return nil
		}
	}
}

// FillOnce adds a chunk to each catch-up stream whose group has reached its newest chunk. progress
// is true if a chunk was added or a group returned to the main stream. A failure for one group does
// not affect the others, and the first error is returned.
func (f *Filler) FillOnce(ctx context.Context) (anyLagging, progress bool, err error) {
	groups, err := f.CatchUp.LaggingGroups(ctx)
	chunks := make(map[string]evtid.ID, len(groups))
	for _, g := range groups {
		chunkStart, known := f.lastChunk[g.Group]
		if !known || g.Filled.Less(chunkStart) { // the group has just started lagging, or was moved back
			chunkStart = g.Filled
		}
		chunks[g.Group] = chunkStart
		if g.Read.Less(chunkStart) {
			continue
		}
		advanced, groupErr := f.advanceGroup(ctx, g)
		if err == nil {
			err = groupErr
		}
		if advanced {
			chunks[g.Group] = g.Filled
			progress = true
		}
	}
	f.lastChunk = chunks
	f.idleGroups = nil
	if err == nil && !progress {
		f.idleGroups = groups
	}
	return len(groups) > 0, progress, err
}

// advanceGroup adds the next chunk to a group's catch-up stream, or returns the group to the main
// stream if it has caught up. It reports whether it did either.
func (f *Filler) advanceGroup(ctx context.Context, g redislog.LaggingGroup) (advanced bool, err error) {
	catchUpEnd := evtid.Later(g.Trimmed, g.Filled)
	if f.watermark.Less(catchUpEnd) {
		current, err := f.readWatermark(ctx)
		if err != nil {
			return false, err
		}
		if !current {
			return false, nil
		}
	}
	archived := evtid.Later(g.Filled, evtid.Earlier(f.watermark, catchUpEnd))
	maxBytes, err := f.reserve(ctx, g)
	if err != nil {
		return false, err
	}
	if maxBytes == 0 {
		return false, nil
	}
	var records []evtlog.Record
	defer func() { f.release(maxBytes, records) }()
	records, err = f.readChunk(ctx, g.Filled, archived, maxBytes)
	var lost []notice.Lost
	for gap := tier.AsGap(err); gap != nil; gap = tier.AsGap(err) {
		lost = append(lost, notice.Lost{Stream: f.Stream, Group: g.Group, After: gap.After, To: gap.To, Reason: "deleted or lost from the archive before the group read them"})
		records, err = f.readChunk(ctx, gap.To, archived, maxBytes)
	}
	if err != nil {
		return false, err
	}
	if len(records) == 0 && g.Read.Less(g.Filled) {
		return false, nil // the group must finish its catch-up stream before it returns
	}
	if len(records) > 0 {
		advanced, err = f.CatchUp.Fill(ctx, g, records)
	} else {
		advanced, err = f.CatchUp.Return(ctx, g, catchUpEnd)
	}
	if len(records) == 0 && archived.Less(catchUpEnd) {
		lost = append(lost, notice.Lost{
			Stream: f.Stream, Group: g.Group, After: archived, To: catchUpEnd,
			Reason: "trimmed by the retention policy before the group read them, and not archived",
		})
	}
	if advanced {
		for _, l := range lost {
			f.OnLost(l)
		}
	}
	return advanced, err
}

// readWatermark refreshes f.watermark. current is false if the groups must wait, either because
// Redis shows that their records are in another archive, or because a recovery has yet to publish the
// watermark that would show this.
func (f *Filler) readWatermark(ctx context.Context) (current bool, err error) {
	state, err := f.State(ctx) // read first, because Redis trails the archive's watermark
	if err != nil {
		return false, err
	}
	if state.Phase == redislog.Checking || state.Phase == redislog.Diverged {
		return false, nil
	}
	var w evtid.ID
	if f.Archive != nil {
		w, err = f.Archive.Watermark(ctx, f.Stream)
		if err != nil {
			return false, err
		}
	}
	if w.Less(state.Published) {
		return false, nil
	}
	f.watermark = w
	return true, nil
}

// readChunk reads the first chunk of the range (after, to] from the archive. If maxBytes is below
// chunkBytes, the limit on records shrinks in proportion.
func (f *Filler) readChunk(ctx context.Context, after, to evtid.ID, maxBytes int) ([]evtlog.Record, error) {
	if f.Archive == nil || !after.Less(to) {
		return nil, nil
	}
	records := make([]evtlog.Record, 0, chunkRecords*maxBytes/chunkBytes)
	size := 0
	for rec, err := range f.Archive.Read(ctx, f.Stream, archive.Range{After: after, To: to, AtLeast: to}) {
		if len(records) > 0 && tier.AsGap(err) != nil {
			break // the next read reports the gap
		}
		if err != nil {
			return nil, err
		}
		records = append(records, rec)
		size += evtlog.Size(rec.Fields)
		if len(records) == cap(records) || size >= maxBytes {
			break
		}
	}
	return records, nil
}
