// Package lossdetector reports records that have disappeared from a stream, for example because
// Redis restarted or failed over, or because another client trimmed or deleted the stream.
//
// A [Detector] remembers the IDs of some records that it knows were in Redis, and each check
// verifies that those records still exist. If a record is in neither Redis nor the archive, and
// evtlog did not remove it, the Detector reports the whole range between the nearest surviving
// records.
//
// Detection is best effort. A loss can go unnoticed if it affects only records that other processes
// appended since the previous check. A process without the archive may also report records that
// were in fact archived or trimmed since the previous check.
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

// Stream is the Redis stream that a [Detector] reads. *redislog.Log implements it.
type Stream interface {
	// Page and PageBefore return records with after < id <= to, oldest or newest first. Page
	// also returns the published watermark, as PublishedWatermark does.
	Page(ctx context.Context, after, to evtid.ID, n int) ([]evtlog.Record, evtid.ID, error)
	PageBefore(ctx context.Context, after, to evtid.ID, n int) ([]evtlog.Record, error)
	// PublishedWatermark returns the ID of the newest archived record, as stored in Redis.
	PublishedWatermark(ctx context.Context) (evtid.ID, error)
	// Rewound returns the watermark at the time when Redis last lost archived records.
	Rewound(ctx context.Context) (evtid.ID, error)
	// Trimmed returns the newest ID that evtlog may have trimmed.
	Trimmed(ctx context.Context) (evtid.ID, error)
	// Info returns the newest record, and the number of all records that were ever appended.
	Info(ctx context.Context) (redislog.StreamInfo, error)
	// Groups lists the consumer groups, and Group returns the handle of one group.
	Groups(ctx context.Context) ([]redislog.GroupInfo, error)
	Group(name string) *redislog.Group
	// Restarts returns a number that changes with each start and failover of the server.
	Restarts() int64
}

const (
	// maxCommitted limits committedIDs and archiveGaps, which keep growing while checks fail.
	maxCommitted = 200_000
	// maxReported is the number of losses that a Detector remembers to avoid duplicate reports.
	maxReported = 100
	// maxPage is the highest number of records that one command reads.
	maxPage = 1000
)

// errPostponed ends the first check that finds a loss above the watermark. The report waits for the
// next check, because an archiver may have read the records before Redis lost them, or an append in
// flight may still receive an ID in the range.
var errPostponed = errors.New("the report is left to the next check")

// Detector detects lost records in one stream. [Detector.Committed] and [Detector.Archived] are safe
// for concurrent use. The other methods must be called from one goroutine.
type Detector struct {
	name     evtlog.StreamName
	stream   Stream
	archive  archive.Archive
	observer notice.Observer

	// prev is the state of the stream at the last completed check.
	prev streamState
	// postponed is true if a check has found a loss and left the report to the next check.
	postponed bool
	// reported contains the most recently reported losses.
	reported []idRange
	// sample contains IDs that earlier checks knew to be in Redis.
	sample sample

	mu sync.Mutex // protects the fields below
	// committedIDs contains the IDs passed to Committed that no check has covered yet.
	committedIDs []evtid.ID
	// archiveGaps contains, for each recently archived batch, the range between the previous
	// watermark and the batch's first record. The archiver found no record in these ranges.
	archiveGaps []idRange
}

// streamState is what one check observed in Redis, for comparison by the next check. A record is at
// risk if evtlog has neither archived nor trimmed it, so that its disappearance would be a loss. While
// records are at risk, the IDs are normally ordered as follows:
//
//	releasedThrough <= safeThrough < oldestAtRisk <= newestRecord <= countedThrough
type streamState struct {
	// releasedThrough equals safeThrough, unless the stream has no archive and trimmed records are
	// still pending in a group. Redis keeps the only copies of those records, so releasedThrough
	// is then just below the oldest of them.
	releasedThrough evtid.ID
	// safeThrough is the newest ID that may leave the stream without being lost: the published
	// watermark or, if nothing is archived, the newest ID that evtlog may have trimmed.
	safeThrough evtid.ID
	// oldestAtRisk is the first record above safeThrough, or zero if there is none. A trim by
	// another client removes this record before any other record at risk.
	oldestAtRisk evtid.ID
	// newestRecord is the newest record in Redis. A failover loses this record first.
	newestRecord evtid.ID

	// entriesAdded is Redis's count of all records ever appended to the stream.
	entriesAdded int64
	// countedThrough is the newest ID that entriesAdded includes. It can be above newestRecord,
	// which is read earlier.
	countedThrough evtid.ID

	// rewindMark is the result of Stream.Rewound. A change shows that Redis has lost data.
	rewindMark evtid.ID
	// restarts is the result of Stream.Restarts.
	restarts int64
}

