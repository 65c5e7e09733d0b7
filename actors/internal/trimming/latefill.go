// Package trimming fills the late streams of consumer groups: it copies records from the archive
// that were trimmed before the group had read them. For a stream without an archive, it reports
// these records as lost.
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
	// chunkRecords and chunkBytes limit the records that are added at once. A late stream has
	// at most two such chunks: the one that the group reads, and the next one.
	chunkRecords = 4000
	chunkBytes   = 512 << 10
	// The pause between two passes is a tenth of the time since the last progress, within
	// these bounds.
	shortPause = time.Millisecond
	longPause  = 250 * time.Millisecond
	// shortestRest keeps Serve running for a delayed group whose records follow each other closely.
	shortestRest = 20 * time.Millisecond
)

// CatchUpLog is the part of *redislog.Log that a Filler uses.
type CatchUpLog interface {
	LaggingGroups(ctx context.Context) ([]redislog.LaggingGroup, error)
	PublishedWatermark(ctx context.Context) (evtid.ID, error)
	Fill(ctx context.Context, g redislog.LaggingGroup, records []evtlog.Record) (done bool, err error)
	Return(ctx context.Context, g redislog.LaggingGroup, through evtid.ID) (done bool, err error)
}

// Filler fills the late streams of one stream. One goroutine uses it.
type Filler struct {
	Log    CatchUpLog
	Stream evtlog.StreamName
	// Archive is nil for a stream without an archive. Then groups lose trimmed records.
	Archive archive.Archive
	// Budget is nil if only the size of a chunk limits a catch-up stream.
	Budget Budget
	// Lost is called with the records that groups have lost.
	Lost func(notice.Lost)
	// Idle is called before each pause of Serve, which ends with its error. It may be nil.
	Idle func(context.Context) error

	// watermark is the archive's when it was last read.
	watermark evtid.ID
	// lastChunk has, for each late group, the id after which its newest chunk begins.
	lastChunk map[string]evtid.ID
	// settled are the groups of the last pass, if that had no progress and no error.
	settled []redislog.LaggingGroup
}

// Rest returns the time for which no group needs another pass after the last one, because all late
// groups wait for records that are not due. Otherwise it returns zero.
func (f *Filler) Rest() time.Duration { return restOf(f.settled) }

// StillRests reports whether the groups can [Filler.Rest], and are as they were at the last pass. It
// changes nothing in Redis, so it needs no lease.
func (f *Filler) StillRests(ctx context.Context) bool {
	if f.Rest() == 0 {
		return false
	}
	groups, err := f.Log.LaggingGroups(ctx)
	if err != nil || !slices.EqualFunc(groups, f.settled, sameExceptWait) {
		f.settled = nil
		return false
	}
	f.settled = groups
	return f.Rest() > 0
}

func sameExceptWait(a, b redislog.LaggingGroup) bool {
	a.Wait = b.Wait
	return a == b
}

// restOf returns the time until the first of the groups has a due record, or zero if that is soon.
func restOf(groups []redislog.LaggingGroup) time.Duration {
	if len(groups) == 0 {
		return 0
	}
	first := slices.MinFunc(groups, func(a, b redislog.LaggingGroup) int { return cmp.Compare(a.Wait, b.Wait) })
	if first.Wait < shortestRest {
		return 0
	}
	return first.Wait
}

// Serve calls Pass until no group is late, or all late groups can [Filler.Rest].
func (f *Filler) Serve(ctx context.Context) error {
	for moved := time.Now(); ; {
		late, progress, err := f.Pass(ctx)
		if progress {
			moved = time.Now()
			continue
		}
		if err != nil || !late || f.Rest() > 0 {
			return err
		}
		if f.Idle != nil {
			if err := f.Idle(ctx); err != nil {
				return err
			}
		}
		if supervise.Wait(ctx, min(max(time.Since(moved)/10, shortPause), longPause)) != nil {
			return nil
		}
	}
}

