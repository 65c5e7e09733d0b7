// Package entitylog defines how package runtime/entity uses a stream. Entities need supervision, snapshots
// and unarchived records, which the public API does not expose. Package runtime therefore hands out the
// [Parts] of a stream, from which package entity builds a [Log].
package entitylog

import (
	"context"
	"iter"
	"log/slog"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/storage/tombstone"
)

// SeqField is the record field that numbers a key's events from 1, so that a replay can detect
// missing events. A record without this field was not written by an entity.
const SeqField = "seq"

// Log is the view of a stream that its entities use. It is safe for concurrent use.
type Log interface {
	Name() evtlog.StreamName
	Logger() *slog.Logger
	// Now returns the time with which deadlines are compared.
	Now() time.Time
	// ReplayCheck returns the function that reports a state that differs from its replay, or nil outside tests.
	ReplayCheck() func(error)
	// CheckDeadlines returns an [*evtlog.ConfigError] if this process cannot schedule deadlines.
	CheckDeadlines() error

	// Append appends records atomically if the key's newest record is still last. The records must
	// contain the key field, and Append sets their IDs. After an error, the caller must not use them.
	Append(ctx context.Context, key string, last LastRecord, records []evtlog.Record) error
	// SettleAppends waits until each earlier Append with an uncertain outcome has either written its
	// records or never will. It performs no I/O if there is no such Append.
	SettleAppends(ctx context.Context, key string) error
	// WaitCommitted waits until a record is archived if the stream uses Commit, and otherwise
	// returns immediately. lost is true if the record has left the log instead.
	WaitCommitted(ctx context.Context, id evtlog.ID) (lost bool, err error)
	// WaitForCause waits until a delivered record is archived, if its stream has an archive. It returns
	// an [*evtlog.ConfigError] if this runtime cannot wait for that stream or for the entities' stream.
	WaitForCause(ctx context.Context, d evtlog.Delivery) error
	// WaitForResult waits until a record is archived, if the stream has an archive. id must be zero, or
	// belong to the result of a successful call, which with Commit is already archived.
	WaitForResult(ctx context.Context, id evtlog.ID) error
	// Sync makes later reads include every acknowledged record if the stream uses Commit. The returned
	// epoch changes whenever unarchived records may have been lost or undone. Without Commit, Sync does
	// nothing and returns "".
	Sync(ctx context.Context) (epoch string, err error)

	// CommittedEnd returns the archive's watermark if the stream uses Commit, and otherwise the zero ID.
	// A Read up to that ID is served by the archive, and no recovery can undo its records.
	CommittedEnd(ctx context.Context) (evtlog.ID, error)
	// Last returns the newest ID of a key, or the zero ID.
	Last(ctx context.Context, key string) (evtlog.ID, error)
	// Read returns the records of a key in a window.
	Read(ctx context.Context, key string, w evtlog.Window) iter.Seq2[evtlog.Record, error]
	// HasLost reports whether the archive's key index shows that a gap contained records of a key. The
	// index knows the records that were damaged, but not those that expired.
	HasLost(ctx context.Context, key string, gap *evtlog.GapError) (bool, error)
	// IsIndexed reports whether the archive's key index proves that a key has the record id, which saves
	// reading that record from the bucket. end is a result of CommittedEnd. False proves nothing.
	IsIndexed(ctx context.Context, key string, id, end evtlog.ID) (bool, error)
	// VisibleEnd returns the ID up to which users may see the stream, which is the watermark if the
	// stream uses Commit. With any durability, the epoch changes when a recovery may have undone records.
	VisibleEnd(ctx context.Context) (end evtlog.ID, epoch string, err error)
	// Removals reports which records may have been removed. The result is cached for as long as
	// package staleness allows.
	Removals(ctx context.Context) (Removals, error)
	// Tombstone returns the tombstone of a key, which stays valid while [Removals.Tombstones] equals version.
	// It waits briefly while the key is being erased, and then returns [evtlog.ErrUnavailable].
	Tombstone(ctx context.Context, key string, version evtlog.ID) (tombstone.Tombstone, error)
	// ConfirmTombstones returns redislog.ErrNewTombstones if version is no longer current.
	ConfirmTombstones(ctx context.Context, version evtlog.ID) error
	// HalfErased returns the tombstones whose records have not all been removed yet. It needs the archive.
	HalfErased(ctx context.Context) (tombstone.Set, error)
	// ReportBroken tells "evtlog doctor", for a few seconds, why a key or view cannot be rebuilt.
	ReportBroken(ctx context.Context, report string) error

	Snapshots
}

// LastRecord identifies the record that an append expects to be the newest of its key.
type LastRecord struct {
	// ID is zero for a new key.
	ID evtlog.ID
	// ReadThrough is optional. It is a result of CommittedEnd up to which the caller has just read the key, so
	// that the append need not search the archive again.
	ReadThrough evtlog.ID
	// Tombstones is the version at which the caller has looked up the key's tombstone. If that version is no
	// longer current, the append fails with redislog.ErrNewTombstones.
	Tombstones evtlog.ID
}

// Wake makes an entity fire its overdue deadlines. If the stream has an archive, Wake must wait until the
// key's last record is archived, because a loss of Redis could otherwise bring the old deadline back.
// If background is true, the entity must not displace the entities that the application is using.
type Wake func(ctx context.Context, key string, background bool) (Woken, error)

// Woken describes a key after [Wake].
type Woken struct {
	// Next is the key's next deadline in Unix milliseconds, or zero.
	Next int64
	// Anchor is the ID that names the key's timer: that of the newest record that marks a deadline, or
	// else that of the first record. Last is the ID of the last record.
	Anchor, Last evtlog.ID
	// Marked is true if the key's newest mark sets a deadline.
	Marked bool
	// FinishedKey is the key if its entity is finished and has no deadline. Next is then the time from
	// which the key may be removed.
	FinishedKey string
	// Unreadable accompanies an error that no retry can cure, because this release cannot rebuild the state.
	Unreadable bool
}

// Snapshots stores the snapshots of a stream's entities, in Redis or in a data directory.
type Snapshots interface {
	// Snapshot returns the snapshot of a key, or nil.
	Snapshot(ctx context.Context, key string) ([]byte, error)
	// SetSnapshot stores the snapshot of a key, unless an erasure has happened since s.Erasures was
	// read.
	SetSnapshot(ctx context.Context, key string, s Snapshot) error
	// RemoveOtherSnapshots frees the space of the snapshots that do not begin with prefix.
	RemoveOtherSnapshots(ctx context.Context, prefix string) error
}

// Snapshot is the encoded state of a key.
type Snapshot struct {
	Data string
	// Last is the ID of the newest record that was applied to the state.
	Last evtlog.ID
	// Erasures is the value of [Removals.Erasures] at which the state was last known to be valid.
	Erasures string
	// TTL is how long Redis keeps the snapshot. A data directory keeps it until the key is erased.
	TTL time.Duration
}

// Stats contains the counters of the entities themselves. runtime.EntityStats documents the fields.
type Stats struct {
	Active, Waiting, Blocked int
	Accepted, Overloaded     int64
	Broken                   int
	FailedRebuilds           int64
}

// Removals tells an entity whether its state may depend on records that no longer exist.
type Removals struct {
	// Erasures is an opaque version that changes at the end of each erasure.
	Erasures string
	// Tombstones is a version that changes at the beginning of each erasure. It is zero if no key was ever
	// erased, or if this process has no archive.
	Tombstones evtlog.ID
	// Through is the newest ID that may have been trimmed without an archive.
	Through evtlog.ID
}
