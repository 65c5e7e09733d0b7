// Package archive defines [Archive], the durable store into which the runtime copies records
// before it trims them from Redis.
//
// Package archive/archivefile keeps an archive in a local file, and archive/replica on several nodes.
// Package archive/history puts a bucket below either of them. Most programs only open one, and give
// it to runtime.StreamConfig.Archive. They then read through the runtime, which also sees Redis.
package archive

import (
	"context"
	"errors"
	"fmt"
	"iter"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
)

// Archive keeps the records of streams. Each stream begins at its [Floor] and ends at its
// watermark: the id of the newest record that was appended, or the end of the floor if that is higher.
//
// All methods are safe for concurrent use.
type Archive interface {
	// Append archives records and moves the stream's watermark from prev to the id
	// of the last record. It returns the new watermark once the records are
	// durable.
	//
	// The records are in ascending order, and all above prev. A run of up to 4 MiB
	// is best. If the watermark is not prev, the error is a *ConflictError and
	// nothing was archived. A repeated call (same prev, same records) succeeds
	// again. Any other error that does not wrap ErrRejected leaves the outcome
	// open, and a beginning of a long run may have been archived: read Watermark
	// and continue from there, or repeat the call. The records are not modified or
	// kept.
	Append(ctx context.Context, stream evtlog.StreamName, prev evtid.ID, records []evtlog.Record) (evtid.ID, error)

	// Watermark returns the stream's watermark, the zero ID if nothing was
	// archived. It is at least as new as every Append that returned before the
	// call.
	Watermark(ctx context.Context, stream evtlog.StreamName) (evtid.ID, error)

	// Read returns the records of r in ascending order, or newest first. The sequence ends
	// after the first error. Records carry evtlog.Archived and belong to the receiver.
	// Breaking out of the loop releases the resources of the read.
	//
	// A range whose After is zero begins at [Floor.Deleted]. Any other read that reaches deleted
	// records, and every read that reaches [Floor.Lost], ends with a GapError, and no other
	// read does. A read that needs dropped records ends with a [*FloorError], unless the archive
	// has their bucket.
	Read(ctx context.Context, stream evtlog.StreamName, r Range) iter.Seq2[evtlog.Record, error]

	// Drop raises the stream's floor, and never lowers it, so it is safe to repeat. A floor above
	// the watermark raises the watermark, too. A node that is behind returns the records until it
	// has caught up. Their space is reused about an hour later.
	//
	// A new span of to.Lost must lie at or below Dropped, or begin right after the watermark.
	// Otherwise the error is a [*ConflictError], and the floor stays.
	//
	// keys are first added to the index of keys, in any order. A restore passes those of the
	// records that only the bucket has.
	Drop(ctx context.Context, stream evtlog.StreamName, to Floor, keys ...KeySpan) error

	// Count counts the records between 2 to 1,024 ascending ids, without reading them all. It
	// waits for the last id as a read does for [Range.AtLeast]. Deleted and lost ids have no records.
	//
	// The counts are newest first, begin at the last id, and leave no id out. None reaches across
	// a cut. There is at least one, but they may end above the first id: then call Count for the
	// rest. If the first count needs dropped records, the error is that of Read.
	Count(ctx context.Context, stream evtlog.StreamName, cuts []evtid.ID) ([]Count, error)

	// Floor returns the stream's floor. It is at least as new as every Drop that returned before the call.
	Floor(ctx context.Context, stream evtlog.StreamName) (Floor, error)

	// Spans returns where r.Key has records within r, dropped records included: the first limit
	// spans in the direction of r. Fewer than limit are all that r has. Otherwise continue with
	// [Range.Rest]. limit is 1 to [MaxSpans]. A range without a key has no spans.
	//
	// The spans lie within r and above [Floor.Deleted], and do not overlap. A span reaches from
	// the key's first to its last record in one commit, so it may hold other records. Rarely it
	// has no record of the key, for example after an erasure.
	Spans(ctx context.Context, stream evtlog.StreamName, r Range, limit int) ([]Span, error)
}

// MaxSpans is the highest limit of [Archive.Spans].
const MaxSpans = 4096

// Count is the number of records with After < id <= To.
type Count struct {
	After, To evtid.ID
	Records   int64
}

// Range selects archived records with After < id <= To.
type Range struct {
	After evtid.ID
	// To is the inclusive upper bound; zero means the watermark once AtLeast is reached.
	To evtid.ID
	// AtLeast is the watermark that the archive must have reached before it is read. A node
	// that is behind waits for it until the context ends, and then fails with ErrBehind.
	// Without the wait, a read could skip records. Zero does not wait.
	AtLeast evtid.ID
	// Reverse reads newest first.
	Reverse bool
	// Key selects the records with this [evtlog.Record.Key]; "" means all.
	Key string
}

