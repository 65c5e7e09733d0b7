package runtime

import (
	"context"
	"fmt"
	"iter"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/actors/archiver"
	"github.com/evtlog/evtlog/actors/publisher"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/activity"
	"github.com/evtlog/evtlog/internal/engine/lifecycle"
	"github.com/evtlog/evtlog/internal/engine/logreader"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/runtime/internal/archivewait"
	"github.com/evtlog/evtlog/runtime/internal/entitylog"
	"github.com/evtlog/evtlog/runtime/internal/lossdetector"
	"github.com/evtlog/evtlog/runtime/internal/positions"
)

// Stream is the handle of an open stream, with which you append, read and consume records. Get one
// from [Runtime.Open]. It is safe for concurrent use. After [Stream.Close], appends and Follow
// return [evtlog.ErrStopped], while reads work until the runtime stops.
type Stream struct {
	rt    *Runtime
	cfg   StreamConfig
	name  evtlog.StreamName
	role  streamRole
	redis *redislog.Log
	dead  func() *deadStream // creates the dead-letter stream on first use
	ended context.Context    // done once the stream is closed
	end   context.CancelFunc

	streamActors
	streamArchive

	// These fields serve appends. writer is nil until startWriter has been called.
	newWriter sync.Once
	writer    *publisher.Publisher
	restores  keyRestores

	// These fields serve reads and followers.
	reader *logreader.Reader
	live   *liveReaders

	losses  *lossdetector.Detector
	trimNow func(ctx context.Context) error // nil if nothing trims the stream
	backlog atomic.Pointer[backlog]         // the last measurement of Lags

	// entityStats is nil until the entities of the stream have started.
	entityStats atomic.Pointer[func() entitylog.Stats]

	// finalFlush calls archiveAfterStop once, for Close and Runtime.Stop.
	finalFlush func() error
}

// streamRole determines what a runtime may do with a stream, and which actors it starts.
type streamRole int

const (
	// writerRole appends, archives, trims and expires.
	writerRole streamRole = iota
	// readerRole reads and consumes a stream that other processes write.
	readerRole
	// deadLetterRole is read-only for users. The runtime appends to the stream and closes it with its parent.
	deadLetterRole
)

func (s StreamConfig) role() streamRole {
	switch {
	case s.Name.IsDead():
		return deadLetterRole
	case s.ReadOnly:
		return readerRole
	}
	return writerRole
}

// streamActors tracks the running actors of a stream.
type streamActors struct {
	// node is the parent of the actors in the supervision tree. A dead-letter stream shares the node of
	// its parent stream, and prepends prefix to the names of its actors.
	node   *supervise.Component
	prefix string
	// started contains the names of the running actors. starting is its cancellable lock.
	started  map[string]bool
	starting chan struct{}
	// activity lets the actors sleep while the stream is idle.
	activity activity.Tracker
}

// streamArchive contains the parts of a stream that need an archive. Without one, it is the zero value.
type streamArchive struct {
	archive     archive.Archive
	archiver    *archiver.Archiver
	waiters     *archivewait.Waiters
	positions   *positions.Keeper
	firstUpload lifecycle.FirstUpload
	// holdsDeliveries is true if handlers receive only archived records.
	holdsDeliveries bool
	// tail serves the followers if the stream hides unarchived records.
	tail archiveTail
}

// writable returns an error if this runtime does not write the stream.
func (s *Stream) writable(what string) error {
	if s.role == writerRole {
		return nil
	}
	return fmt.Errorf("runtime: %s: %w: append in the process that writes %s, or open it without ReadOnly", what, evtlog.ErrReadOnlyStream, s.name)
}

// Name returns the stream's name.
func (s *Stream) Name() evtlog.StreamName { return s.name }

// Append appends one record and returns its ID. To append the result of [evtlog.Marshal], write
// Append(ctx, fields...). The fields keep their order. No field may be named "id", and "data" and
// "key" may each occur only once; see [evtlog.CheckFields].
//
// The error tells you whether the record was written:
//
//   - nil: the record is in Redis, and with [Commit] also in the archive.
//   - [*evtlog.NotReplicatedError]: the record was written, but fewer than [StreamConfig.Replicas]
//     replicas confirmed it. Do not append it again.
//   - [*evtlog.UncertainError]: the outcome is not known yet. Call [Stream.Resolve].
//   - Any other error: nothing was written. Examples are [*evtlog.RejectedError],
//     [*evtlog.NonMonotonicError], [*evtlog.FieldError], [*evtlog.TooLargeError],
//     [evtlog.ErrOverloaded], [evtlog.ErrStopped] and [evtlog.ErrReadOnlyStream].
//
// Append applies backpressure. It waits while Redis is slower than the callers, and while a working
// archive is 200 MB behind this process's appends to the stream. It returns [evtlog.ErrOverloaded]
// if ctx ends during that wait, or immediately if too many callers are waiting. In that case, slow
// down or use [Stream.AppendBatch].
//
// With the in-process Redis, an append also waits while the memory budget of all streams is used
// up. If no record is archived or evicted for ten seconds, the error is [evtlog.ErrOutOfMemory],
// and nothing was written.
func (s *Stream) Append(ctx context.Context, fields ...evtlog.Field) (evtlog.ID, error) {
	if err := s.writable("append"); err != nil {
		return evtid.ID{}, err
	}
	id, err := s.writer.Append(ctx, fields...)
	return id, s.confirm(ctx, id, err)
}

