package tombstone

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

const (
	// MaxKeys limits the keys of one lock, so that they fit into a record.
	MaxKeys = 100_000
	// wordsPerRecord limits a list in one record. A larger tombstone is divided into several records.
	wordsPerRecord = 10_000
	// recordsPerAppend keeps the archive's blocks small, because each lookup decodes a whole block.
	recordsPerAppend = 500
)

// Log is a stream's tombstones as of one moment. Its reads are safe for concurrent use. Its writes advance
// the Log, and fail with [archive.ErrConflict] if another process has written since. After a failed write,
// open the Log again.
type Log struct {
	archive archive.Archive
	name    evtlog.StreamName

	// Version is the ID of the newest record, or zero if no key of the stream was ever erased.
	Version evtid.ID
	// Newest is the ID of the newest tombstone. The tombstones up to Settled have no records left in any tier.
	Newest, Settled evtid.ID

	salt string
	// lock is the ID of the record that lists the locked keys, or zero. locked contains their sorted hashes.
	lock   evtid.ID
	locked []string
}

// Open reads the current state of a stream's tombstones.
func Open(ctx context.Context, a archive.Archive, stream evtlog.StreamName) (*Log, error) {
	version, err := a.Watermark(ctx, stream.Tombstones())
	if err != nil {
		return nil, err
	}
	l := &Log{archive: a, name: stream.Tombstones(), Version: version}
	newest, err := l.newestThrough(ctx, version)
	if err != nil {
		return nil, err
	}
	l.salt, _ = newest.Get("salt")
	err = errors.Join(parseID(newest, "newest", &l.Newest), parseID(newest, "settled", &l.Settled), parseID(newest, "lock", &l.lock))
	if err != nil {
		return nil, err
	}
	if newest.Key() != "" {
		l.Newest = newest.ID
	}
	lock, err := l.newestThrough(ctx, l.lock)
	l.locked = words(lock, "locked")
	return l, err
}

func (l *Log) newestThrough(ctx context.Context, id evtid.ID) (evtlog.Record, error) {
	for r, err := range l.read(ctx, archive.Range{To: id, Reverse: true}) {
		return r, err
	}
	return evtlog.Record{}, nil
}

// read yields nothing if r.To is zero. It skips gaps, which the deletion of the stream or a repair has left.
func (l *Log) read(ctx context.Context, r archive.Range) iter.Seq2[evtlog.Record, error] {
	if !r.After.Less(r.To) {
		return func(func(evtlog.Record, error) bool) {}
	}
	r.AtLeast = l.Version
	return tier.SkipGaps(ctx, l.archive, l.name, r)
}

// parseID raises *into to the ID in a field, if the record has that field.
func parseID(r evtlog.Record, field string, into *evtid.ID) error {
	text, found := r.Get(field)
	if !found {
		return nil
	}
	id, err := evtid.Parse(text)
	if err != nil {
		return fmt.Errorf("%w: field %q of tombstone %s: %w", archive.ErrCorrupt, field, r.ID, err)
	}
	*into = evtid.Later(*into, id)
	return nil
}

func words(r evtlog.Record, field string) []string {
	text, _ := r.Get(field)
	return strings.Fields(strings.Clone(text)) // a substring could keep a whole block in memory
}

// IsSettled reports whether every erasure has finished.
func (l *Log) IsSettled() bool { return l.lock.IsZero() && l.Settled == l.Newest }

// Find returns the tombstone of a key, or the zero Tombstone. If locked is true, an erasure of the key has not
// finished, so the key may have only a part of its records.
func (l *Log) Find(ctx context.Context, key string) (t Tombstone, locked bool, err error) {
	keyHash := hash(keyHashLen, l.salt, key)
	for r, err := range l.read(ctx, archive.Range{To: l.Newest, Key: keyHash}) {
		if err != nil {
			return Tombstone{}, false, err
		}
		if err := parseID(r, "through", &t.Through); err != nil {
			return Tombstone{}, false, err
		}
		t.id, t.At, t.keyHash = r.ID, r.ID.Time(), keyHash
		t.commands = append(t.commands, words(r, "commands")...)
	}
	slices.Sort(t.commands)
	_, locked = slices.BinarySearch(l.locked, keyHash[:lockHashLen])
	return t, locked || l.Settled.Less(t.id), nil
}

// After loads the tombstones that were stored after the given version.
func (l *Log) After(ctx context.Context, version evtid.ID) (Set, error) {
	var s Set
	for r, err := range l.read(ctx, archive.Range{After: version, To: l.Newest}) {
		if err != nil {
			return Set{}, err
		}
		if err := s.Add(r); err != nil {
			return Set{}, err
		}
	}
	return s, nil
}

