// Package lossdetector reports records that have disappeared from a stream: a failover
// or a restart of Redis lost them, or the stream was deleted.
//
// A Detector remembers records that were in the stream, and searches for them once a second. A
// loss reaches from the nearest record below a missing one to the nearest above it. gap.go
// decides, and lossdetector.go asks Redis and the archive.
//
// A Detector cannot know everything. Records that other processes appended since its last
// check may be lost without a trace. Without the archive, it also reports records that were
// archived or trimmed since its last check.
package lossdetector

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/storage/tier"
	"github.com/evtlog/evtlog/notice"
)

// Stream is the live stream that a [Detector] reads. *redislog.Log implements it.
type Stream interface {
	// Page and PageBefore return records with after < id <= to, oldest or newest first. Page
	// also returns the published watermark, as PublishedWatermark does.
	Page(ctx context.Context, after, to evtid.ID, n int) ([]evtlog.Record, evtid.ID, error)
	PageBefore(ctx context.Context, after, to evtid.ID, n int) ([]evtlog.Record, error)
	// PublishedWatermark returns the newest id that is known to be archived, Rewound what it was
	// when Redis last lost archived records, Trimmed the newest id that may have been trimmed.
	PublishedWatermark(ctx context.Context) (evtid.ID, error)
	Rewound(ctx context.Context) (evtid.ID, error)
	Trimmed(ctx context.Context) (evtid.ID, error)
	// Info returns the newest record, and the number of all records that were ever appended.
	Info(ctx context.Context) (redislog.StreamInfo, error)
	// Groups lists the groups, Pending the unacknowledged records of one.
	Groups(ctx context.Context) ([]redislog.GroupInfo, error)
	Group(name string) *redislog.Group
	// Restarts returns a number that changes with each start and failover of the server.
	Restarts() int64
}

const (
	// maxCommitted bounds the memory for commits while checks fail.
	maxCommitted = 200_000
	// maxFound bounds how many losses a Detector remembers, so that it reports none twice.
	maxFound = 100
	// maxPage is how many records are read at once.
	maxPage = 1000
)

// errPostponed ends a check that finds a loss above the archive's watermark. An archiver may have
// read the records before, or an append in flight may get an id among them: both get one second.
var errPostponed = errors.New("the report is left to the next check")

// Detector watches one stream. One goroutine calls Check; any may call Committed and Folded.
type Detector struct {
	name     evtlog.StreamName
	stream   Stream
	archive  archive.Archive
	observer notice.Observer

	// last is the newest record of the last check.
	last evtid.ID
	// restarts, and the number of records that there ever were, are those of the last check.
	restarts, added int64
	// counted is the newest id that added includes. It can be above last, which is read earlier.
	counted evtid.ID
	// postponed is true if the last check has found a loss, and left the report to the next one.
	postponed bool
	// found are the latest losses.
	found []gap
	// earlier are records of earlier checks.
	earlier sample
	// safe is the id up to which records were archived or trimmed at the last check, oldest the
	// first record above it, and rewound the mark of the archiver then.
	safe, oldest, rewound evtid.ID
	// released is the result of releasedUpTo for safe.
	released evtid.ID

	commits sync.Mutex
	// committed are both ends of the flushes since the last check.
	committed []evtid.ID
	// passed are the ids in front of each fold since the last check. The archiver has found no record there.
	passed []gap
}

// New returns the Detector of a stream. arch is nil in a process without the archive.
func New(name evtlog.StreamName, stream Stream, arch archive.Archive, observer notice.Observer) *Detector {
	return &Detector{
		name: name, stream: stream, archive: arch, observer: observer,
		restarts: max(stream.Restarts(), 1), // the first server counts as one
	}
}

// Committed remembers one end of a flush until the next check. It does not block.
func (d *Detector) Committed(id evtid.ID) {
	d.commits.Lock()
	defer d.commits.Unlock()
	if len(d.committed) == maxCommitted {
		d.committed = d.committed[:maxCommitted-1]
	}
	d.committed = append(d.committed, id)
}

// Folded notes that the record first has followed the watermark after into the archive. It does not block.
// A known record between the two is lost, even if a trim by evtlog has passed it since.
func (d *Detector) Folded(after, first evtid.ID) {
	d.commits.Lock()
	defer d.commits.Unlock()
	if len(d.passed) < maxCommitted {
		d.passed = append(d.passed, gap{after, first.Prev()})
	}
}

