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

// Stream appends to one stream, reads it and trims it. [Runtime.Open] returns it. It is safe for
// concurrent use. After [Stream.Close], appends and Follow return [evtlog.ErrStopped]; reads work
// until the runtime stops.
type Stream struct {
	rt      *Runtime
	cfg     StreamConfig
	name    evtlog.StreamName
	redis   *redislog.Log
	archive archive.Archive
	reader  *logreader.Reader
	live    *liveReaders
	backlog atomic.Pointer[backlog] // the last measurement of Lags
	dead    func() *deadStream
	ended   context.Context // done once the stream is closed
	end     context.CancelFunc

	// node is the parent of the components. A dead stream shares that of its stream, and puts
	// prefix before their names.
	node     *supervise.Component
	prefix   string
	starting chan struct{} // the lock of started
	started  map[string]bool

	newWriter sync.Once
	writer    *publisher.Publisher
	archiver  *archiver.Archiver   // nil without an archive
	waiters   *archivewait.Waiters // nil without an archive
	positions *positions.Keeper    // nil without an archive
	losses    *lossdetector.Detector
	trimNow   func(ctx context.Context) error // nil if nothing trims the stream
	activity  activity.Tracker
	restores  keyRestores

	firstUpload lifecycle.FirstUpload

	// holdsDeliveries is true if handlers receive only archived records.
	holdsDeliveries bool
	// tail serves the followers if the stream hides unarchived records.
	tail archiveTail

	// entityStats is nil until the entities of the stream have started.
	entityStats atomic.Pointer[func() entitylog.Stats]

	// finalFlush calls archiveAfterStop once, for Close and Runtime.Stop.
	finalFlush func() error
}

// writable returns an error if this runtime does not write the stream.
func (s *Stream) writable(what string) error {
	if !s.cfg.ReadOnly {
		return nil
	}
	return fmt.Errorf("runtime: %s: %w: append in the process that writes %s, or open it without ReadOnly", what, evtlog.ErrReadOnlyStream, s.name)
}

// Name returns the stream's name.
func (s *Stream) Name() evtlog.StreamName { return s.name }

// Append appends one record and returns its id, the receipt. Spread a record of [evtlog.Marshal], as in
// Append(ctx, paid...). The fields keep their order. None may be called "id", and at most one "data" or
// "key": see [evtlog.CheckFields].
//
// A nil error means committed: Redis has the record, and with [Commit] the archive has it, too.
// So does an [*evtlog.NotReplicatedError], which
// only [StreamConfig.Replicas] asks for: do not append the record again. An
// [*evtlog.UncertainError] means that the outcome is not known yet: call [Stream.Resolve].
// Any other error means that nothing was written: [*evtlog.RejectedError],
// [*evtlog.NonMonotonicError], [*evtlog.FieldError], [*evtlog.TooLargeError],
// [evtlog.ErrOverloaded], [evtlog.ErrStopped], [evtlog.ErrReadOnlyStream].
//
// An append waits while Redis is slower than the callers. It also waits while 200 MB of this process's
// records for the stream are not archived, unless the archive is away. [evtlog.ErrOverloaded] means that ctx
// ended meanwhile, or, at once, that too many callers wait. Slow down, or append several records
// with one [Stream.AppendBatch].
//
// With the in-process Redis, an append also waits while the memory budget of all streams is used up. If no
// record is archived or evicted for ten seconds, the error is [evtlog.ErrOutOfMemory], and nothing was written.
func (s *Stream) Append(ctx context.Context, fields ...evtlog.Field) (evtlog.ID, error) {
	if err := s.writable("append"); err != nil {
		return evtid.ID{}, err
	}
	id, err := s.writer.Append(ctx, fields...)
	return id, s.confirm(ctx, id, err)
}

// AppendBatch appends records in their order, in as few round trips as it can.
// It is not atomic: each record has its own receipt, in the order given, and
// the error is non-nil when any of them was not committed. A record that [Stream.Append]
// would reject, and a batch of more than 64 MiB ([*evtlog.TooLargeError]), reject
// the whole of it before anything is sent: there are no receipts then.
func (s *Stream) AppendBatch(ctx context.Context, records ...[]evtlog.Field) ([]evtlog.Receipt, error) {
	if err := s.writable("append"); err != nil {
		return nil, err
	}
	receipts, err := s.writer.AppendBatch(ctx, records...)
	return receipts, s.confirmBatch(ctx, receipts, err)
}

// Announce appends a record with the field event and then fields, and publishes the
// same on the queue's channel once it is committed, together with its id ("evt") and
// the id before it ("prev"). The receipt does not wait for that, and a subscriber may
// miss it. The field job, if there is one, is the branded id of the object that the event is
// about. Without it, the record's own id is used. Errors are those of [Stream.Append].
func (s *Stream) Announce(ctx context.Context, event string, fields ...evtlog.Field) (evtlog.ID, error) {
	if err := s.writable("announce"); err != nil {
		return evtid.ID{}, err
	}
	return s.writer.Announce(ctx, event, fields...)
}

