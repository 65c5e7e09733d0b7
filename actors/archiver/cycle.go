package archiver

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/notice"
)

// This file implements the archiver's cycle: synchronise the watermark, archive new records in
// batches, and trim Redis. The watermark is the ID of the newest archived record. To publish the
// watermark is to store a copy of it in Redis.
// errRestartCycle means that the cycle's view of the watermark is out of date, because another
// process has archived or published, or Redis has failed over.
var errRestartCycle = errors.New("restart the cycle")

// runCycle synchronises the watermark, archives up to about maxCycleBytes, and trims. If goal is
// not zero, runCycle ignores Config.Batch and continues until goal is archived.
func (a *Archiver) runCycle(ctx context.Context, goal evtid.ID) error {
	err := a.cycleUntilDone(ctx, goal)
	if err != nil {
		a.cycle = cycleState{} // the retry follows a backoff, so it needs a new trim point
	}
	return err
}

func (a *Archiver) cycleUntilDone(ctx context.Context, goal evtid.ID) error {
	if err := a.holdLease(ctx); err != nil {
		return err
	}
	for {
		more, err := a.tryCycle(ctx, !goal.IsZero())
		if errors.Is(err, errRestartCycle) {
			continue
		}
		if err != nil {
			return err
		}
		reached := !a.cycle.hasBacklog || !a.watermark.Less(goal)
		if reached && !more {
			return nil
		}
	}
}

// tryCycle runs each step of a cycle once. more is true if further archived records may be due for
// trimming.
func (a *Archiver) tryCycle(ctx context.Context, force bool) (more bool, err error) {
	if err := a.syncWatermark(ctx); err != nil {
		return false, err
	}
	through, more, err := a.findTrimPoint(ctx)
	if err != nil {
		return false, err
	}
	through = evtid.Later(through, a.takeEviction())
	before := a.watermark
	if err := a.archive(ctx, force || a.watermark.Less(through)); err != nil {
		return false, err
	}
	if a.watermark != before {
		a.appendCount.Store(0)
		a.cfg.OnPublish()
	}
	if err := a.checkHead(ctx); err != nil {
		return false, err
	}
	err = a.trim(ctx, evtid.Earlier(through, a.watermark))
	more = more && a.trimFinder.Held == nil && !a.watermark.Less(through)
	if !more { // while trimming is behind, a full cycle stays full and archives only one batch
		a.cycle.bytes = 0
	}
	return more, err
}

// findTrimPoint returns the results of [trimming.Finder.Find], which it caches during a backlog.
func (a *Archiver) findTrimPoint(ctx context.Context) (through evtid.ID, more bool, err error) {
	if !a.cycle.hasBacklog || !a.watermark.Less(a.cycle.trimPoint) {
		a.cycle.trimPoint, a.cycle.moreToTrim, err = a.trimFinder.Find(ctx, a.log, a.cfg.Keep, 1)
	}
	return a.cycle.trimPoint, a.cycle.moreToTrim, err
}

// syncWatermark reads the archive's watermark, and publishes it if the published watermark is
// lower.
func (a *Archiver) syncWatermark(ctx context.Context) error {
	a.inSync = false
	watermark, err := a.arch.Watermark(ctx, a.cfg.Stream)
	if err != nil {
		return err
	}
	if a.unconfirmed.last == watermark && !watermark.IsZero() {
		// The archive stored the last batch although the append appeared to fail. Publishing the
		// batch now, if that is still possible, avoids a rewind and its redeliveries.
		if _, err := a.log.Publish(ctx, a.unconfirmed.batch, a.unconfirmed.prev, watermark); err != nil {
			return err
		}
	}
	a.unconfirmed = sentBatch{}
	published, err := a.rewind(ctx, watermark)
	if err != nil {
		return err
	}
	if watermark.Less(published) {
		return &WatermarkRegressionError{Stream: a.cfg.Stream, Watermark: watermark, Published: published}
	}
	if !a.downtimeChecked {
		if err := a.checkDowntime(ctx, watermark); err != nil {
			return err
		}
	}
	a.watermark, a.inSync = watermark, true
	a.downtimeChecked = true
	return nil
}