// foldHasPassedAny reports whether a fold has left out one of the ascending records.
func (d *Detector) foldHasPassedAny(known []evtid.ID) bool {
	d.commits.Lock()
	defer d.commits.Unlock()
	return slices.ContainsFunc(d.passed, func(g gap) bool {
		i, _ := slices.BinarySearchFunc(known, g.after.Next(), evtid.ID.Compare)
		return i < len(known) && g.has(known[i])
	})
}

// Postponed reports whether the last check has left a report to the next one.
func (d *Detector) Postponed() bool { return d.postponed }

// Check compares the stream with what was in it before, and emits a notice.Lost for the
// records that are gone. After an error, the next check finds the same loss.
func (d *Detector) Check(ctx context.Context) error {
	if err := d.check(ctx); err != nil && !errors.Is(err, errPostponed) {
		return fmt.Errorf("check for lost records in %s: %w", d.name, err)
	}
	return nil
}

func (d *Detector) check(ctx context.Context) error {
	// It is read first, so that a record is either known to the next check or still committed.
	info, err := d.stream.Info(ctx)
	if err != nil {
		return err
	}
	restarts := d.stream.Restarts()
	known := d.known()
	safe, oldest, rewound, err := d.marks(ctx)
	if err != nil {
		return err
	}
	released, err := d.releasedUpTo(ctx, safe)
	if err != nil {
		return err
	}
	lost := restarts != d.restarts || rewound != d.rewound || d.markMayRepeat() || beganAgain(d.added, info.EntriesAdded, gap{d.counted, info.Last}, known)
	if !lost {
		lost, err = d.missesAny(ctx, known)
		if err != nil {
			return err
		}
	}
	lost = lost || d.foldHasPassedAny(known) // after missesAny, which skips what a trim has passed meanwhile
	if lost && len(known) > 0 {
		if _, err := d.reportLost(ctx, known, known[len(known)-1]); err != nil {
			return err
		}
	}
	if err := d.checkOldest(ctx, safe, oldest); err != nil {
		return err
	}
	d.earlier = d.earlier.with(slices.DeleteFunc(known, d.isFound), gap{safe, info.Newest})
	d.safe, d.oldest, d.rewound = safe, oldest, rewound
	d.released = released
	d.postponed = false
	d.last = info.Newest
	d.restarts = restarts
	d.added, d.counted = info.EntriesAdded, info.Last
	d.commits.Lock()
	defer d.commits.Unlock()
	d.committed = slices.DeleteFunc(d.committed, func(id evtid.ID) bool { return !info.Newest.Less(id) })
	d.passed = slices.DeleteFunc(d.passed, func(g gap) bool { return !info.Newest.Less(g.to) })
	return nil
}

// markMayRepeat reports whether nothing was archived between the last rewind and the last check. Another
// loss then leaves the same mark, and a process without the archive could take it for a trim.
func (d *Detector) markMayRepeat() bool {
	return d.archive == nil && !d.rewound.IsZero() && !d.rewound.Less(d.safe)
}

// marks reads the ids that the next check compares with.
func (d *Detector) marks(ctx context.Context) (safe, oldest, rewound evtid.ID, err error) {
	safe, err = d.stream.PublishedWatermark(ctx)
	if err == nil && safe.IsZero() {
		safe, err = d.stream.Trimmed(ctx)
	}
	if err != nil {
		return safe, oldest, rewound, err
	}
	page, _, err := d.stream.Page(ctx, safe, evtid.Max, 1)
	if len(page) > 0 {
		oldest = page[0].ID
	}
	if err == nil {
		rewound, err = d.stream.Rewound(ctx)
	}
	return safe, oldest, rewound, err
}

// checkOldest reports what a foreign trim has removed. now is the first record above safe.
func (d *Detector) checkOldest(ctx context.Context, safe, now evtid.ID) error {
	if !d.oldest.IsZero() && d.oldest != now {
		if err := d.reportIfMissing(ctx, d.oldest, safe); err != nil {
			return err
		}
	}
	// safe may have passed d.oldest before that trim.
	if id, ok := d.earlier.first(gap{safe, cmp.Or(now, evtid.Max).Prev()}); ok {
		return d.reportIfMissing(ctx, id, safe)
	}
	return nil
}

// reportIfMissing reports a record that has disappeared without a trim by evtlog. It may be archived while newer
// ones are lost, so the known records up to safe are checked with it: the next check has forgotten them.
func (d *Detector) reportIfMissing(ctx context.Context, id, safe evtid.ID) error {
	ids := []evtid.ID{id}
	lost, err := d.missesAny(ctx, ids)
	if err != nil || !lost {
		return err
	}
	ids = append(ids, d.earlier.within(gap{id, safe})...)
	_, err = d.reportLost(ctx, ids, evtid.Later(d.last, id))
	return err
}