// Rest returns the unread part of the range after the records with prev < id <= last
// were read. done is true if that part is empty.
func (r Range) Rest(prev, last evtid.ID) (rest Range, done bool) {
	if r.Reverse {
		r.To = prev
		return r, !r.After.Less(prev)
	}
	r.After = last
	return r, !r.To.IsZero() && !last.Less(r.To)
}

// Stream describes the records of one stream in an archive.
type Stream struct {
	Name evtlog.StreamName `json:"name"`
	// Records counts those above Floor.Dropped, and dropped ones that share a commit with them.
	Records   uint64   `json:"records"`
	Watermark evtid.ID `json:"watermark"`
	Floor     Floor    `json:"floor,omitzero"`
}

// BucketUsage describes the objects that one stream has in a bucket. See package archive/history.
type BucketUsage struct {
	// Location is the URL of the bucket, or the directory.
	Location string `json:"location"`
	Objects  int    `json:"objects"`
	Bytes    int64  `json:"bytes"`
	// Oldest is the oldest record, and Last the id up to which records were uploaded. Either may be zero.
	Oldest evtid.ID `json:"oldest,omitzero"`
	Last   evtid.ID `json:"last,omitzero"`
}

// Report is the result of checking every byte of a file or node.
type Report struct {
	// Entries, Commits and Records were read and found intact. The file is a log of entries. Most
	// entries are commits, which are compressed runs of records.
	Entries uint64 `json:"entries"`
	Blocks  uint64 `json:"blocks"`
	Records uint64 `json:"records"`
	// Repaired counts the damaged entries that were replaced from another node.
	Repaired uint64 `json:"repaired"`
}

var (
	// ErrConflict is wrapped by every *ConflictError.
	ErrConflict = errors.New("archive watermark has moved")
	// ErrRejected is wrapped by the error of an append that can never succeed:
	// records out of order, not above prev, or too large. Nothing changed.
	ErrRejected = errors.New("append to the archive rejected")
	// ErrBehind is returned by a read whose archive did not reach Range.AtLeast
	// before the context ended.
	ErrBehind = errors.New("archive is behind")
	// ErrCorrupt is wrapped if stored bytes do not match their checksum.
	ErrCorrupt = errors.New("archive is corrupt")
	// ErrLocked is returned if another process has the archive's file open.
	ErrLocked = errors.New("archive is locked by another process")
)

// ConflictError is returned by an Append whose prev is not the watermark, because
// another caller has archived records. Read Watermark and append what lies above it.
type ConflictError struct {
	Stream evtlog.StreamName
	// Prev is the watermark that the caller expected, Watermark that of the archive.
	Prev, Watermark evtid.ID
}

// Error implements error.
func (e *ConflictError) Error() string {
	return fmt.Sprintf("archive: append to %s rejected: expected watermark %q but it is %q; append what lies above it", e.Stream, e.Prev, e.Watermark)
}

// Unwrap returns [ErrConflict].
func (e *ConflictError) Unwrap() error { return ErrConflict }

// Floor says which records of a stream an archive does not have. Its ids only rise, and
// Deleted <= Dropped <= watermark. The zero Floor means that the archive has all records.
type Floor struct {
	// Deleted is the id up to which records have expired or were deleted.
	Deleted evtid.ID `json:"deleted,omitzero"`
	// Dropped is the id up to which records have left the archive. Those above Deleted are in a bucket.
	Dropped evtid.ID `json:"dropped,omitzero"`
	// Lost has the gaps that restores have left, in ascending order.
	Lost []Span `json:"lost,omitempty"`
	// Owner is a random number that marks the stream's objects in a bucket as this archive's. It is
	// zero before the first upload or restore. Once it is set, [Archive.Drop] keeps it.
	Owner uint64 `json:"-"`
}

// NeedsBucket reports whether some of the stream's records have left the archive without being
// deleted, so that they can be read only from the bucket.
func (f Floor) NeedsBucket() bool { return f.Deleted.Less(f.Dropped) }

// HasRecords reports whether a stream with this floor and the given watermark can still contain
// archived records, either in the archive or in the bucket. It returns false if nothing was ever
// archived, or if everything up to the watermark has expired or been deleted.
func (f Floor) HasRecords(watermark evtid.ID) bool { return f.Deleted.Less(watermark) }

// Span is the ids from First to Last, both included.
type Span struct {
	First evtid.ID `json:"first"`
	Last  evtid.ID `json:"last"`
}

// KeySpan says that a span may have records of Key, which must not be empty. A read of the key
// searches all of the span, so keep it short.
type KeySpan struct {
	Key string
	Span
}

// FloorError ends a read that has reached records which were moved to a bucket. Read with that
// bucket.
type FloorError struct {
	Stream evtlog.StreamName
	Floor
}

// Error implements error.
func (e *FloorError) Error() string {
	return fmt.Sprintf("archive: %s: the records up to %s were moved to a bucket; read with that bucket, or begin after them", e.Stream, e.Dropped)
}

// Unwrap returns [evtlog.ErrUnreachable].
func (e *FloorError) Unwrap() error { return evtlog.ErrUnreachable }