// Rewind repairs Redis after it may have lost archived records. watermark is the ID of the newest
// record in the archive. If Redis stores a lower watermark, Rewind raises it and moves the consumer
// groups back, so that they read the records in between from the archive. Rewind needs neither the
// archiving lease nor a running actor.
func (a *Archiver) Rewind(ctx context.Context, watermark evtid.ID) error {
	defer a.NotifyCatchUp()
	_, err := a.withOwnState().rewind(ctx, watermark)
	return err
}

// rewind implements Rewind, and returns the previous published watermark.
func (a *Archiver) rewind(ctx context.Context, watermark evtid.ID) (published evtid.ID, err error) {
	r, err := a.log.Compare(ctx, watermark)
	if err != nil {
		return evtid.ID{}, err
	}
	if !r.Empty() {
		a.uncheckedRewinds = append(a.uncheckedRewinds, r.Span)
		// The records of a deleted stream are expected to be missing from Redis.
		floor, err := a.arch.Floor(ctx, a.cfg.Stream)
		knownDeleted := err == nil && !floor.Deleted.Less(r.To)
		if !knownDeleted {
			a.cfg.Observer.Emit(notice.Rewound{Stream: a.cfg.Stream, After: r.After, To: r.To})
		}
		a.NotifyCatchUp()
		a.cfg.OnPublish()
	}
	for _, group := range r.Skipped {
		a.reportSkipped(redislog.SkippedGroup{Group: group, Span: r.Span}, "possibly lost in a Redis restart or failover", true)
	}
	for ; len(a.uncheckedRewinds) > 0; a.uncheckedRewinds = a.uncheckedRewinds[1:] {
		if err := a.reportBelowWatermark(ctx, a.uncheckedRewinds[0]); err != nil {
			return evtid.ID{}, err
		}
	}
	return r.Published, nil
}

// trim removes the archived records at or below through from Redis.
func (a *Archiver) trim(ctx context.Context, through evtid.ID) error {
	if through.IsZero() {
		return nil
	}
	res, err := a.log.TrimThrough(ctx, through, a.watermark)
	a.trimFinder.Held = res.Held
	if res.Removed > 0 {
		a.cfg.Observer.Emit(notice.Trimmed{Stream: a.cfg.Stream, Through: res.Through, Removed: res.Removed})
		a.NotifyCatchUp()
	}
	for _, s := range res.Skipped {
		a.reportSkipped(s, "trimmed", false)
	}
	var moved *redislog.WatermarkError
	if errors.As(err, &moved) {
		return errRestartCycle
	}
	return err
}

// reportSkipped reports records as lost to a group that only other Redis clients consume, because
// such a group does not read a catch-up stream.
func (a *Archiver) reportSkipped(s redislog.SkippedGroup, why string, uncertain bool) {
	lost := s.Lost(a.cfg.Stream, why+" before the group finished them (the archive contains them, but only other Redis clients use this group)")
	lost.Uncertain = lost.Uncertain || uncertain
	a.reportLost(lost)
}

// maxCycleBytes is the amount of archived data after which the archiver stops to trim. Without this
// limit, a stream whose appends outpace the archiver would never be trimmed.
const maxCycleBytes = 16 << 20

// cycleState tracks the archiving between two trims.
type cycleState struct {
	bytes int
	// hasBacklog is true if archiving stopped at maxCycleBytes before the end of the stream.
	hasBacklog bool
	// trimPoint and moreToTrim cache the last result of Finder.Find, which reads many records.
	// During a backlog, the result is reused until the watermark reaches trimPoint.
	trimPoint  evtid.ID
	moreToTrim bool
}

func (s *cycleState) add(batch redislog.Batch) {
	for _, r := range batch.Records {
		s.bytes += evtlog.Size(r.Fields)
	}
}

