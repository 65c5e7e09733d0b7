package runtime

import (
	"context"
	"fmt"
	"iter"
	"slices"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/engine/logreader"
)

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
// [evtlog.ErrBadField] and reads return [evtlog.ErrBadWindow]. See docs/develop/appending.md for the cost of
// reading by key.
func (s *Stream) Key(key string) *Key { return &Key{stream: s, name: key} }

// Log is implemented by [*Stream] and [*Key], so that code can work with either. See [Stream] for
// the documentation of the methods.
type Log interface {
	Append(ctx context.Context, fields ...evtlog.Field) (evtlog.ID, error)
	Announce(ctx context.Context, event string, fields ...evtlog.Field) (evtlog.ID, error)
	AppendBatch(ctx context.Context, records ...[]evtlog.Field) ([]evtlog.Receipt, error)
	AppendAtomic(ctx context.Context, precondition evtlog.Precondition, records ...[]evtlog.Field) (id evtlog.ID, duplicate bool, err error)
	Resolve(ctx context.Context, id evtlog.ID) error
	WaitArchived(ctx context.Context, id evtlog.ID) error
	Read(ctx context.Context, w evtlog.Window) iter.Seq2[evtlog.Record, error]
	Follow(ctx context.Context, after evtlog.ID) iter.Seq2[evtlog.Record, error]
	Last(ctx context.Context) (evtlog.ID, error)

	// scope returns the stream and the key that a read covers. key is "" for the whole stream. An invalid key is an error.
	scope() (s *Stream, key string, err error)
}

func (s *Stream) scope() (_ *Stream, key string, err error) { return s, "", nil }

const keyRule = "must be 1 to 256 bytes long and must not contain NUL"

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
func (k *Key) AppendAtomic(ctx context.Context, precondition evtlog.Precondition, records ...[]evtlog.Field) (id evtlog.ID, duplicate bool, err error) {
	if err := k.checkAll(records); err != nil {
		return evtlog.ID{}, false, err
	}
	return k.stream.appendAtomic(ctx, k.name, precondition, records)
}

// Resolve determines the outcome of an append that returned an [*evtlog.UncertainError]. It returns
// nil if the record was written. See [Stream.Resolve] for the errors.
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
	return s.reader.ReadVisible(ctx, key, w)
}

// Follow yields the stored and future records of this key, as [Stream.Follow] does. If the key is
// invalid, it yields one error and ends.
func (k *Key) Follow(ctx context.Context, after evtlog.ID) iter.Seq2[evtlog.Record, error] {
	s, key, err := k.scope()
	if err != nil {
		return func(yield func(evtlog.Record, error) bool) { yield(evtlog.Record{}, err) }
	}
	return s.followed.Records(ctx, key, after)
}

// Last returns the ID of the key's newest record, or the zero ID if it has no record. Errors are those
// of [Key.Read].
func (k *Key) Last(ctx context.Context) (evtlog.ID, error) {
	s, key, err := k.scope()
	if err != nil {
		return evtlog.ID{}, err
	}
	return logreader.LastID(ctx, s.reader.ReadVisible, key)
}

// check returns an error if the key is invalid, or if the fields name another one.
func (k *Key) check(fields []evtlog.Field) error {
	if err := evtlog.CheckKey(k.name); err != nil {
		return &evtlog.FieldError{Name: evtlog.KeyField, Reason: err.Error()}
	}
	if i := slices.IndexFunc(fields, isKeyField); i >= 0 && fields[i].Value != k.name {
		reason := fmt.Sprintf("%.40q does not match the append's key %q; remove the field, or append to the stream instead", fields[i].Value, k.name)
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