// AppendBatch appends several records in order, using as few round trips as possible. It is not
// atomic; use [Stream.AppendAtomic] for that. It returns one receipt per record, and an error if
// any record was not committed. The errors in the receipts have the same meaning as for
// [Stream.Append].
//
// If a record is invalid, or the batch exceeds 64 MiB ([*evtlog.TooLargeError]), nothing is sent
// and no receipts are returned.
func (s *Stream) AppendBatch(ctx context.Context, records ...[]evtlog.Field) ([]evtlog.Receipt, error) {
	if err := s.writable("append"); err != nil {
		return nil, err
	}
	receipts, err := s.writer.AppendBatch(ctx, records...)
	return receipts, s.confirmBatch(ctx, receipts, err)
}

// Announce appends a record and, once it is committed, publishes it to the subscribers of the
// stream's queue (see [Runtime.Subscribe]). The record consists of a field "event" with the value
// event, followed by fields. The announcement also carries the IDs of the record and of its
// predecessor. Announce does not wait for the publication, and subscribers may miss it.
//
// An optional field "job" identifies the object that the event is about, and must pass
// [evtid.ValidBranded]. It defaults to the record's own ID. Announce returns the same errors as
// [Stream.Append].
func (s *Stream) Announce(ctx context.Context, event string, fields ...evtlog.Field) (evtlog.ID, error) {
	if err := s.writable("announce"); err != nil {
		return evtid.ID{}, err
	}
	return s.writer.Announce(ctx, event, fields...)
}

// Resolve determines the outcome of an append that returned an [*evtlog.UncertainError]; pass the
// ID from that error. It returns nil if the record was written, an [*evtlog.RejectedError] if the
// record was not written and never will be, and another UncertainError if ctx ends before the
// outcome is known. The zero ID is rejected with an [*evtid.ParseError].
func (s *Stream) Resolve(ctx context.Context, id evtlog.ID) error {
	if err := s.writable("resolve"); err != nil {
		return err
	}
	err := s.writer.Resolve(ctx, id)
	return s.confirm(ctx, id, err)
}

// Read returns the records in the window w, combining the archive and Redis without gaps or
// duplicates. The zero Window selects all records. With [Commit], the read ends at the newest
// archived record. See [evtlog.Reader] for the errors.
func (s *Stream) Read(ctx context.Context, w evtlog.Window) iter.Seq2[evtlog.Record, error] {
	return s.read(ctx, "", w)
}

// ArchiveAndTrim immediately does the work that otherwise runs about once a second. It archives all
// records, applies the retention and stores the positions of the groups. Without an archive, it
// only applies the retention. It returns [evtlog.ErrStandby] if another process is currently the
// stream's archiver.
func (s *Stream) ArchiveAndTrim(ctx context.Context) error {
	if s.trimNow == nil { // a dead-letter stream can be trimmed although it is read-only
		return s.writable("archive and trim")
	}
	if err := s.trimNow(ctx); err != nil || s.positions == nil {
		return err
	}
	return s.positions.Store(ctx)
}

// Key appends and reads the records of one key within a stream, such as one match or one order. It
// gives no access to other keys or to groups. Get a Key from [Stream.Key]. It is safe for
// concurrent use.
//
// Its appends add the field [evtlog.KeyField], and reject a record that contains a different key.
type Key struct {
	stream *Stream
	name   string
}

// Key returns the handle for the records with the given key. It does not contact Redis, and keys
// need not be created.
//
// A valid key has 1 to 256 bytes and contains no NUL byte. With an invalid key, appends return
// [evtlog.ErrBadField] and reads return [evtlog.ErrBadWindow]. See docs/keys.md for the cost of
// reading by key.
func (s *Stream) Key(key string) *Key { return &Key{stream: s, name: key} }