// isFull reports whether a trim is due.
func (s *cycleState) isFull() bool { return s.bytes >= maxCycleBytes }

// maxBatchRecords limits the number of records in a batch. Log.ReadBatch also limits the batch's
// size in bytes.
const maxBatchRecords = 10_000

// maxDeferredCycles is the number of cycles that may put off archiving to wait for Config.Batch
// records. With default intervals of up to 1.1 s, a record is then archived within 10 s.
const maxDeferredCycles = 8

// sentBatch is a batch that was sent to the archive to be appended after prev. last is its last ID.
type sentBatch struct {
	batch      redislog.Batch
	prev, last evtid.ID
}

// archive appends the records above the watermark to the archive in batches, until none remain or
// maxCycleBytes is reached. Unless force is true, it leaves fewer than Config.Batch records in
// Redis for up to maxDeferredCycles calls.
func (a *Archiver) archive(ctx context.Context, force bool) error {
	force = force || a.cycle.hasBacklog || a.deferredCycles >= maxDeferredCycles
	a.cycle.hasBacklog = false
	a.steps.next()
	defer a.steps.stop()
	batch, err := a.readBatch(ctx, a.watermark)
	batch = truncateAfter(a.lastSentID, batch)
	for err == nil {
		if len(batch.Records) == 0 {
			a.deferredCycles = 0
			return nil
		}
		if !force && !batch.More && len(batch.Records) < a.cfg.Batch {
			a.deferredCycles++
			return nil
		}
		a.cycle.add(batch)
		if a.cycle.isFull() && batch.More {
			a.cycle.hasBacklog = true
			return a.archiveBatch(ctx, batch)
		}
		batch, err = a.archiveAndPrefetch(ctx, batch)
		a.steps.next()
	}
	return err
}

// archiveAndPrefetch archives a batch while it concurrently reads the next batch from Redis.
func (a *Archiver) archiveAndPrefetch(ctx context.Context, batch redislog.Batch) (next redislog.Batch, err error) {
	if !batch.More {
		return next, a.archiveBatch(ctx, batch)
	}
	last := batch.Records[len(batch.Records)-1].ID
	read := make(chan error, 1)
	var ahead redislog.Batch
	go func() {
		read <- supervise.Catch(func() (err error) {
			ahead, err = a.readBatch(ctx, last)
			return err
		})
	}()
	defer func() { // the read must end before the next cycle, even after a panic
		err = errors.Join(err, <-read)
		next = ahead
	}()
	return next, a.archiveBatch(ctx, batch)
}

// archiveBatch appends a batch to the archive and publishes the new watermark.
func (a *Archiver) archiveBatch(ctx context.Context, batch redislog.Batch) error {
	if err := a.holdLease(ctx); err != nil {
		return err
	}
	if err := a.checkBatch(ctx, batch); err != nil {
		return err
	}
	prev, last := a.watermark, batch.Records[len(batch.Records)-1].ID
	a.unconfirmed = sentBatch{batch: batch, prev: prev, last: last}
	a.lastSentID = last
	a.inSync = false
	began := time.Now()
	watermark, err := a.arch.Append(ctx, a.cfg.Stream, prev, batch.Records)
	if errors.Is(err, archive.ErrConflict) {
		return errRestartCycle
	}
	if err != nil {
		return err
	}
	if watermark != last {
		return errRestartCycle
	}
	if a.cfg.Memory != nil {
		a.cfg.Memory.NoteProgress()
	}
	a.cfg.OnArchive(prev, batch.Records[0].ID)
	a.cfg.Observer.Emit(notice.Archived{Stream: a.cfg.Stream, After: prev, To: watermark, Records: len(batch.Records), Took: time.Since(began)})
	published, err := a.log.Publish(ctx, batch, prev, watermark)
	if err != nil {
		return err
	}
	if !published {
		return errRestartCycle
	}
	a.watermark, a.inSync = watermark, true
	a.unconfirmed = sentBatch{}
	return nil
}