// Resolve returns the outcome of an uncertain append: nil if the record is in
// the log, a [*evtlog.RejectedError] if it is not and will not be, an
// [*evtlog.UncertainError] if that is still unknown when ctx ends. The zero ID,
// which names no append, is an [*evtid.ParseError].
func (s *Stream) Resolve(ctx context.Context, id evtlog.ID) error {
	if err := s.writable("resolve"); err != nil {
		return err
	}
	err := s.writer.Resolve(ctx, id)
	return s.confirm(ctx, id, err)
}

// Read returns the records of w, from the archive and the live stream as one.
// With [Commit], the read ends at the newest archived record. It implements [evtlog.Reader].
func (s *Stream) Read(ctx context.Context, w evtlog.Window) iter.Seq2[evtlog.Record, error] {
	return s.read(ctx, "", w)
}

// ArchiveAndTrim does now what the stream otherwise does about once a second. With an archive, it archives
// all records, applies the retention, and stores the positions of the groups. Without one, it applies the
// retention. If another process archives, the error is [evtlog.ErrStandby].
func (s *Stream) ArchiveAndTrim(ctx context.Context) error {
	if s.trimNow == nil { // a dead stream is ReadOnly, but the writer of its stream trims it
		return s.writable("archive and trim")
	}
	if err := s.trimNow(ctx); err != nil || s.positions == nil {
		return err
	}
	return s.positions.Store(ctx)
}

// Key appends and reads the records of a stream that have one key, such as those of a match or an
// order. It cannot reach other keys or groups. [Stream.Key] returns it. It is safe for concurrent use.
//
// Its appends add the field [evtlog.KeyField]. They reject a record that names another key.
type Key struct {
	stream *Stream
	name   string
}

// Key returns the handle of a key. It sends no command, and a key needs no declaration.
//
// A key has 1 to 256 bytes, and no NUL. With any other key, "" included, appends return
// [evtlog.ErrBadField] and reads [evtlog.ErrBadWindow]. docs/keys.md has the costs.
func (s *Stream) Key(key string) *Key { return &Key{stream: s, name: key} }

// Log is a [*Stream] or a [*Key], for code that works with either. Stream documents the methods.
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

// Append is [Stream.Append] for a record of the key.
func (k *Key) Append(ctx context.Context, fields ...evtlog.Field) (evtlog.ID, error) {
	if err := k.check(fields); err != nil {
		return evtlog.ID{}, err
	}
	return k.stream.Append(ctx, k.addTo(fields)...)
}

// Announce is [Stream.Announce] for a record of the key. All subscribers of the queue get the
// announcement, and its Prev can be a record of another key.
func (k *Key) Announce(ctx context.Context, event string, fields ...evtlog.Field) (evtlog.ID, error) {
	if err := k.check(fields); err != nil {
		return evtlog.ID{}, err
	}
	return k.stream.Announce(ctx, event, k.addTo(fields)...)
}

// AppendBatch is [Stream.AppendBatch] for records of the key.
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

// AppendAtomic is [Stream.AppendAtomic] for records of the key. The guard is about this key alone:
// IfLast is compared with [Key.Last], and other keys may use the same IdempotencyKey.
func (k *Key) AppendAtomic(ctx context.Context, guard evtlog.Precondition, records ...[]evtlog.Field) (id evtlog.ID, repeated bool, err error) {
	if err := k.checkAll(records); err != nil {
		return evtlog.ID{}, false, err
	}
	return k.stream.appendAtomic(ctx, k.name, guard, records)
}

// Resolve is [Stream.Resolve], for the id of an uncertain append to the key.
func (k *Key) Resolve(ctx context.Context, id evtlog.ID) error { return k.stream.Resolve(ctx, id) }

// WaitArchived is [Stream.WaitArchived], for the id of an append to the key.
func (k *Key) WaitArchived(ctx context.Context, id evtlog.ID) error {
	return k.stream.WaitArchived(ctx, id)
}

// Read is [Stream.Read] for the records of the key. The Limit of w counts only those.
func (k *Key) Read(ctx context.Context, w evtlog.Window) iter.Seq2[evtlog.Record, error] {
	s, key, err := k.scope()
	if err != nil {
		return func(yield func(evtlog.Record, error) bool) { yield(evtlog.Record{}, err) }
	}
	return s.read(ctx, key, w)
}

// Follow is [Stream.Follow] for the records of the key. An invalid key ends the sequence.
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

// Page is a run of records in the order of the log.
type Page struct {
	// Records may be shared with other readers: do not modify their fields.
	Records []evtlog.Record
	// UpToDate reports whether the log had no more records when the page was read.
	UpToDate bool
}

// ReadPage returns the records of a stream or a key after an id, at most 1,000 and about 1 MiB. Call it again
// with the id of the last record until UpToDate is set. The zero ID is the beginning:
// the oldest record that is kept.
//
// If records after the id are gone for good, the error is an [*evtlog.GapError]. If the log ends
// below the id, it is a [*evtlog.BeyondEndError]. Both say where to continue. If the records are in
// an archive or a bucket that this runtime cannot see, the error wraps [evtlog.ErrUnreachable].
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

// pageLength returns how many records make a page: as few as fill it, or all.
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
