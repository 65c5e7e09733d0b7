// Package archive defines [Archive], the durable store to which the runtime copies records before
// trimming them from Redis.
//
// Package archive/archivefile stores an archive in a local file, and package archive/replica
// replicates an archive with Raft. Package archive/history extends either with a bucket: long-term
// storage in S3 or in a directory. Most programs only open an archive and assign it to
// runtime.StreamConfig.Archive. They then read through the runtime, which also returns the records
// that are not archived yet.
//
// Two boundaries describe each stream. The watermark is the ID of the newest archived record, and
// the [Floor] marks the old records that the archive no longer stores. Neither ever moves
// backwards.
package archive

import (
	"context"
	"errors"
	"fmt"
	"iter"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
)

// An Archive durably stores the records of any number of streams. For each stream, it holds the
// records above the stream's [Floor], up to and including the watermark. The watermark is the ID of
// the newest appended record, or the highest ID in the floor if that is higher.
//
// All methods are safe for concurrent use.
type Archive interface {
	// Append stores records and advances the stream's watermark from prev to the ID of the last
	// record. It returns the new watermark once the records are durable. The IDs must be ascending
	// and greater than prev. Batches of up to 4 MiB perform best. Append neither modifies nor
	// retains the records.
	//
	// If the watermark is not prev, Append stores nothing and returns a [*ConflictError], except
	// that retrying a call with the same arguments succeeds. Invalid arguments cause [ErrRejected].
	// After any other error, all records, none, or a prefix may have been stored. Either retry the
	// call, or call Watermark and continue from there.
	Append(ctx context.Context, stream evtlog.StreamName, prev evtid.ID, records []evtlog.Record) (evtid.ID, error)

	// Watermark returns the stream's watermark, or the zero ID if nothing has been archived. The
	// result reflects every Append that returned before the call.
	Watermark(ctx context.Context, stream evtlog.StreamName) (evtid.ID, error)

	// Read yields the records in r, oldest first unless r.Reverse is set. The caller owns the
	// records, whose Source is evtlog.Archived. The sequence ends after the first error, and
	// breaking out of the loop releases all resources.
	//
	// If r.After is zero, the range starts after [Floor.Deleted]. A read ends with an
	// [*evtlog.GapError] exactly when it reaches deleted records or a span in [Floor.Lost]. A read
	// that needs records that were moved to a bucket ends with a [*FloorError], unless the archive
	// was opened with that bucket.
	Read(ctx context.Context, stream evtlog.StreamName, r Range) iter.Seq2[evtlog.Record, error]

	// Drop raises the stream's floor, which removes the records at or below it from the archive.
	// Drop never lowers a floor, so it is safe to retry. A floor above the watermark also raises
	// the watermark. A lagging Raft node still returns the records until it has caught up, and
	// nodes reuse their disk space about an hour later.
	//
	// Each new span in to.Lost must lie at or below Dropped, or begin immediately after the
	// watermark. Otherwise Drop returns a [*ConflictError] and leaves the floor unchanged.
	//
	// Before raising the floor, Drop adds keys, which may be in any order, to the indexes behind
	// Spans and Keys. A restore uses this to index records that exist only in the bucket.
	Drop(ctx context.Context, stream evtlog.StreamName, to Floor, keys ...KeySpan) error

	// Count returns a histogram of a stream's records without reading them all. cuts holds the
	// boundaries of the intervals, as 2 to 1,024 ascending IDs. Count first waits for the watermark
	// to reach the last boundary, as described for [Range.AtLeast]. Deleted and lost records are
	// not counted.
	//
	// The results are contiguous and ordered newest first, starting at the last boundary. No result
	// crosses a boundary, but an interval may be split into several results. There is always at
	// least one result. If the results stop short of the first boundary, call Count again for the
	// remainder. If the first result needs records that were moved to a bucket, Count fails as Read
	// would.
	Count(ctx context.Context, stream evtlog.StreamName, cuts []evtid.ID) ([]Count, error)

	// Floor returns the stream's floor. The result reflects every Drop that returned before the
	// call.
	Floor(ctx context.Context, stream evtlog.StreamName) (Floor, error)

	// Spans looks up r.Key in the key index, and returns the ranges of IDs that contain the key's
	// records, including records that were moved to a bucket. It returns the first limit spans in
	// the direction of r, where limit is between 1 and [MaxSpans]. If the result is full, use
	// [Range.Rest] to request more. The result is empty if r.Key is empty.
	//
	// The spans lie within r and above [Floor.Deleted], and do not overlap. A span extends from the
	// key's first to its last record in one storage block, so it can include records of other keys.
	// Occasionally a span contains no record of the key at all, because the index stores hashes.
	// A record with several key fields is indexed under each of them, so that an erasure finds it.
	Spans(ctx context.Context, stream evtlog.StreamName, r Range, limit int) ([]Span, error)

	// Keys lists the keys that have records above [Floor.Deleted], including records that were moved to
	// a bucket. It returns the first limit keys, in byte order, that begin with prefix and are greater
	// than after. limit is between 1 and [MaxKeys]. If the result is full, pass its last key as after to
	// request more. The result reflects every change that returned before the call.
	//
	// Rarely, a listed key has no readable record, for example because its records were lost.
	Keys(ctx context.Context, stream evtlog.StreamName, prefix, after string, limit int) ([]string, error)

	// Forget is the last step of an erasure. It removes each key's spans up to and including the key's ID
	// in through, and removes the key from the result of Keys unless the key has later records. Those spans
	// are how an erasure finds records, so the records must already be gone from the archive and the bucket.
	//
	// Forget is safe to retry. It reads the stream's whole list of keys, so pass many keys in one call.
	Forget(ctx context.Context, stream evtlog.StreamName, through map[string]evtid.ID) error
}