// readBatch returns the next records to archive. It reports and omits records from other Redis
// clients that have no valid evtlog ID or are too large for the archive.
func (a *Archiver) readBatch(ctx context.Context, after evtid.ID) (batch redislog.Batch, err error) {
	for {
		batch, err = a.log.ReadBatch(ctx, after, maxBatchRecords)
		if err != nil {
			a.reportForeign(batch.Foreign)
			return batch, err
		}
		if len(batch.Records) == 0 {
			a.reportForeign(batch.Foreign)
			return batch, nil
		}
		if batch.More {
			batch = withoutPartialAppend(after, batch)
		}
		after = batch.Records[len(batch.Records)-1].ID
		batch.Records = slices.DeleteFunc(batch.Records, func(r evtlog.Record) bool {
			tooLarge := evtlog.CheckSize(r.Fields) != nil
			if tooLarge {
				batch.Foreign = append(batch.Foreign, redislog.Entry{Record: r, Raw: r.ID.Entry()})
			}
			return tooLarge
		})
		a.reportForeign(batch.Foreign)
		if len(batch.Records) > 0 || !batch.More {
			return batch, nil
		}
	}
}

// withoutPartialAppend removes a possibly incomplete atomic append from the end of a full batch, so
// that the append is archived as a whole in the next batch. The result is never empty, because a
// full batch is larger than any atomic append.
func withoutPartialAppend(after evtid.ID, batch redislog.Batch) redislog.Batch {
	return firstRecords(wire.CompleteLen(after, batch.Records), batch)
}

// truncateAfter removes the records after last, if the batch contains that ID.
func truncateAfter(last evtid.ID, batch redislog.Batch) redislog.Batch {
	i := slices.IndexFunc(batch.Records, func(r evtlog.Record) bool { return r.ID == last })
	if i < 0 || i == len(batch.Records)-1 {
		return batch
	}
	return firstRecords(i+1, batch)
}

// firstRecords truncates a batch to its first n records.
func firstRecords(n int, batch redislog.Batch) redislog.Batch {
	batch.Records, batch.More = batch.Records[:n], true
	last := batch.Records[len(batch.Records)-1].ID.Entry()
	batch.Foreign = slices.DeleteFunc(batch.Foreign, func(e redislog.Entry) bool { return redislog.LessEntry(last, e.Raw) })
	return batch
}

// reportForeign emits one notice for each record that cannot be archived and has not been reported
// yet.
func (a *Archiver) reportForeign(foreign []redislog.Entry) {
	slices.SortFunc(foreign, func(x, y redislog.Entry) int {
		if redislog.LessEntry(x.Raw, y.Raw) {
			return -1
		}
		return 1
	})
	for _, e := range foreign {
		if redislog.LessEntry(a.lastForeignEntry, e.Raw) {
			a.lastForeignEntry = e.Raw
			a.cfg.Observer.Emit(notice.ForeignRecord{Stream: a.cfg.Stream, Entry: e.Raw, Fields: e.Fields})
		}
	}
}

// steps lets other goroutines wait for the batches that the archiver has read. In each step, the
// archiver appends one batch and reads the next.
type steps struct {
	// current is closed at the end of the step. It is nil while no batch is in flight.
	current atomic.Pointer[chan struct{}]
}

// next ends the current step, if there is one, and begins another.
func (s *steps) next() { s.replace(new(make(chan struct{}))) }

// stop ends the current step.
func (s *steps) stop() { s.replace(nil) }

func (s *steps) replace(step *chan struct{}) {
	if ended := s.current.Swap(step); ended != nil {
		close(*ended)
	}
}

// WaitForBatchesInFlight waits until every batch that the archiver has already read from Redis has
// been archived or has failed. After Redis loses data, the records of such a batch can briefly be
// missing from both Redis and the archive.
func (a *Archiver) WaitForBatchesInFlight(ctx context.Context) error {
	for range 2 { // the batch that this step reads is appended in the next step
		step := a.steps.current.Load()
		if step == nil {
			return nil
		}
		select {
		case <-*step:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}