// New returns the Detector of a stream. arch is nil in a process without the archive.
func New(name evtlog.StreamName, stream Stream, arch archive.Archive, observer notice.Observer) *Detector {
	return &Detector{
		name: name, stream: stream, archive: arch, observer: observer,
		prev: streamState{restarts: max(stream.Restarts(), 1)}, // the server's first start counts as 1
	}
}

// Committed records that this process has appended id, so that the next check looks for the record.
// Call it with the first and the last ID of each group of records that were written together. It
// does not block.
func (d *Detector) Committed(id evtid.ID) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.committedIDs) == maxCommitted {
		d.committedIDs = d.committedIDs[:maxCommitted-1]
	}
	d.committedIDs = append(d.committedIDs, id)
}

// Archived records that a batch beginning with first was archived directly after the ID after. Any
// known record between the two IDs is lost, even if evtlog has since trimmed past it. Archived does
// not block.
func (d *Detector) Archived(after, first evtid.ID) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.archiveGaps) < maxCommitted {
		d.archiveGaps = append(d.archiveGaps, idRange{after, first.Prev()})
	}
}

// archiverSkippedAny reports whether the archiver has skipped any of the known IDs, which must be
// sorted.
func (d *Detector) archiverSkippedAny(known []evtid.ID) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.ContainsFunc(d.archiveGaps, func(g idRange) bool {
		i, _ := slices.BinarySearchFunc(known, g.after.Next(), evtid.ID.Compare)
		return i < len(known) && g.contains(known[i])
	})
}

// Postponed reports whether a suspected loss awaits confirmation by the next [Detector.Check].
func (d *Detector) Postponed() bool { return d.postponed }

// Check compares the stream with its state at the previous check, and emits a [notice.Lost] for
// each range of lost records. If Check fails, the next call still finds the same losses.
func (d *Detector) Check(ctx context.Context) error {
	if err := d.check(ctx); err != nil && !errors.Is(err, errPostponed) {
		return fmt.Errorf("cannot check %s for lost records: %w", d.name, err)
	}
	return nil
}

func (d *Detector) check(ctx context.Context) error {
	// Read the newest ID first. A record appended after this read stays in committedIDs for the
	// next check.
	info, err := d.stream.Info(ctx)
	if err != nil {
		return err
	}
	restarts := d.stream.Restarts()
	known := d.knownIDs()
	safeThrough, oldestAtRisk, rewindMark, err := d.readMarks(ctx)
	if err != nil {
		return err
	}
	releasedThrough, err := d.readReleasedThrough(ctx, safeThrough)
	if err != nil {
		return err
	}
	serverChanged := restarts != d.prev.restarts
	mayHaveRewound := rewindMark != d.prev.rewindMark || d.rewindMayBeHidden()
	appended := idRange{d.prev.countedThrough, info.Last}
	lossSuspected := serverChanged || mayHaveRewound || counterWasReset(d.prev.entriesAdded, info.EntriesAdded, appended, known)
	if !lossSuspected {
		lossSuspected, err = d.anyMissing(ctx, known)
		if err != nil {
			return err
		}
	}
	lossSuspected = lossSuspected || d.archiverSkippedAny(known) // must follow anyMissing, which ignores records below a concurrent trim
	if lossSuspected && len(known) > 0 {
		if _, err := d.reportLost(ctx, known, known[len(known)-1]); err != nil {
			return err
		}
	}
	if err := d.checkOldest(ctx, safeThrough, oldestAtRisk); err != nil {
		return err
	}
	d.sample = d.sample.with(slices.DeleteFunc(known, d.isReported), idRange{safeThrough, info.Newest})
	d.prev = streamState{
		releasedThrough: releasedThrough,
		safeThrough:     safeThrough,
		oldestAtRisk:    oldestAtRisk,
		newestRecord:    info.Newest,
		entriesAdded:    info.EntriesAdded,
		countedThrough:  info.Last,
		rewindMark:      rewindMark,
		restarts:        restarts,
	}
	d.postponed = false
	d.mu.Lock()
	defer d.mu.Unlock()
	d.committedIDs = slices.DeleteFunc(d.committedIDs, func(id evtid.ID) bool { return !info.Newest.Less(id) })
	d.archiveGaps = slices.DeleteFunc(d.archiveGaps, func(g idRange) bool { return !info.Newest.Less(g.to) })
	return nil
}

// rewindMayBeHidden reports whether a new loss could leave rewindMark unchanged, because nothing
// was archived between the last rewind and the previous check. A process without the archive could
// mistake such a loss for a trim.
func (d *Detector) rewindMayBeHidden() bool {
	return d.archive == nil && !d.prev.rewindMark.IsZero() && !d.prev.rewindMark.Less(d.prev.safeThrough)
}

