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
//
// A Detector only reports. It ignores streams with Commit durability, where nobody has seen the
// records that Redis can lose.
package lossdetector

import (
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
	// Epoch gives access to the traces that recoveries and trims have left in Redis.
	Epoch() *redislog.Epoch
	// Trimmed returns the newest ID that evtlog may have trimmed.
	Trimmed(ctx context.Context) (evtid.ID, error)
	// Info returns the newest record, and the number of all records that were ever appended.
	Info(ctx context.Context) (redislog.StreamInfo, error)
	// Groups and Group return the handles of all consumer groups and of one group.
	Groups() *redislog.Groups
	Group(name string) *redislog.Group
	// Restarts returns a number that changes with each start and failover of the server.
	Restarts() int64
}

const (
	// maxCommitted limits committedIDs, which keeps growing while checks fail.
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

// Detector detects lost records in one stream. [Detector.Committed] is safe for concurrent use.
// The other methods must be called from one goroutine.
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
	// hasCommit is true if the stream had Commit durability when Redis last stored its settings.
	hasCommit bool

	mu sync.Mutex // protects committedIDs
	// committedIDs contains the IDs passed to Committed that no check has covered yet.
	committedIDs []evtid.ID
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

	// unexplained counts the entries that other Redis clients have removed. It is not updated for an
	// archived stream, whose archiver reports those removals.
	unexplained int64

	// epoch and rolledBack are those of redislog.EpochInfo.
	epoch      string
	rolledBack evtid.ID
	// restarts is the result of Stream.Restarts.
	restarts int64
}

// mayHaveLostData reports whether Redis has restarted or needed a recovery since prev. The first epoch
// of a new stream does not count.
func (s streamState) mayHaveLostData(prev streamState) bool {
	return s.restarts != prev.restarts || s.rolledBack != prev.rolledBack || prev.epoch != "" && s.epoch != prev.epoch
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
	epoch, err := d.stream.Epoch().Info(ctx)
	if err != nil {
		return err
	}
	if epoch.HasSettings {
		d.hasCommit = epoch.Commit
	}
	if d.hasCommit {
		d.finishCheck(streamState{restarts: d.stream.Restarts()})
		return nil
	}
	now, err := d.readCounters(ctx, epoch)
	if err != nil {
		return err
	}
	known := d.knownIDs() // a record that is appended from here on is left to the next check
	if err := d.readMarks(ctx, &now); err != nil {
		return err
	}
	othersRemoved := now.unexplained != d.prev.unexplained && !d.prev.countedThrough.IsZero()
	appended := idRange{d.prev.countedThrough, now.countedThrough}
	suspect := othersRemoved || now.mayHaveLostData(d.prev) || counterWasReset(d.prev.entriesAdded, now.entriesAdded, appended, known)
	if err := d.checkRecords(ctx, known, suspect); err != nil {
		return err
	}
	if oldest := d.prev.oldestAtRisk; !oldest.IsZero() && oldest != now.oldestAtRisk {
		if err := d.checkRecords(ctx, []evtid.ID{oldest}, othersRemoved); err != nil {
			return err
		}
	}
	d.finishCheck(now)
	return nil
}

// finishCheck stores the state for the next check, and forgets the appends that it covers.
func (d *Detector) finishCheck(now streamState) {
	d.prev, d.postponed = now, false
	d.mu.Lock()
	defer d.mu.Unlock()
	d.committedIDs = slices.DeleteFunc(d.committedIDs, func(id evtid.ID) bool { return !now.newestRecord.Less(id) })
}

// readCounters returns the current state without the fields of readMarks. before must have been read
// before the call.
func (d *Detector) readCounters(ctx context.Context, before redislog.EpochInfo) (streamState, error) {
	info, err := d.stream.Info(ctx)
	if err != nil {
		return streamState{}, err
	}
	after, err := d.stream.Epoch().Info(ctx)
	if err != nil {
		return streamState{}, err
	}
	now := streamState{
		newestRecord: info.Newest, entriesAdded: info.EntriesAdded, countedThrough: info.Last, unexplained: d.prev.unexplained,
		epoch: after.Epoch, rolledBack: after.RolledBack, restarts: d.stream.Restarts(),
	}
	if after.Epoch == "" && after == before { // the counts are not comparable if evtlog trimmed in between
		now.unexplained = info.EntriesAdded - info.Length - after.Removed
	}
	return now, nil
}

// readMarks sets safeThrough, oldestAtRisk and releasedThrough.
func (d *Detector) readMarks(ctx context.Context, now *streamState) (err error) {
	now.safeThrough, err = d.stream.PublishedWatermark(ctx)
	if err != nil {
		return err
	}
	if now.safeThrough.IsZero() {
		now.safeThrough, err = d.stream.Trimmed(ctx)
		if err != nil {
			return err
		}
	}
	page, _, err := d.stream.Page(ctx, now.safeThrough, evtid.Max, 1)
	if err != nil {
		return err
	}
	if len(page) > 0 {
		now.oldestAtRisk = page[0].ID
	}
	now.releasedThrough, err = d.readReleasedThrough(ctx, now.safeThrough)
	return err
}

// checkRecords reports the lost records among the sorted ids. Unless the caller already suspects a
// loss, it begins with a cheaper check, which assumes that evtlog's trims hide no loss.
func (d *Detector) checkRecords(ctx context.Context, ids []evtid.ID, suspect bool) (err error) {
	if !suspect {
		suspect, err = d.anyMissing(ctx, ids)
		if err != nil {
			return err
		}
	}
	if !suspect || len(ids) == 0 {
		return nil
	}
	_, err = d.reportLost(ctx, ids, evtid.Later(d.prev.newestRecord, ids[len(ids)-1]))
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
		epoch, err := d.stream.Epoch().Info(ctx)
		if err != nil {
			return true, err
		}
		if !wasTrimmed(id, trimmed, epoch.RolledBack) {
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
	restarts := d.stream.Restarts()
	near, err := d.readNeighbourhood(ctx, ids)
	if err != nil {
		return false, err
	}
	if d.stream.Restarts() != restarts { // the survivors in the first pages may be lost by now
		return d.reportLost(ctx, ids, newest)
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
		d.reportOlderParts(near, id, newest)
	}
	return lost, nil
}

func (d *Detector) isReported(id evtid.ID) bool {
	return slices.ContainsFunc(d.reported, func(g idRange) bool { return g.contains(id) })
}

// reportOlderParts handles a gap around id that encloses earlier losses. Each of those began after a
// surviving record, which is now lost as well.
func (d *Detector) reportOlderParts(near neighbourhood, id, newest evtid.ID) {
	whole, _ := near.gapAround(id, newest, nil)
	for _, earlier := range slices.Clone(d.reported) {
		if whole.contains(earlier.after) && !d.isReported(earlier.after) {
			part, _ := near.gapAround(earlier.after, newest, d.reported)
			d.report(part)
		}
	}
}

func (d *Detector) report(g idRange) {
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
	groups, err := d.stream.Groups().List(ctx)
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