// Log is implemented by [*Stream] and [*Key], so that code can work with either. See [Stream] for
// the documentation of the methods.
type Log interface {
	Append(ctx context.Context, fields ...evtlog.Field) (evtlog.ID, error)
	Announce(ctx context.Context, event string, fields ...evtlog.Field) (evtlog.ID, error)
	AppendBatch(ctx context.Context, records ...[]evtlog.Field) ([]evtlog.Receipt, error)
	AppendAtomic(ctx context.Context, guard evtlog.Precondition, records ...[]evtlog.Field) (id evtlog.ID, repeated bool, err error)
	Resolve(ctx context.Context, id evtlog.ID) error
	WaitArchived(ctx context.Context, id evtlog.ID) error
	Read(ctx context.Context, w evtlog.Window) iter.Seq2[evtlog.Record, error]
	Follow(ctx context.Context, after evtlog.ID) iter.Seq2[evtlog.Record, error]
	Last(ctx context.Context) (evtlog.ID, error)

	// scope returns the stream and the key that a read covers. key is "" for the whole stream. An invalid key is an error.
	scope() (s *Stream, key string, err error)
}

func (s *Stream) scope() (_ *Stream, key string, err error) { return s, "", nil }

const keyRule = "a key has 1 to 256 bytes, and no NUL"

func (k *Key) scope() (s *Stream, key string, err error) {
	if evtlog.CheckKey(k.name) != nil {
		return nil, "", &evtlog.WindowError{Field: "key", Value: fmt.Sprintf("%.40q", k.name), Reason: keyRule}
	}
	return k.stream, k.name, nil
}

// Name returns the key.
func (k *Key) Name() string { return k.name }

// Append appends one record with this key and returns its ID. See [Stream.Append] for the errors.
func (k *Key) Append(ctx context.Context, fields ...evtlog.Field) (evtlog.ID, error) {
	if err := k.check(fields); err != nil {
		return evtlog.ID{}, err
	}
	return k.stream.Append(ctx, k.addTo(fields)...)
}

// Announce appends a record with this key and announces it, as [Stream.Announce] does. All
// subscribers of the queue receive the announcement, and its Prev may refer to a record of another
// key.
func (k *Key) Announce(ctx context.Context, event string, fields ...evtlog.Field) (evtlog.ID, error) {
	if err := k.check(fields); err != nil {
		return evtlog.ID{}, err
	}
	return k.stream.Announce(ctx, event, k.addTo(fields)...)
}

// AppendBatch appends several records with this key. See [Stream.AppendBatch] for the receipts and
// errors.
func (k *Key) AppendBatch(ctx context.Context, records ...[]evtlog.Field) ([]evtlog.Receipt, error) {
	if err := k.checkAll(records); err != nil {
		return nil, err
	}
	keyed := make([][]evtlog.Field, len(records))
	for i, fields := range records {
		keyed[i] = k.addTo(fields)
	}
	return k.stream.AppendBatch(ctx, keyed...)
}

// AppendAtomic appends records with this key as one unit, as [Stream.AppendAtomic] does. The
// precondition applies only to this key: IfLast is compared with [Key.Last], and other keys may use
// the same IdempotencyKey.
func (k *Key) AppendAtomic(ctx context.Context, guard evtlog.Precondition, records ...[]evtlog.Field) (id evtlog.ID, repeated bool, err error) {
	if err := k.checkAll(records); err != nil {
		return evtlog.ID{}, false, err
	}
	return k.stream.appendAtomic(ctx, k.name, guard, records)
}

// Resolve determines the outcome of an uncertain append. It is the same as [Stream.Resolve].
func (k *Key) Resolve(ctx context.Context, id evtlog.ID) error { return k.stream.Resolve(ctx, id) }

// WaitArchived waits until a record is in the archive. It is the same as [Stream.WaitArchived].
func (k *Key) WaitArchived(ctx context.Context, id evtlog.ID) error {
	return k.stream.WaitArchived(ctx, id)
}

// Read returns the records of this key in the window w, as [Stream.Read] does. Only these records
// count towards w.Limit.
func (k *Key) Read(ctx context.Context, w evtlog.Window) iter.Seq2[evtlog.Record, error] {
	s, key, err := k.scope()
	if err != nil {
		return func(yield func(evtlog.Record, error) bool) { yield(evtlog.Record{}, err) }
	}
	return s.read(ctx, key, w)
}

// Follow yields the stored and future records of this key, as [Stream.Follow] does. If the key is
// invalid, it yields one error and ends.
func (k *Key) Follow(ctx context.Context, after evtlog.ID) iter.Seq2[evtlog.Record, error] {
	return func(yield func(evtlog.Record, error) bool) { follow(ctx, k, after, recordReceiver(yield)) }
}

