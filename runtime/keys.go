package runtime

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/floor"
	"github.com/evtlog/evtlog/internal/redislog"
)

// Key returns the handle of the records with one key, such as a match or an order. It sends no
// command, and a key needs no declaration. Appends through the handle add the field
// [evtlog.KeyField]; its reads, followers, [Stream.Last] and guards see only that key. Consume, [Stream.Delete]
// and [Stream.Close] return an error. All other methods are about the whole stream.
//
// A key has 1 to 256 bytes, and no NUL. With any other key, "" included, appends return
// [evtlog.ErrBadField] and reads [evtlog.ErrBadWindow]. docs/keys.md has the costs.
func (s *Stream) Key(key string) *Stream { return &Stream{shared: s.shared, key: key, keyed: true} }

const keyRule = "a key has 1 to 256 bytes, and no NUL"

func validKey(key string) bool { return key != "" && evtlog.Window{Key: key}.Check() == nil }

// withKey returns the fields with the key of the handle, if it has one.
func (s *Stream) withKey(fields []evtlog.Field) ([]evtlog.Field, error) {
	if !s.keyed {
		return fields, nil
	}
	switch i := slices.IndexFunc(fields, func(f evtlog.Field) bool { return f.Name == evtlog.KeyField }); {
	case !validKey(s.key):
		return nil, &evtlog.FieldError{Name: evtlog.KeyField, Reason: fmt.Sprintf("%.40q is no key: %s", s.key, keyRule)}
	case i < 0:
		return slices.Concat([]evtlog.Field{evtlog.F(evtlog.KeyField, s.key)}, fields), nil
	case fields[i].Value != s.key:
		return nil, &evtlog.FieldError{Index: i, Name: evtlog.KeyField, Reason: fmt.Sprintf("it is %.40q in an append to the key %q; remove it, or append to the stream", fields[i].Value, s.key)}
	}
	return fields, nil
}

// allWithKey is withKey for several records.
func (s *Stream) allWithKey(records [][]evtlog.Field) (all [][]evtlog.Field, err error) {
	if !s.keyed {
		return records, nil
	}
	all = make([][]evtlog.Field, len(records))
	for i, fields := range records {
		if all[i], err = s.withKey(fields); err != nil {
			return nil, fmt.Errorf("record %d of the batch: %w", i, err)
		}
	}
	return all, nil
}

// narrow returns w with the key of the handle, if it has one.
func (s *Stream) narrow(w evtlog.Window) (evtlog.Window, error) {
	switch {
	case !s.keyed:
		return w, nil
	case !validKey(s.key):
		return w, &evtlog.WindowError{Field: "key", Value: fmt.Sprintf("%.40q", s.key), Reason: keyRule}
	case w.Key != "" && w.Key != s.key:
		return w, &evtlog.WindowError{Field: "key", Value: fmt.Sprintf("%.40q", w.Key), Reason: fmt.Sprintf("the handle reads the key %q; leave it empty", s.key)}
	}
	w.Key = s.key
	return w, nil
}

// whole returns an error if the handle is that of a key.
func (s *Stream) whole(what string) error {
	if s.keyed {
		return bad("Key", s.key, what+" is for a whole stream; call it without Stream.Key")
	}
	return nil
}

// Last returns the id of the newest record in Redis or the archive, or the zero ID if there is no
// record. It is the id that [evtlog.Guard.IfLast] is compared with. Errors are those of [Stream.Read].
func (s *Stream) Last(ctx context.Context) (evtlog.ID, error) { return s.lastThrough(ctx, evtid.Max) }

func (s *Stream) lastThrough(ctx context.Context, to evtlog.ID) (evtlog.ID, error) {
	id, err := s.first(ctx, evtlog.Window{To: to, Reverse: true})
	gap := floor.Gap(err)
	switch {
	case gap == nil:
		return id, err
	case gap.After.IsZero():
		return evtlog.ID{}, nil
	}
	return s.lastThrough(ctx, gap.After)
}

// AppendAtomic appends all records or none, with no other record between them, if the guard holds.
// It returns the id of the last one. It takes 1 to 500 records, of 1 MiB together. repeated is true
// if an earlier append with the same IdempotencyKey has written the records, and this one nothing.
//
// Of all appends with the same key and IfLast, from any process, at most one succeeds. The others
// return an [*evtlog.ConflictError]. IfLast needs the archive if the key's newest record is not in
// Redis. The other errors are those of [Stream.Append]. With an IdempotencyKey it is safe to repeat
// the call after any error, an [*evtlog.UncertainError] included. The repeat of an append that was
// lost or erased since returns [evtlog.ErrNotArchived]: to write it again, use a new IdempotencyKey.
// A repeat with other records returns [evtlog.ErrIdempotencyMismatch]. After a restart, a failover or a
// wipe of Redis, an append with an IdempotencyKey waits until the keys are restored from the archive.
func (s *Stream) AppendAtomic(ctx context.Context, guard evtlog.Guard, records ...[]evtlog.Field) (id evtlog.ID, repeated bool, err error) {
	records, err = s.allWithKey(records)
	if err := cmp.Or(s.writable("append"), err); err != nil {
		return evtlog.ID{}, false, err
	}
	// The writer gets copies, because it may outlive this call.
	if guard.IfLast != nil {
		guard.IfLast = new(*guard.IfLast)
	}
	a := &redislog.Atomic{Guard: guard, Key: s.key}
	for _, fields := range records {
		a.Records = append(a.Records, evtlog.Record{Fields: slices.Clone(fields)})
	}
	return s.sendAtomic(ctx, a)
}

// sendAtomic gives an atomic append to the writer, and waits as the stream's Durability says.
func (s *Stream) sendAtomic(ctx context.Context, a *redislog.Atomic) (id evtlog.ID, repeated bool, err error) {
	a.Window = s.idempotencyWindow()
	id, repeated, err = s.writer.AppendAtomic(ctx, a, guardLog{s})
	err = s.confirm(ctx, id, err)
	if repeated && errors.Is(err, errRemoved) { // the publisher has ruled out a loss, so the record has expired
		return id, true, nil
	}
	return id, repeated, err
}

// guardLog implements [publisher.Log].
type guardLog struct{ stream *Stream }

// Last reads only the records above since, if it can: the older ones may be in a slow bucket.
func (g guardLog) Last(ctx context.Context, since, known evtid.ID) (evtid.ID, error) {
	s := g.stream
	if !since.IsZero() && !since.Less(known) {
		id, err := s.first(ctx, evtlog.Window{After: since, To: evtid.Max, Reverse: true})
		if err == nil {
			return evtid.Later(id, known), nil
		}
	}
	id, err := s.Last(ctx)
	if e, ok := errors.AsType[*evtlog.UnreachableError](err); ok && s.archive == nil {
		err = &evtlog.UnreachableError{Stream: e.Stream, After: e.After, To: e.To,
			Reason: "they have left Redis, and this process lacks their archive; set StreamConfig.Archive (for serve: archive), or append through a process that has it"}
	}
	return id, err
}

// first returns the id of the first record that a read yields, or the zero ID.
func (s *Stream) first(ctx context.Context, w evtlog.Window) (evtid.ID, error) {
	w.Limit = 1
	for r, err := range s.Read(ctx, w) {
		return r.ID, err
	}
	return evtid.ID{}, nil
}
