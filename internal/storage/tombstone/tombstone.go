// Package tombstone stores the evidence that keys were erased, so that no recovery, restore or retry brings
// their records back.
//
// Tombstones are records of the archive's internal stream [evtlog.StreamName.Tombstones]. A tombstone's record
// key is a salted hash of the erased key, so the archive's key index finds it, and nothing is kept in memory.
// docs/contributing/formats/tombstones.md describes the records.
//
// An erasure appends to that stream three times:
//
//  1. [Log.Lock] names the keys, whose entities then wait. Nothing is decided yet.
//  2. [Log.Add] stores the tombstones. From now on, the erasure must be completed.
//  3. [Log.Settle] states that the records have left all tiers, and ends the lock.
//
// Each append fails if another process has appended in the meantime. Any process can therefore end the lock of
// an erasure that has crashed or stalled, which then cannot store its tombstones.
package tombstone

import (
	"crypto/sha256"
	"encoding/base64"
	"slices"
	"strings"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
)

// These are the lengths of hashes in base64 characters. A lock may use short hashes, because a collision
// only makes another entity wait.
const keyHashLen, commandHashLen, lockHashLen = 22, 11, 6

// These are the fields in which entities store what identifies a command.
const requestField, causeField = "request", "cause"

// hash returns the first n characters of the SHA-256 of the parts, which are separated by zero bytes.
func hash(n int, parts ...string) string {
	sum := sha256.Sum256([]byte(strings.Join(parts, "\x00")))
	return base64.RawURLEncoding.EncodeToString(sum[:])[:n]
}

// Tombstone describes all erasures of one key. The zero value means that the key was never erased.
type Tombstone struct {
	// Through is the ID up to which, inclusively, the key's records are erased.
	Through evtid.ID
	// At is the time of the latest erasure.
	At time.Time

	// id is the ID of the newest record of the tombstone.
	id      evtid.ID
	keyHash string
	// commands contains the hashes of the erased request IDs and causes. [Log.Find] sorts them for lookups.
	commands []string
	// appends identifies the erased appends that may still be retried. [Log.Find] does not set it.
	appends []string
}

// Covers reports whether the key's record with the given ID is erased. It returns false for the zero ID.
func (t Tombstone) Covers(id evtid.ID) bool { return !id.IsZero() && !t.Through.Less(id) }

// HasRequest reports whether an erased record was written by DoOnce with this request ID.
func (t Tombstone) HasRequest(requestID string) bool { return t.has(requestField, requestID) }

// HasCause reports whether an erased record was written by DoFor with this value of the field "cause".
func (t Tombstone) HasCause(value string) bool { return t.has(causeField, value) }

func (t Tombstone) has(field, value string) bool {
	if len(t.commands) == 0 {
		return false
	}
	_, found := slices.BinarySearch(t.commands, hash(commandHashLen, t.keyHash, field, value))
	return found
}

// AddCommand remembers the request ID or the cause of a record that an entity wrote.
func (t *Tombstone) AddCommand(r evtlog.Record) {
	if requestID, found := r.Get(requestField); found {
		t.commands = append(t.commands, hash(commandHashLen, t.keyHash, requestField, requestID))
	}
	if value, found := r.Get(causeField); found {
		t.commands = append(t.commands, hash(commandHashLen, t.keyHash, causeField, value))
	}
}

// AddAppend remembers the idempotency key of a record, if it has one. It omits the digest of the
// append, from which someone could guess the erased content.
func (t *Tombstone) AddAppend(r evtlog.Record) {
	if tag, ok := wire.ParseIdempotencyTag(r); ok {
		t.appends = append(t.appends, r.ID.String()+"."+tag.Hash)
	}
}

// Set contains tombstones in memory, for checking many records. The zero value is empty.
type Set struct {
	salt    string
	through map[string]evtid.ID
}

// Add adds a record of the tombstone stream, unless that record is no tombstone.
func (s *Set) Add(r evtlog.Record) error {
	through := s.through[r.Key()]
	if err := parseID(r, "through", &through); err != nil {
		return err
	}
	if through.IsZero() {
		return nil
	}
	if s.through == nil {
		s.through = map[string]evtid.ID{}
	}
	s.salt, _ = r.Get("salt")
	s.through[strings.Clone(r.Key())] = through
	return nil
}

// IsEmpty reports whether the set contains no tombstone.
func (s Set) IsEmpty() bool { return len(s.through) == 0 }

// Through returns the ID up to which a key is erased, or zero.
func (s Set) Through(key string) evtid.ID {
	if s.IsEmpty() {
		return evtid.ID{}
	}
	return s.through[hash(keyHashLen, s.salt, key)]
}

// Covers reports whether a record is erased.
func (s Set) Covers(r evtlog.Record) bool {
	for key := range wire.ErasableKeys(r) {
		if (Tombstone{Through: s.Through(key)}).Covers(r.ID) {
			return true
		}
	}
	return false
}