// MaxKeys is the largest limit that [Archive.Keys] accepts.
const MaxKeys = MaxSpans

// MaxSpans is the largest limit that [Archive.Spans] accepts.
const MaxSpans = 4096

// Count is one interval in the result of [Archive.Count].
type Count struct {
	// After is the exclusive lower bound of the interval.
	After evtid.ID
	// To is the inclusive upper bound of the interval.
	To evtid.ID
	// Records is the number of records in the interval.
	Records int64
}

// Range selects the archived records with After < ID <= To. The zero Range selects all records of a
// stream that have not been deleted.
type Range struct {
	// After is the exclusive lower bound. Zero starts at the oldest record that has not been
	// deleted.
	After evtid.ID
	// To is the inclusive upper bound. Zero means the newest archived record, determined after
	// waiting for AtLeast.
	To evtid.ID
	// AtLeast delays the read until the archive has stored the stream up to this ID, so that a
	// lagging Raft node cannot silently omit records. If the context ends first, the read fails
	// with [ErrBehind]. Zero does not wait.
	AtLeast evtid.ID
	// Reverse reads newest first.
	Reverse bool
	// Key restricts the read to records with this [evtlog.Record.Key]. An empty Key selects all
	// records.
	Key string
}

// Rest returns the range with which to continue a read of r, after the records with prev < ID <=
// last have been consumed. A forward read continues after last, and a reverse read continues at
// prev. done is true if nothing remains.
func (r Range) Rest(prev, last evtid.ID) (rest Range, done bool) {
	if r.Reverse {
		r.To = prev
		return r, !r.After.Less(prev)
	}
	r.After = last
	return r, !r.To.IsZero() && !last.Less(r.To)
}

// Stream summarises what an archive stores for one stream.
type Stream struct {
	// Name is the name of the stream.
	Name evtlog.StreamName `json:"name"`
	// Records is the number of records in the archive itself, excluding the bucket. It can be
	// slightly too high, because a partly dropped storage block is counted in full.
	Records uint64 `json:"records"`
	// Watermark is the ID up to which the stream has been archived.
	Watermark evtid.ID `json:"watermark"`
	// Floor describes the records that the archive no longer stores.
	Floor Floor `json:"floor,omitzero"`
}

// BucketUsage describes how much of one stream is stored in a bucket, the long-term storage of
// package archive/history.
type BucketUsage struct {
	// Location is the bucket's URL or directory path.
	Location string `json:"location"`
	// Objects is the number of the stream's Parquet files.
	Objects int `json:"objects"`
	// Bytes is the total size of those files.
	Bytes int64 `json:"bytes"`
	// Oldest is the ID of the oldest record in the bucket, or zero if there is none.
	Oldest evtid.ID `json:"oldest,omitzero"`
	// Last is the ID up to which the stream has been uploaded, or zero before the first upload.
	Last evtid.ID `json:"last,omitzero"`
}

// Report is the result of verifying an archive file or a Raft node.
type Report struct {
	// Entries is the number of intact entries in the file's internal log.
	Entries uint64 `json:"entries"`
	// Blocks is the number of those entries that hold a block, a compressed batch of records.
	Blocks uint64 `json:"blocks"`
	// Records is the number of records in those blocks.
	Records uint64 `json:"records"`
	// Repaired counts the damaged entries that were replaced from another node.
	Repaired uint64 `json:"repaired"`
}

