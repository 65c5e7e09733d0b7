package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/filestore"
	"github.com/evtlog/evtlog/internal/storage/segment"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// Objects repairs the bucket of an intact archive. No program may use the streams meanwhile. A missing
// object is an error, because the usual cause is a wrong bucket.
func (r *Repair) Objects(ctx context.Context, local archive.Archive, streams []archive.Stream) error {
	if r.Bucket == "" {
		return nil
	}
	store := Store{Archive: local, Bucket: r.Bucket, S3: r.S3}
	var errs []error
	for _, stream := range streams {
		if stream.Name.IsInternal() && !stream.Name.IsTombstones() {
			continue
		}
		tier.Progress(ctx, fmt.Sprintf("verifying the objects of %s", stream.Name))
		err := store.verifyObjects(ctx, stream.Name)
		if errors.Is(err, archive.ErrCorrupt) {
			err = r.repairStream(ctx, store, stream.Name)
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

func (r *Repair) repairStream(ctx context.Context, store Store, stream evtlog.StreamName) error {
	archived, err := store.bounds(ctx, stream)
	if err != nil {
		return err
	}
	b, err := openBucket(r.Bucket, r.S3)
	if err != nil {
		return err
	}
	list, err := b.list(ctx, segment.Folder(stream))
	if err != nil {
		return err
	}
	var repairs []*objectRepair
	for i, o := range list {
		footer, err := b.verify(ctx, o)
		if err != nil && !errors.Is(err, archive.ErrCorrupt) {
			return err
		}
		if archived.Owner == 0 || ownersDiffer(footer.Owner, archived.Owner) {
			return otherArchiveError(stream, r.Bucket)
		}
		if err == nil {
			continue
		}
		// Without its footer, the newest segment can end at the floor, because the rest is uploaded again.
		footer = segment.Footer{Prev: prevOf(o), Last: evtid.Later(prevOf(o), archived.Dropped), Owner: archived.Owner}
		if i+1 < len(list) {
			footer.Last, footer.Closed = prevOf(list[i+1]), true
		}
		repairs = append(repairs, &objectRepair{repair: r, local: store.Archive, stream: stream, floor: archived.Floor, object: o, footer: footer})
	}
	for _, repair := range repairs {
		if err := repair.run(ctx, b); err != nil {
			return fmt.Errorf("cannot repair object %s: %w", repair.object.Name, err)
		}
	}
	return nil
}

// An objectRepair rewrites one damaged segment.
type objectRepair struct {
	repair *Repair
	local  archive.Archive
	stream evtlog.StreamName
	floor  archive.Floor
	object archive.Object
	// footer is inferred from the names of the objects, until the stored footer proves readable.
	footer segment.Footer
	holes  []filestore.Hole
}

func (o *objectRepair) run(ctx context.Context, b bucketReader) error {
	original, err := b.Get(ctx, o.object, 0, o.object.Size)
	if err != nil {
		return err
	}
	records, damaged, err := o.salvage(original)
	if err != nil {
		return err
	}
	o.footer.Deleted = evtid.Later(o.footer.Deleted, o.floor.Deleted)
	for _, ids := range tier.Narrow(archive.Range{After: o.footer.Deleted, To: evtid.Max}, damaged) {
		found, err := o.findCopies(ctx, ids)
		if err != nil {
			return err
		}
		records = append(records, found...)
	}
	records = slices.DeleteFunc(records, func(r evtlog.Record) bool { return !o.footer.Deleted.Less(r.ID) })
	slices.SortFunc(records, func(a, b evtlog.Record) int { return a.ID.Compare(b.ID) })
	records = slices.CompactFunc(records, func(a, b evtlog.Record) bool { return a.ID == b.ID }) // an intact record may also have a copy
	erased, err := allTombstones(ctx, o.local, o.stream)
	if err != nil {
		return err
	}
	records = slices.DeleteFunc(records, erased.Covers) // the backup may be older than an erasure
	if !o.repair.DryRun {
		if err := o.store(ctx, b, original, records); err != nil {
			return err
		}
	}
	o.repair.Damaged = append(o.repair.Damaged, o.object.Name)
	o.repair.Holes = append(o.repair.Holes, o.holes...)
	return nil
}

// salvage returns the intact records and the damaged ranges of IDs.
func (o *objectRepair) salvage(data []byte) ([]evtlog.Record, []archive.Span, error) {
	file, err := openFetched(o.object.Name, data)
	if errors.Is(err, archive.ErrCorrupt) {
		return nil, []archive.Span{{First: o.footer.Prev.Next(), Last: o.footer.Last}}, nil
	}
	if err != nil {
		return nil, nil, err
	}
	o.footer = file.Footer
	return file.Salvage()
}

// findCopies returns the records in ids that the backup or the archive contains.
func (o *objectRepair) findCopies(ctx context.Context, ids archive.Range) (records []evtlog.Record, err error) {
	dropped := archive.Range{After: ids.After, To: evtid.Earlier(ids.To, o.floor.Dropped)}
	if dropped.After.Less(dropped.To) {
		if len(tier.Narrow(dropped, o.floor.Lost)) == 0 { // a gap is permanent
			records, err = o.findDropped(ctx, dropped)
		}
		if err != nil {
			return nil, err
		}
		o.holes = append(o.holes, filestore.Hole{Stream: o.stream, After: dropped.After, To: dropped.To, Recovered: len(records) > 0})
		ids.After = dropped.To
	}
	if !ids.After.Less(ids.To) {
		return records, nil
	}
	ids.AtLeast = ids.To
	for record, err := range tier.SkipGaps(ctx, o.local, o.stream, ids) {
		if err != nil {
			return nil, err
		}
		records = append(records, record)
	}
	o.holes = append(o.holes, filestore.Hole{Stream: o.stream, After: ids.After, To: ids.To, Recovered: true})
	return records, nil
}

// findDropped returns the backup's copy of the records in ids, or nil if that copy is incomplete. The
// record ids.To may have been erased, in which case a backup that knows that ID is complete without it.
func (o *objectRepair) findDropped(ctx context.Context, ids archive.Range) ([]evtlog.Record, error) {
	records, err := o.repair.readBackup(ctx, o.stream, ids)
	if err != nil {
		return nil, err
	}
	if len(records) == 0 {
		return nil, nil
	}
	inBackup, err := o.repair.Backup.bounds(ctx, o.stream)
	if err != nil {
		return nil, err
	}
	if ids.To == inBackup.Dropped || ids.To == inBackup.watermark {
		return records, nil
	}
	return ifEndsAt(records, ids.To), nil
}

// store replaces the object last, because readers find gaps only in the archive's floor, and would
// silently skip the records that an intact object lacks.
func (o *objectRepair) store(ctx context.Context, b bucketReader, original []byte, records []evtlog.Record) error {
	var lost []archive.Span
	for _, hole := range o.holes {
		if !hole.Recovered {
			lost = append(lost, archive.Span{First: hole.After.Next(), Last: hole.To})
		}
	}
	for _, gap := range tier.Narrow(archive.Range{After: o.footer.Prev, To: o.footer.Last}, slices.Concat(o.floor.Lost, lost)) {
		o.footer.Lost = tier.Union(append(o.footer.Lost, archive.Span{First: gap.After.Next(), Last: gap.To}))
	}
	data, err := segment.Encode(o.footer, records)
	if err != nil {
		return err
	}
	if err := b.Put(ctx, archive.Object{Name: keptName(o.object.Name)}, original); err != nil {
		return err
	}
	if o.footer.Last == o.footer.Prev {
		return b.Delete(ctx, o.object.Name)
	}
	if err := o.local.Drop(ctx, o.stream, archive.Floor{Lost: lost}); err != nil {
		return err
	}
	return b.Put(ctx, o.object, data)
}