// Pass adds a chunk to each late stream whose group has begun to read the newest one. late is
// true if a group is late, progress if a chunk was added or a group has returned to the live
// stream.
func (f *Filler) Pass(ctx context.Context) (late, progress bool, err error) {
	groups, err := f.Log.LaggingGroups(ctx)
	chunks := make(map[string]evtid.ID, len(groups))
	for _, g := range groups {
		began, known := f.lastChunk[g.Group]
		if !known || g.Filled.Less(began) { // the group is new here, or was moved back
			began = g.Filled
		}
		chunks[g.Group] = began
		if g.Read.Less(began) {
			continue
		}
		done, failed := f.next(ctx, g)
		if err == nil { // the other groups are served all the same
			err = failed
		}
		if done {
			chunks[g.Group] = g.Filled
			progress = true
		}
	}
	f.lastChunk = chunks
	f.settled = nil
	if err == nil && !progress {
		f.settled = groups
	}
	return len(groups) > 0, progress, err
}

// next adds the next chunk of a group, or lets the group return to the live stream.
func (f *Filler) next(ctx context.Context, g redislog.LaggingGroup) (done bool, err error) {
	owed := evtid.Later(g.Trimmed, g.Filled)
	if f.watermark.Less(owed) {
		if own, err := f.readWatermark(ctx); err != nil || !own {
			return false, err
		}
	}
	archived := evtid.Later(g.Filled, evtid.Earlier(f.watermark, owed))
	maxBytes, err := f.reserve(ctx, g)
	if err != nil {
		return false, err
	}
	if maxBytes == 0 {
		return false, nil
	}
	var records []evtlog.Record
	defer func() { f.release(maxBytes, records) }()
	records, err = f.read(ctx, g.Filled, archived, maxBytes)
	var lost []notice.Lost
	for gap := tier.AsGap(err); gap != nil; gap = tier.AsGap(err) {
		lost = append(lost, notice.Lost{Stream: f.Stream, Group: g.Group, After: gap.After, To: gap.To, Reason: "the archive has deleted or lost them before the group had read them"})
		records, err = f.read(ctx, gap.To, archived, maxBytes)
	}
	if err != nil || len(records) == 0 && g.Read.Less(g.Filled) {
		return false, err
	}
	if len(records) > 0 {
		done, err = f.Log.Fill(ctx, g, records)
	} else {
		done, err = f.Log.Return(ctx, g, owed)
	}
	if len(records) == 0 && archived.Less(owed) {
		lost = append(lost, notice.Lost{
			Stream: f.Stream, Group: g.Group, After: archived, To: owed,
			Reason: "trimmed by the retention policy before the group had read it, and no archive has it",
		})
	}
	if done {
		for _, l := range lost {
			f.Lost(l)
		}
	}
	return done, err
}

// readWatermark renews f.watermark. own is false if the stream was archived further: then another
// archive has its records, and the groups wait for a process with that one.
func (f *Filler) readWatermark(ctx context.Context) (own bool, err error) {
	published, err := f.Log.PublishedWatermark(ctx) // first, because it follows the archive's
	if err != nil {
		return false, err
	}
	var w evtid.ID
	if f.Archive != nil {
		w, err = f.Archive.Watermark(ctx, f.Stream)
	}
	if err != nil || w.Less(published) {
		return false, err
	}
	f.watermark = w
	return true, nil
}

// read returns the next chunk of (after, to]. A chunk below chunkBytes also has proportionally fewer records.
func (f *Filler) read(ctx context.Context, after, to evtid.ID, maxBytes int) ([]evtlog.Record, error) {
	if f.Archive == nil || !after.Less(to) {
		return nil, nil
	}
	records := make([]evtlog.Record, 0, chunkRecords*maxBytes/chunkBytes)
	size := 0
	for rec, err := range f.Archive.Read(ctx, f.Stream, archive.Range{After: after, To: to, AtLeast: to}) {
		if len(records) > 0 && tier.AsGap(err) != nil {
			break // the next chunk begins with it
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