// Last returns the id of the key's newest record, or the zero ID if it has no record. Errors are those
// of [Key.Read].
func (k *Key) Last(ctx context.Context) (evtlog.ID, error) {
	s, key, err := k.scope()
	if err != nil {
		return evtlog.ID{}, err
	}
	return s.last(ctx, key)
}

// check returns an error if the key is invalid, or if the fields name another one.
func (k *Key) check(fields []evtlog.Field) error {
	if err := evtlog.CheckKey(k.name); err != nil {
		return &evtlog.FieldError{Name: evtlog.KeyField, Reason: err.Error()}
	}
	if i := slices.IndexFunc(fields, isKeyField); i >= 0 && fields[i].Value != k.name {
		reason := fmt.Sprintf("it is %.40q in an append to the key %q; remove it, or append to the stream", fields[i].Value, k.name)
		return &evtlog.FieldError{Index: i, Name: evtlog.KeyField, Reason: reason}
	}
	return nil
}

// checkAll is check for several records. It rejects an invalid key even if there are no records.
func (k *Key) checkAll(records [][]evtlog.Field) error {
	if err := k.check(nil); err != nil {
		return err
	}
	for i, fields := range records {
		if err := k.check(fields); err != nil {
			return fmt.Errorf("record %d of the batch: %w", i, err)
		}
	}
	return nil
}

// addTo returns the fields of a record with the key. It does not modify its argument.
func (k *Key) addTo(fields []evtlog.Field) []evtlog.Field {
	if slices.ContainsFunc(fields, isKeyField) {
		return fields
	}
	return slices.Concat([]evtlog.Field{evtlog.F(evtlog.KeyField, k.name)}, fields)
}

func isKeyField(f evtlog.Field) bool { return f.Name == evtlog.KeyField }

const (
	// pageBytes and pageRecords are the size of a full page.
	pageBytes   = 1 << 20
	pageRecords = 1000
	// fieldBytes is the memory of a field without its name and value.
	fieldBytes = 32
)

// footprint returns the memory that the fields of a record take.
func footprint(r evtlog.Record) int { return evtlog.Size(r.Fields) + fieldBytes*len(r.Fields) }

func pageFull(records, bytes int) bool { return records >= pageRecords || bytes >= pageBytes }

// Page is a batch of consecutive records, as returned by [ReadPage] and [FollowPages].
type Page struct {
	// Records may be shared with other readers: do not modify their fields.
	Records []evtlog.Record
	// UpToDate reports whether the log had no more records when the page was read.
	UpToDate bool
}

// ReadPage returns the next records of a stream or key whose IDs are greater than after, up to
// 1,000 records or about 1 MiB. The zero ID starts at the oldest available record. Call ReadPage
// again with the ID of the last record until [Page.UpToDate] is true.
//
// It returns an [*evtlog.GapError] if the next records were permanently removed, and an
// [*evtlog.BeyondEndError] if the log ends before after. Both errors contain the ID from which to
// continue. If the records are in an archive or bucket that this runtime was not given, the error
// wraps [evtlog.ErrUnreachable].
func ReadPage(ctx context.Context, log Log, after evtlog.ID) (page Page, err error) {
	s, key, err := log.scope()
	if err != nil {
		return Page{}, err
	}
	for page, err = range s.pages(ctx, key, after) {
		break
	}
	return page, err
}

// pages yields the records after an id: those of a key, or all if key is "". Only the last page is
// UpToDate; it may be empty. An error ends the sequence.
func (s *Stream) pages(ctx context.Context, key string, after evtid.ID) iter.Seq2[Page, error] {
	return func(yield func(Page, error) bool) {
		var page Page
		size, cursor := 0, after
		for rec, err := range s.read(ctx, key, evtlog.Window{After: after}) {
			if err != nil {
				if len(page.Records) == 0 || yield(page, nil) {
					yield(Page{}, err)
				}
				return
			}
			cursor = rec.ID
			page.Records = append(page.Records, rec)
			size += footprint(rec)
			if !pageFull(len(page.Records), size) {
				continue
			}
			if !yield(page, nil) {
				return
			}
			page, size = Page{}, 0
		}
		if cursor == after {
			if err := s.checkEnd(ctx, cursor); err != nil {
				yield(Page{}, err)
				return
			}
		}
		page.UpToDate = true
		yield(page, nil)
	}
}

// pageLength returns how many of the records belong in the next page.
func pageLength(records []evtlog.Record) int {
	size := 0
	for i, r := range records {
		size += footprint(r)
		if pageFull(i+1, size) {
			return i + 1
		}
	}
	return len(records)
}