// known returns the records that have to be in the log, in order: the newest one of the last check,
// and those that a writer has named since.
func (d *Detector) known() []evtid.ID {
	d.commits.Lock()
	defer d.commits.Unlock()
	known := slices.Clone(d.committed)
	if !d.last.IsZero() {
		known = append(known, d.last)
	}
	slices.SortFunc(known, evtid.ID.Compare)
	return slices.Compact(known)
}

// missesAny reports whether records have disappeared without a trim. It is enough to check for the
// oldest and newest, for the oldest above a trim, and for those up to the last check: they may have been lost before it.
func (d *Detector) missesAny(ctx context.Context, known []evtid.ID) (bool, error) {
	passed := evtid.Max // the trim mark, while the last checked record is below it
	for i, id := range known {
		if i > 0 && d.last.Less(id) && i < len(known)-1 && !passed.Less(id) {
			continue
		}
		passed = evtid.Max
		at, err := newestUpTo(ctx, d.stream, id)
		if err != nil {
			return false, err
		}
		if at == id {
			continue
		}
		trimmed, err := d.stream.Trimmed(ctx)
		if err != nil {
			return false, err
		}
		rewound, err := d.stream.Rewound(ctx)
		if err != nil || !wasTrimmed(id, trimmed, rewound) {
			return true, err
		}
		passed = trimmed
		if d.archive == nil {
			continue
		}
		if lost, err := d.reportLost(ctx, known[i:i+1], known[len(known)-1]); err != nil || lost {
			return true, err
		}
	}
	return false, nil
}

// reportLost reports those of some records that are lost. They were in the stream, and they ascend.
// newest is the newest record that was there.
func (d *Detector) reportLost(ctx context.Context, ids []evtid.ID, newest evtid.ID) (lost bool, err error) {
	near, err := d.read(ctx, ids)
	if err != nil {
		return false, err
	}
	for _, id := range slices.Backward(ids) {
		if d.isFound(id) {
			lost = true
			continue
		}
		g, gone := near.gapAround(id, newest, d.found)
		if !gone {
			continue
		}
		if d.archive != nil && near.watermark.Less(g.to) && !d.postponed {
			d.postponed = true
			return true, errPostponed
		}
		lost = true
		d.report(g)
		d.reportOtherParts(near, id, newest)
	}
	return lost, nil
}

func (d *Detector) isFound(id evtid.ID) bool {
	return slices.ContainsFunc(d.found, func(g gap) bool { return g.has(id) })
}

// reportOtherParts reports the parts of the gap around a record that earlier losses have cut off,
// if it knows that they had a record.
func (d *Detector) reportOtherParts(near neighbourhood, id, newest evtid.ID) {
	whole, _ := near.gapAround(id, newest, nil)
	for id, ok := d.earlier.first(whole); ok; id, ok = d.earlier.first(whole) {
		part, _ := near.gapAround(id, newest, d.found)
		d.report(part)
		whole.after = id
	}
}

func (d *Detector) report(g gap) {
	d.earlier = slices.DeleteFunc(d.earlier, g.has)
	if g.after == d.safe { // the pending records below it may be gone, too
		g.after = d.released
	}
	d.found = append(d.found, g)
	if len(d.found) > maxFound {
		d.found = slices.Delete(d.found, 0, 1)
	}
	d.observer.Emit(notice.Lost{
		Stream: d.name, After: g.after, To: g.to, Uncertain: d.archive == nil,
		Reason: "redis does not have these records any more, and they are not known to be archived: a failover or restart lost them, or another program removed them",
	})
}

// read returns the records of the log from the first of ids to the last, and the nearest
// records on both sides. It asks the stream first: a record that is trimmed after that is in the archive
// by then.
func (d *Detector) read(ctx context.Context, ids []evtid.ID) (near neighbourhood, err error) {
	if d.archive != nil { // while it is away, nothing can be decided, and the range grows
		if _, err := d.archive.Watermark(ctx, d.name); err != nil {
			return near, err
		}
	}
	from, to := ids[0], ids[len(ids)-1]
	before, err := newestUpTo(ctx, d.stream, from)
	if err != nil {
		return near, err
	}
	near.ids = append(near.ids, before)
	size := min(len(ids)+1, maxPage)
	for after, more := from, true; more; {
		page, _, err := d.stream.Page(ctx, after, evtid.Max, size)
		if err != nil {
			return near, err
		}
		for _, r := range page {
			near.ids = append(near.ids, r.ID)
			after = r.ID
		}
		more = wire.PageFull(page, size) && !to.Less(after)
	}
	if d.archive != nil {
		if err := d.addArchived(ctx, from, to, &near); err != nil {
			return near, err
		}
		// The floor is read last. Below it, a missing record may have expired or been erased.
		f, err := d.archive.Floor(ctx, d.name)
		if err != nil {
			return near, err
		}
		near.trimmed = f.Dropped
	} else { // a later trim explains nothing: it may have passed over the hole
		near.trimmed = d.safe
	}
	slices.SortFunc(near.ids, evtid.ID.Compare)
	return near, nil
}

