package runtime

import (
	"context"
	"fmt"
	"iter"
	"slices"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
)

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
	AppendAtomic(ctx context.Context, guard evtlog.Guard, records ...[]evtlog.Field) (id evtlog.ID, repeated bool, err error)
	Resolve(ctx context.Context, id evtlog.ID) error
	WaitArchived(ctx context.Context, id evtlog.ID) error
	Read(ctx context.Context, w evtlog.Window) iter.Seq2[evtlog.Record, error]
	Follow(ctx context.Context, after evtlog.ID) iter.Seq2[evtlog.Record, error]
	Last(ctx context.Context) (evtlog.ID, error)

	// scope returns what a read covers. key is "" for the whole stream. An invalid key is an error.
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
	fields, err := k.addTo(fields)
	if err != nil {
		return evtlog.ID{}, err
	}
	return k.stream.Append(ctx, fields...)
}

// Announce is [Stream.Announce] for a record of the key. All subscribers of the queue get the
// announcement, and its Prev can be a record of another key.
func (k *Key) Announce(ctx context.Context, event string, fields ...evtlog.Field) (evtlog.ID, error) {
	fields, err := k.addTo(fields)
	if err != nil {
		return evtlog.ID{}, err
	}
	return k.stream.Announce(ctx, event, fields...)
}

// AppendBatch is [Stream.AppendBatch] for records of the key.
func (k *Key) AppendBatch(ctx context.Context, records ...[]evtlog.Field) ([]evtlog.Receipt, error) {
	records, err := k.addToAll(records)
	if err != nil {
		return nil, err
	}
	return k.stream.AppendBatch(ctx, records...)
}

// AppendAtomic is [Stream.AppendAtomic] for records of the key. The guard is about this key alone:
// IfLast is compared with [Key.Last], and other keys may use the same IdempotencyKey.
func (k *Key) AppendAtomic(ctx context.Context, guard evtlog.Guard, records ...[]evtlog.Field) (id evtlog.ID, repeated bool, err error) {
	records, err = k.addToAll(records)
	if err != nil {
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
	return s.reader.ReadKey(ctx, key, w)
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
	return s.lastThrough(ctx, key, evtid.Max)
}

// addTo returns the fields of a record with the key. It does not modify its argument.
func (k *Key) addTo(fields []evtlog.Field) ([]evtlog.Field, error) {
	if err := evtlog.CheckKey(k.name); err != nil {
		return nil, &evtlog.FieldError{Name: evtlog.KeyField, Reason: err.Error()}
	}
	i := slices.IndexFunc(fields, func(f evtlog.Field) bool { return f.Name == evtlog.KeyField })
	if i < 0 {
		return slices.Concat([]evtlog.Field{evtlog.F(evtlog.KeyField, k.name)}, fields), nil
	}
	if fields[i].Value != k.name {
		reason := fmt.Sprintf("it is %.40q in an append to the key %q; remove it, or append to the stream", fields[i].Value, k.name)
		return nil, &evtlog.FieldError{Index: i, Name: evtlog.KeyField, Reason: reason}
	}
	return fields, nil
}

// addToAll is addTo for several records. It rejects an invalid key even if there are no records.
func (k *Key) addToAll(records [][]evtlog.Field) ([][]evtlog.Field, error) {
	if err := evtlog.CheckKey(k.name); err != nil {
		return nil, &evtlog.FieldError{Name: evtlog.KeyField, Reason: err.Error()}
	}
	all := make([][]evtlog.Field, len(records))
	for i, fields := range records {
		keyed, err := k.addTo(fields)
		if err != nil {
			return nil, fmt.Errorf("record %d of the batch: %w", i, err)
		}
		all[i] = keyed
	}
	return all, nil
}
