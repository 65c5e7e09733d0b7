package backup

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/storage/filestore"
	"github.com/evtlog/evtlog/internal/storage/segment"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// A Repair replaces damaged files and objects with intact ones. It takes the damaged records from
// another tier or from a backup, and stores a gap if neither contains them. It keeps each damaged
// original under another name. After an error or a crash, run the repair again.
type Repair struct {
	// Bucket is the location of the archive's bucket, or "".
	Bucket string
	// S3 is required if the bucket is in S3.
	S3 archive.S3Opener
	// Backup is the zero Store if there is no backup.
	Backup Store
	// RedisURL returns the URL of the operator's own Redis, or "". It is called only for a damaged block
	// that has no other copy, and may be nil.
	RedisURL func() (string, error)
	// InProcessRedis is true if the archive belongs to a data directory whose Redis ends with the process.
	InProcessRedis bool
	// DryRun fills in the results, and changes nothing.
	DryRun bool

	// Damaged lists the damaged files and objects, and Holes the affected records.
	Damaged []string
	Holes   []filestore.Hole
	// LostWAL is true if the archive file's write-ahead log was unusable, so that any stream may have lost
	// its newest records.
	LostWAL bool
}

// DamagedSuffix is added, together with some random letters, to the name of a damaged original.
const DamagedSuffix = ".damaged-"

func keptName(name string) string { return name + DamagedSuffix + rand.Text()[:8] }

// File repairs an archive file that is not in use, and then its bucket. A dry run also needs the disk
// space for a copy of a damaged file.
func (r *Repair) File(ctx context.Context, path string) error {
	path, err := filepath.EvalSymlinks(path)
	if err != nil {
		return err
	}
	rebuilt := path + ".repair"
	err = verifyFile(ctx, path)
	if errors.Is(err, archive.ErrCorrupt) {
		defer func() { _ = os.Remove(rebuilt) }()
		err = r.replaceFile(ctx, path, rebuilt)
		if r.DryRun {
			path = rebuilt
		}
	}
	if err != nil {
		return err
	}
	open := filestore.Open
	if r.DryRun {
		open = filestore.OpenReadOnly
	}
	file, err := open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	streams, err := file.Streams()
	if err != nil {
		return err
	}
	return r.Objects(ctx, file, streams)
}

func verifyFile(ctx context.Context, path string) error {
	tier.Progress(ctx, "verifying "+path)
	file, err := filestore.OpenReadOnly(path)
	if err != nil {
		return err
	}
	_, err = file.Verify(ctx)
	return errors.Join(err, file.Close())
}