// readMarks reads the current values of the streamState fields with the same names.
func (d *Detector) readMarks(ctx context.Context) (safeThrough, oldestAtRisk, rewindMark evtid.ID, err error) {
	safeThrough, err = d.stream.PublishedWatermark(ctx)
	if err != nil {
		return safeThrough, oldestAtRisk, rewindMark, err
	}
	if safeThrough.IsZero() {
		safeThrough, err = d.stream.Trimmed(ctx)
		if err != nil {
			return safeThrough, oldestAtRisk, rewindMark, err
		}
	}
	page, _, err := d.stream.Page(ctx, safeThrough, evtid.Max, 1)
	if err != nil {
		return safeThrough, oldestAtRisk, rewindMark, err
	}
	if len(page) > 0 {
		oldestAtRisk = page[0].ID
	}
	rewindMark, err = d.stream.Rewound(ctx)
	return safeThrough, oldestAtRisk, rewindMark, err
}

// checkOldest reports records that another client has trimmed. The arguments are the values that
// the current check has read.
func (d *Detector) checkOldest(ctx context.Context, safeThrough, oldestAtRisk evtid.ID) error {
	if !d.prev.oldestAtRisk.IsZero() && d.prev.oldestAtRisk != oldestAtRisk {
		if err := d.reportIfMissing(ctx, d.prev.oldestAtRisk, safeThrough); err != nil {
			return err
		}
	}
	// The previous oldestAtRisk may have been archived before the foreign trim, so check the sample
	// too.
	if id, ok := d.sample.first(idRange{safeThrough, cmp.Or(oldestAtRisk, evtid.Max).Prev()}); ok {
		return d.reportIfMissing(ctx, id, safeThrough)
	}
	return nil
}

// reportIfMissing reports losses if id has left Redis without a trim by evtlog. That record may be
// archived while newer records are lost, so the sampled IDs up to safeThrough are checked as well,
// before they are dropped from the sample.
func (d *Detector) reportIfMissing(ctx context.Context, id, safeThrough evtid.ID) error {
	ids := []evtid.ID{id}
	lost, err := d.anyMissing(ctx, ids)
	if err != nil {
		return err
	}
	if !lost {
		return nil
	}
	ids = append(ids, d.sample.within(idRange{id, safeThrough})...)
	_, err = d.reportLost(ctx, ids, evtid.Later(d.prev.newestRecord, id))
	return err
}

// knownIDs returns the sorted IDs that must be in the log: the newest record at the previous check,
// and committedIDs.
func (d *Detector) knownIDs() []evtid.ID {
	d.mu.Lock()
	defer d.mu.Unlock()
	known := slices.Clone(d.committedIDs)
	if !d.prev.newestRecord.IsZero() {
		known = append(known, d.prev.newestRecord)
	}
	slices.SortFunc(known, evtid.ID.Compare)
	return slices.Compact(known)
}

// anyMissing reports whether any of the sorted known records has left Redis without a trim by
// evtlog. Redis loses contiguous ranges, so it suffices to look up the oldest ID, the newest ID,
// and the first ID above a trim. IDs up to prev.newestRecord are all looked up, because they may
// have been lost before the previous check.
func (d *Detector) anyMissing(ctx context.Context, known []evtid.ID) (bool, error) {
	skipThrough := evtid.Max // lowered to the end of a trim when a lookup finds a trimmed record
	for i, id := range known {
		isInterior := i > 0 && i < len(known)-1
		if isInterior && d.prev.newestRecord.Less(id) && !skipThrough.Less(id) {
			continue
		}
		skipThrough = evtid.Max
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
		rewindMark, err := d.stream.Rewound(ctx)
		if err != nil {
			return true, err
		}
		if !wasTrimmed(id, trimmed, rewindMark) {
			return true, nil
		}
		skipThrough = trimmed
		if d.archive == nil {
			continue
		}
		lost, err := d.reportLost(ctx, known[i:i+1], known[len(known)-1])
		if err != nil {
			return true, err
		}
		if lost {
			return true, nil
		}
	}
	return false, nil
}