// addArchived adds the records of the archive. The watermark does not tell whether a record is
// archived: newer ones may have been archived since it was lost.
func (d *Detector) addArchived(ctx context.Context, from, to evtid.ID, near *neighbourhood) error {
	watermark, err := d.archive.Watermark(ctx, d.name)
	if err != nil || watermark.IsZero() {
		return err
	}
	f, err := d.archive.Floor(ctx, d.name)
	if err != nil {
		return err
	}
	near.watermark = watermark
	from = evtid.Later(from, f.Dropped)
	for r, err := range tier.SkipGaps(ctx, d.archive, d.name, archive.Range{After: f.Dropped, To: evtid.Earlier(from, watermark), AtLeast: watermark, Reverse: true}) {
		if err != nil {
			return err
		}
		near.ids = append(near.ids, r.ID)
		break
	}
	if !from.Less(watermark) {
		return nil
	}
	for r, err := range tier.SkipGaps(ctx, d.archive, d.name, archive.Range{After: from, To: watermark, AtLeast: watermark}) {
		if err != nil {
			return err
		}
		near.ids = append(near.ids, r.ID)
		if to.Less(r.ID) {
			break
		}
	}
	return nil
}

// newestUpTo returns the newest record of the stream at or below an id.
func newestUpTo(ctx context.Context, stream Stream, to evtid.ID) (evtid.ID, error) {
	page, err := stream.PageBefore(ctx, evtid.ID{}, to, 1)
	if err != nil || len(page) == 0 {
		return evtid.ID{}, err
	}
	return page[0].ID, nil
}

// releasedUpTo returns the id up to which Redis holds the only copy of no record. That is safe,
// unless a group of a stream without an archive has trimmed records pending.
func (d *Detector) releasedUpTo(ctx context.Context, safe evtid.ID) (evtid.ID, error) {
	if d.archive != nil || safe.IsZero() {
		return safe, nil
	}
	if archived, err := d.stream.PublishedWatermark(ctx); err != nil || !archived.IsZero() {
		return safe, err
	}
	groups, err := d.stream.Groups(ctx)
	for _, g := range groups {
		if g.Pending == 0 || !g.HasCatchUp {
			continue
		}
		oldest, err := d.stream.Group(g.Name).Pending(ctx, evtid.ID{}, 1, "", 0)
		if err != nil && !errors.Is(err, evtlog.ErrNoGroup) {
			return safe, err
		}
		if len(oldest) > 0 && !oldest[0].ID.IsZero() {
			safe = evtid.Earlier(safe, oldest[0].ID.Prev())
		}
	}
	return safe, err
}

// maxSample bounds a sample. Above it, a sample keeps fewer records, evenly spread in time.
const maxSample = 4096

// sample has records that earlier checks knew, and that were not archived, trimmed or reported
// since. They ascend. They prove a loss between the oldest and the newest record of a check.
type sample []evtid.ID

// with returns the sample with more records, and with only those in keep.
func (s sample) with(ids []evtid.ID, keep gap) sample {
	s = slices.DeleteFunc(append(s, ids...), func(id evtid.ID) bool { return !keep.has(id) })
	slices.SortFunc(s, evtid.ID.Compare)
	s = slices.Compact(s)
	if len(s) <= maxSample {
		return s
	}
	step := (s[len(s)-1].UnixMilli()-s[0].UnixMilli())/(maxSample/2) + 1
	thinned := sample{s[0]}
	for _, id := range s {
		if id.UnixMilli()-thinned[len(thinned)-1].UnixMilli() >= step {
			thinned = append(thinned, id)
		}
	}
	return thinned
}

// within returns the records in g.
func (s sample) within(g gap) []evtid.ID {
	return slices.DeleteFunc(slices.Clone(s), func(id evtid.ID) bool { return !g.has(id) })
}

// first returns the oldest record in g.
func (s sample) first(g gap) (id evtid.ID, ok bool) {
	if i := slices.IndexFunc(s, g.has); i >= 0 {
		return s[i], true
	}
	return id, false
}