// replaceFile writes the file rebuilt, and renames it to path unless this is a dry run.
func (r *Repair) replaceFile(ctx context.Context, path, rebuilt string) error {
	tier.Progress(ctx, "copying the intact records of "+path)
	damaged, err := filestore.OpenSalvage(path)
	if err != nil {
		return err
	}
	defer damaged.Close()
	for _, leftover := range []string{rebuilt, filestore.WALPath(rebuilt)} {
		if err := os.Remove(leftover); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	file, err := filestore.Open(rebuilt)
	if err != nil {
		return err
	}
	if err := errors.Join(r.rebuild(ctx, file, damaged), file.Close()); err != nil {
		return err
	}
	if !r.DryRun {
		// Windows cannot replace an open file. Elsewhere, keep the lock during the rename.
		if runtime.GOOS == "windows" {
			_ = damaged.Close()
		}
		if err := swapFiles(path, rebuilt); err != nil {
			return err
		}
	}
	r.Damaged = append(r.Damaged, path)
	r.Holes = append(r.Holes, damaged.Holes...)
	if damaged.LostWAL {
		r.LostWAL = true
		r.Damaged = append(r.Damaged, filestore.WALPath(path))
	}
	return nil
}

// swapFiles prefers a hard link, with which a crash cannot leave path without a file. It moves the
// write-ahead log last, because a repair that is run again needs the log for as long as the old file is in place.
func swapFiles(path, rebuilt string) error {
	kept := keptName(path)
	err := os.Link(path, kept)
	if err != nil {
		err = os.Rename(path, kept)
	}
	if err != nil {
		return err
	}
	if err := filestore.Rename(rebuilt, path); err != nil {
		return err
	}
	return filestore.MoveWAL(path, kept)
}

func (r *Repair) rebuild(ctx context.Context, file *filestore.Store, damaged *filestore.Salvage) error {
	err := damaged.CopyTo(ctx, file, func(stream archive.Stream, ids archive.Range) ([]evtlog.Record, error) {
		records, err := r.readBucket(ctx, stream, ids)
		if err != nil && !errors.Is(err, archive.ErrCorrupt) { // the damaged object is repaired next
			return nil, err
		}
		if ifEndsAt(records, ids.To) != nil {
			return records, nil
		}
		records, err = r.readBackup(ctx, stream.Name, ids)
		if err != nil {
			return nil, err
		}
		if ifEndsAt(records, ids.To) != nil {
			return records, nil
		}
		return r.findInRedis(ctx, stream.Name, ids)
	})
	if err != nil {
		return err
	}
	for _, stream := range damaged.Unindexed {
		if err := r.indexBucket(ctx, file, stream); err != nil {
			return err
		}
	}
	if damaged.LostWAL {
		holes, err := r.replaceWAL(ctx, file)
		if err != nil {
			return err
		}
		damaged.Holes = append(damaged.Holes, holes...)
	}
	_, err = file.Verify(ctx)
	return err
}

// indexBucket adds the keys of a stream's objects to the file's key index.
func (r *Repair) indexBucket(ctx context.Context, file *filestore.Store, stream evtlog.StreamName) error {
	if r.Bucket == "" {
		return fmt.Errorf("cannot rebuild the key index of %s: %w", stream, ErrBucketNeeded)
	}
	store := Store{Archive: file, Bucket: r.Bucket, S3: r.S3}
	if err := store.verifyObjects(ctx, stream); err != nil { // Restore would accept a missing object as lost
		return err
	}
	tiered, err := store.history()
	if err != nil {
		return err
	}
	_, err = tiered.Restore(ctx, stream)
	return err
}

// readBucket returns the uploaded copy of the records in ids, up to the first ID that no object covers.
func (r *Repair) readBucket(ctx context.Context, stream archive.Stream, ids archive.Range) (records []evtlog.Record, _ error) {
	if stream.Floor.Owner == 0 { // the stream was never uploaded
		return nil, nil
	}
	if r.Bucket == "" {
		return nil, fmt.Errorf("cannot look for a copy of the damaged records of %s: %w", stream.Name, ErrBucketNeeded)
	}
	b, err := openBucket(r.Bucket, r.S3)
	if err != nil {
		return nil, err
	}
	for ids.After.Less(ids.To) {
		file, err := b.find(ctx, stream.Name, ids.After.Next())
		if err != nil {
			return nil, err
		}
		if file == nil {
			break
		}
		if file.Owner != stream.Floor.Owner {
			return nil, otherArchiveError(stream.Name, r.Bucket)
		}
		some, err := file.Read(segment.Query{After: ids.After, To: ids.To})
		if err != nil {
			return nil, err
		}
		records = append(records, some...)
		ids.After = file.Last
	}
	return records, nil
}

// findInRedis returns Redis's copy of a block, or nil if that copy may be incomplete. The copy contains
// no erased record, because an erasure first moves the blocks to the bucket.
func (r *Repair) findInRedis(ctx context.Context, stream evtlog.StreamName, ids archive.Range) ([]evtlog.Record, error) {
	if r.RedisURL == nil || stream.IsInternal() {
		return nil, nil
	}
	url, err := r.RedisURL()
	if err != nil {
		return nil, err
	}
	if url == "" {
		return nil, nil
	}
	client, err := redislog.Open(ctx, redislog.Config{URL: url})
	if err != nil {
		return nil, fmt.Errorf("cannot look for a copy of the damaged records of %s: %w", stream, err)
	}
	defer client.Close()
	records, err := client.Log(stream).ArchivedCopy(ctx, redislog.Span{After: ids.After, To: ids.To})
	return ifEndsAt(records, ids.To), err
}

func otherArchiveError(stream evtlog.StreamName, bucket string) error {
	return fmt.Errorf("%w: the objects of %s in bucket %s belong to a different archive", ErrBucketNeeded, stream, bucket)
}

// find opens the segment that covers an ID, or returns nil.
func (b bucketReader) find(ctx context.Context, stream evtlog.StreamName, id evtid.ID) (*segment.File, error) {
	list, err := b.list(ctx, segment.Folder(stream))
	if err != nil {
		return nil, err
	}
	list = slices.DeleteFunc(list, func(o archive.Object) bool { return !prevOf(o).Less(id) })
	if len(list) == 0 {
		return nil, nil
	}
	file, err := b.open(ctx, list[len(list)-1])
	if err != nil {
		return nil, err
	}
	if file.Last.Less(id) {
		return nil, nil
	}
	return file, nil
}

// prevOf returns the ID after which a segment starts.
func prevOf(o archive.Object) evtid.ID {
	_, prev, _ := segment.ParseName(o.Name)
	return prev
}

// readBackup returns the backup's records in ids, or nil if the backup has a gap there.
func (r *Repair) readBackup(ctx context.Context, stream evtlog.StreamName, ids archive.Range) (records []evtlog.Record, _ error) {
	if r.Backup.Archive == nil {
		return nil, nil
	}
	tiered, err := r.Backup.Tiered()
	if err != nil {
		return nil, err
	}
	ids.After = evtid.Later(ids.After, evtid.ID{}.Next()) // a read from the zero ID would not report deleted records
	for record, err := range tiered.Read(ctx, stream, ids) {
		if tier.AsGap(err) != nil {
			return nil, nil
		}
		if err != nil { // not wrapped, so that it is not taken for damage in the archive
			return nil, fmt.Errorf("cannot read the backup: %s", err.Error())
		}
		records = append(records, record)
	}
	return records, nil
}

// ifEndsAt returns records if the newest has the ID last, and otherwise nil. A copy without that record
// is too old, or belongs to another history.
func ifEndsAt(records []evtlog.Record, last evtid.ID) []evtlog.Record {
	if len(records) == 0 || records[len(records)-1].ID != last {
		return nil
	}
	return records
}