// reportLost searches Redis and the archive for the sorted ids, all of which were once in Redis,
// and reports the gap around each missing record. newest is the newest ID that is known to have
// been in Redis.
func (d *Detector) reportLost(ctx context.Context, ids []evtid.ID, newest evtid.ID) (lost bool, err error) {
	near, err := d.readNeighbourhood(ctx, ids)
	if err != nil {
		return false, err
	}
	for _, id := range slices.Backward(ids) {
		if d.isReported(id) {
			lost = true
			continue
		}
		g, gone := near.gapAround(id, newest, d.reported)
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

func (d *Detector) isReported(id evtid.ID) bool {
	return slices.ContainsFunc(d.reported, func(g idRange) bool { return g.contains(id) })
}

// reportOtherParts handles a gap around id that earlier reports have split into several parts. It
// reports each remaining part that contains a sampled ID.
func (d *Detector) reportOtherParts(near neighbourhood, id, newest evtid.ID) {
	whole, _ := near.gapAround(id, newest, nil)
	for id, ok := d.sample.first(whole); ok; id, ok = d.sample.first(whole) {
		part, _ := near.gapAround(id, newest, d.reported)
		d.report(part)
		whole.after = id
	}
}

func (d *Detector) report(g idRange) {
	d.sample = slices.DeleteFunc(d.sample, g.contains)
	if g.after == d.prev.safeThrough { // trimmed records that were still pending may also be lost
		g.after = d.prev.releasedThrough
	}
	d.reported = append(d.reported, g)
	if len(d.reported) > maxReported {
		d.reported = slices.Delete(d.reported, 0, 1)
	}
	d.observer.Emit(notice.Lost{
		Stream: d.name, After: g.after, To: g.to, Uncertain: d.archive == nil,
		Reason: "no longer in Redis and not known to be archived: lost in a failover or restart, or removed by another Redis client",
	})
}

// readNeighbourhood returns the surviving records from the first to the last of ids, and the
// nearest survivor on each side. It reads Redis before the archive, so that a record that is
// concurrently archived and trimmed is found in at least one of them.
func (d *Detector) readNeighbourhood(ctx context.Context, ids []evtid.ID) (near neighbourhood, err error) {
	if d.archive != nil { // fail early during an archive outage, instead of scanning a growing range in vain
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
		near.removedThrough = f.Dropped
	} else { // use the previous check's value, because a later trim may have passed over lost records
		near.removedThrough = d.prev.safeThrough
	}
	slices.SortFunc(near.ids, evtid.ID.Compare)
	return near, nil
}

// addArchived adds the archived records in and next to [from, to] to near. The records must be
// read, because the watermark can advance past a lost record.
func (d *Detector) addArchived(ctx context.Context, from, to evtid.ID, near *neighbourhood) error {
	watermark, err := d.archive.Watermark(ctx, d.name)
	if err != nil {
		return err
	}
	if watermark.IsZero() {
		return nil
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

// newestUpTo returns the newest ID in Redis at or below to, or the zero ID.
func newestUpTo(ctx context.Context, stream Stream, to evtid.ID) (evtid.ID, error) {
	page, err := stream.PageBefore(ctx, evtid.ID{}, to, 1)
	if err != nil {
		return evtid.ID{}, err
	}
	if len(page) == 0 {
		return evtid.ID{}, nil
	}
	return page[0].ID, nil
}

// readReleasedThrough returns the current value of streamState.releasedThrough.
func (d *Detector) readReleasedThrough(ctx context.Context, safeThrough evtid.ID) (evtid.ID, error) {
	if d.archive != nil || safeThrough.IsZero() {
		return safeThrough, nil
	}
	watermark, err := d.stream.PublishedWatermark(ctx)
	if err != nil {
		return safeThrough, err
	}
	if !watermark.IsZero() {
		return safeThrough, nil
	}
	groups, err := d.stream.Groups(ctx)
	for _, g := range groups {
		if g.Pending == 0 || !g.HasCatchUp {
			continue
		}
		oldest, err := d.stream.Group(g.Name).Pending(ctx, evtid.ID{}, 1, "", 0)
		if err != nil && !errors.Is(err, evtlog.ErrNoGroup) {
			return safeThrough, err
		}
		if len(oldest) > 0 && !oldest[0].ID.IsZero() {
			safeThrough = evtid.Earlier(safeThrough, oldest[0].ID.Prev())
		}
	}
	return safeThrough, err
}

// maxSample is the size above which a sample is thinned out evenly over time.
const maxSample = 4096

// sample is a sorted list of IDs that earlier checks knew, and that have not been archived, trimmed
// or reported since. It provides evidence of losses between the oldest and the newest record at
// risk.
type sample []evtid.ID

// with returns the sample with ids added, restricted to the range keep.
func (s sample) with(ids []evtid.ID, keep idRange) sample {
	s = slices.DeleteFunc(append(s, ids...), func(id evtid.ID) bool { return !keep.contains(id) })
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
func (s sample) within(g idRange) []evtid.ID {
	return slices.DeleteFunc(slices.Clone(s), func(id evtid.ID) bool { return !g.contains(id) })
}

// first returns the oldest record in g.
func (s sample) first(g idRange) (id evtid.ID, ok bool) {
	if i := slices.IndexFunc(s, g.contains); i >= 0 {
		return s[i], true
	}
	return id, false
}