var (
	// ErrConflict means that a stream's watermark was not what the caller expected. Use [errors.As]
	// with a [*ConflictError] to obtain the actual watermark.
	ErrConflict = errors.New("archive watermark has changed")
	// ErrRejected means that the arguments of a call are invalid, for example because records are
	// out of order or too large. Nothing has changed, and retrying will not help.
	ErrRejected = errors.New("archive rejected the request")
	// ErrBehind means that the context ended while a read was waiting for the archive to reach
	// [Range.AtLeast]. The read can be retried.
	ErrBehind = errors.New("archive has not caught up")
	// ErrCorrupt means that stored data failed a checksum or consistency check. Run "evtlog
	// archive repair", unless the error gives other advice.
	ErrCorrupt = errors.New("archive is corrupt")
	// ErrLocked means that an archive file cannot be opened because another process has it open.
	// Stop that process and try again.
	ErrLocked = errors.New("locked by another process")
)

// ConflictError is returned by [Archive.Append] if prev is not the stream's watermark (the ID of
// its newest archived record), usually because another process archived records first. Nothing was
// stored. Retry with only the records above Watermark. [Archive.Drop] also returns it for a
// misplaced lost span.
type ConflictError struct {
	// Stream is the stream that the caller tried to change.
	Stream evtlog.StreamName
	// Prev is the watermark that the caller expected.
	Prev evtid.ID
	// Watermark is the actual watermark.
	Watermark evtid.ID
}

// Error implements error.
func (e *ConflictError) Error() string {
	return fmt.Sprintf("cannot append to the archive of %s: expected watermark %q, found %q; append only the records after the current watermark", e.Stream, e.Prev, e.Watermark)
}

// Unwrap returns [ErrConflict].
func (e *ConflictError) Unwrap() error { return ErrConflict }

// Floor describes which records of a stream an archive no longer stores, because they were deleted,
// moved to a bucket (see package archive/history) or lost. The zero Floor means that the archive
// stores every archived record.
//
// Deleted and Dropped never decrease, and Deleted <= Dropped <= the ID of the newest archived
// record.
type Floor struct {
	// Deleted is the ID up to which, inclusively, records have expired or been deleted permanently.
	Deleted evtid.ID `json:"deleted,omitzero"`
	// Dropped is the ID up to which, inclusively, records have been removed from the archive.
	// Records with Deleted < ID <= Dropped can still be read from the bucket.
	Dropped evtid.ID `json:"dropped,omitzero"`
	// Lost lists, in ascending order, the ranges of IDs whose records were missing when the stream
	// was restored or repaired.
	Lost []Span `json:"lost,omitempty"`
	// Owner is a random number that is also written into each of the stream's objects in the
	// bucket, so that objects of another archive can be detected. It is zero until the first upload
	// or restore, and never changes afterwards.
	Owner uint64 `json:"-"`
}

// NeedsBucket reports whether some of the stream's records were moved to the bucket, the object
// store of package history, and can no longer be read without it.
func (f Floor) NeedsBucket() bool { return f.Deleted.Less(f.Dropped) }

// HasRecords reports whether a stream with this floor and the given watermark (the ID of its newest
// archived record) can still contain archived records, either in the archive or in the bucket. It
// returns false if nothing was ever archived, or if everything up to the watermark has expired or
// been deleted.
func (f Floor) HasRecords(watermark evtid.ID) bool { return f.Deleted.Less(watermark) }

// A Span is an inclusive range of record IDs.
type Span struct {
	// First is the lowest ID in the span.
	First evtid.ID `json:"first"`
	// Last is the highest ID in the span.
	Last evtid.ID `json:"last"`
}

// A KeySpan is an entry for an archive's key index, which states that Span may contain records with
// Key. Keep spans short, because a read by key scans each span completely.
type KeySpan struct {
	// Key is the record key. It must pass [evtlog.CheckKey].
	Key string
	Span
}

// FloorError is returned when a read needs records that were moved to a bucket, but the archive was
// opened without that bucket. Either add the bucket with history.New, or read only the records
// after Dropped.
type FloorError struct {
	// Stream is the stream that was being read.
	Stream evtlog.StreamName
	// Floor is the stream's floor at the time of the read.
	Floor
}

// Error implements error.
func (e *FloorError) Error() string {
	return fmt.Sprintf("records of %s up to %s were moved to a bucket; configure that bucket, or start reading after that ID", e.Stream, e.Dropped)
}

// Unwrap returns [evtlog.ErrUnreachable].
func (e *FloorError) Unwrap() error { return evtlog.ErrUnreachable }
