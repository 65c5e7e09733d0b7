package evtlog

import (
	"cmp"
	"errors"
	"fmt"
)

// Guard has the conditions of an atomic append. Both are optional. They apply to one key if the
// append is made through that key, and otherwise to the whole stream.
type Guard struct {
	// IfLast is the id that the newest record must have, or the zero ID if there must be no record.
	// Otherwise the append fails with a [*ConflictError]. nil means no condition.
	IfLast *ID
	// IdempotencyKey identifies a request. For five minutes by default, a repeat writes nothing and
	// returns the id of the first append, whatever its IfLast is. It must have the same records, byte
	// for byte: otherwise the error is [ErrIdempotencyMismatch]. If the stream has an archive, the
	// keys of archived records survive a loss of Redis.
	IdempotencyKey string
}

// ErrIdempotencyMismatch means that the [Guard.IdempotencyKey] of an append was used for other
// records. Nothing was written. Use a new key for each request.
var ErrIdempotencyMismatch = errors.New("the idempotency key was used for other records")

// ErrConflict is wrapped by every [*ConflictError].
var ErrConflict = errors.New("the last record is not the expected one")

// ConflictError is an append whose [Guard.IfLast] did not hold. Nothing was written, and nothing
// will be. Read the records after Expected, decide again, and append with the new last id.
type ConflictError struct {
	Stream StreamName
	// Key is "" if the condition was about the whole stream.
	Key string
	// Last is the id of the newest record. The zero ID means no record, in Expected too.
	Expected, Last ID
}

// Error implements error.
func (e *ConflictError) Error() string {
	scope := string(e.Stream)
	if e.Key != "" {
		scope = fmt.Sprintf("the key %q of %s", e.Key, e.Stream)
	}
	return fmt.Sprintf("evtlog: append to %s rejected, nothing was written: its last id is %s, but %s was expected; read the newer records and decide again",
		scope, cmp.Or(e.Last.String(), "none"), cmp.Or(e.Expected.String(), "none"))
}

// Unwrap returns [ErrConflict].
func (e *ConflictError) Unwrap() error { return ErrConflict }

// ErrNotArchived means that the archive has passed an id without its record. Redis has lost the
// record before it was archived, or it was deleted since, or the id belongs to another stream.
// The repeat of an append with an idempotency key also returns it, if the log lacks its record.
var ErrNotArchived = errors.New("the archive has passed the id without its record")