// ErasedAppends yields a substitute for each erased record with an idempotency key and after < ID <= to, in no
// particular order. The substitute contains only the ID and an idempotency tag with [wire.ErasedDigest].
func (l *Log) ErasedAppends(ctx context.Context, after, to evtid.ID) iter.Seq2[evtlog.Record, error] {
	return func(yield func(evtlog.Record, error) bool) {
		for r, err := range l.read(ctx, archive.Range{After: after, To: l.Newest}) { // a tombstone is newer than its records
			if err != nil {
				yield(evtlog.Record{}, err)
				return
			}
			for _, word := range words(r, "appends") {
				text, tagHash, _ := strings.Cut(word, ".")
				id, err := evtid.Parse(text)
				if err == nil && (!after.Less(id) || to.Less(id)) {
					continue
				}
				tag := wire.IdempotencyTag{Hash: tagHash, Digest: wire.ErasedDigest}
				if !yield(evtlog.Record{ID: id, Fields: []evtlog.Field{tag.Field()}}, err) {
					return
				}
			}
		}
	}
}

// Lock begins an erasure of up to [MaxKeys] keys, and ends any earlier lock. The new version is above the
// ID now, which must represent the current time.
func (l *Log) Lock(ctx context.Context, keys []string, now evtid.ID) error {
	l.salt = cmp.Or(l.salt, rand.Text())
	l.lock = nextID(evtid.Later(l.Version, now))
	l.locked = make([]string, len(keys))
	for i, key := range keys {
		l.locked[i] = hash(lockHashLen, l.salt, key)
	}
	slices.Sort(l.locked)
	// The archive accepts an identical append as a retry, so two processes could otherwise share one lock.
	owner := evtlog.F("owner", rand.Text())
	return l.append(ctx, l.record(l.lock, owner, evtlog.F("locked", strings.Join(l.locked, " "))))
}

// New returns a tombstone for a locked key, to be passed to [Log.Add].
func (l *Log) New(key string, through evtid.ID) Tombstone {
	return Tombstone{Through: through, keyHash: hash(keyHashLen, l.salt, key)}
}

// Add stores tombstones. After an error, some of them may have been stored.
func (l *Log) Add(ctx context.Context, tombstones []Tombstone) error {
	var records []evtlog.Record
	id := l.Version
	for _, t := range tombstones {
		for _, fields := range t.encode() {
			id = nextID(evtid.Later(id, t.Through))
			l.Newest = id
			records = append(records, l.record(id, fields...))
		}
	}
	for part := range slices.Chunk(records, recordsPerAppend) {
		if err := l.append(ctx, part...); err != nil {
			return err
		}
	}
	return nil
}

// encode returns the fields of the tombstone's records. Only the last record contains Through, so that an
// incomplete tombstone erases nothing.
func (t Tombstone) encode() (records [][]evtlog.Field) {
	for {
		fields := []evtlog.Field{evtlog.F(evtlog.KeyField, t.keyHash)}
		fields, t.commands = takeWords(fields, "commands", t.commands)
		fields, t.appends = takeWords(fields, "appends", t.appends)
		if len(t.commands)+len(t.appends) == 0 {
			return append(records, withID(fields, "through", t.Through))
		}
		records = append(records, fields)
	}
}

func takeWords(fields []evtlog.Field, name string, list []string) (_ []evtlog.Field, rest []string) {
	n := min(len(list), wordsPerRecord)
	if n == 0 {
		return fields, nil
	}
	return append(fields, evtlog.F(name, strings.Join(list[:n], " "))), list[n:]
}

// Unlock ends the lock. Keys whose tombstones are not settled stay locked.
func (l *Log) Unlock(ctx context.Context) error {
	l.lock, l.locked = evtid.ID{}, nil
	return l.append(ctx, l.record(nextID(l.Version)))
}

// Settle states that the records of all tombstones have been removed, and ends the lock.
func (l *Log) Settle(ctx context.Context) error {
	l.Settled = l.Newest
	return l.Unlock(ctx)
}

// nextID skips one ID, because consecutive IDs mark the records of an atomic append.
func nextID(id evtid.ID) evtid.ID { return id.Next().Next() }

// record adds the state of the log to fields, so that Open needs only the newest record.
func (l *Log) record(id evtid.ID, fields ...evtlog.Field) evtlog.Record {
	fields = append(fields, evtlog.F("salt", l.salt))
	fields = withID(fields, "settled", l.Settled)
	fields = withID(fields, "lock", l.lock)
	if id != l.Newest {
		fields = withID(fields, "newest", l.Newest)
	}
	return evtlog.Record{ID: id, Fields: fields}
}

func withID(fields []evtlog.Field, name string, id evtid.ID) []evtlog.Field {
	if id.IsZero() {
		return fields
	}
	return append(fields, evtlog.F(name, id.String()))
}

func (l *Log) append(ctx context.Context, records ...evtlog.Record) error {
	if _, err := l.archive.Append(ctx, l.name, l.Version, records); err != nil {
		return fmt.Errorf("cannot store the tombstones: %w", err)
	}
	l.Version = records[len(records)-1].ID
	return nil
}
