// Package entitylog declares what package runtime/entity needs of a stream. Package runtime implements it.
package entitylog

import (
	"context"
	"iter"
	"log/slog"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/engine/supervise"
)

// Log is a stream, as its entities use it. It is safe for concurrent use.
type Log interface {
	Name() evtlog.StreamName
	Logger() *slog.Logger
	// Expire is StreamConfig.Expire.
	Expire() time.Duration
	// Start starts the router of the entities, whose counters stats returns. It fails if the stream is ReadOnly.
	Start(ctx context.Context, spec supervise.Spec, stats func() Stats) (*supervise.Component, error)

	// Append is an atomic append to a key whose newest record is last. The records have the field of
	// the key, and belong to the log from now on. requestID is an idempotency key, or "". A known one
	// is a repeat, whatever its records are.
	Append(ctx context.Context, key string, last evtlog.ID, requestID string, records []evtlog.Record) (id evtlog.ID, repeated bool, err error)
	// FindRequest reports whether Append would be a repeat, and writes nothing. If not, last is the newest
	// id of the key. It waits for the earlier appends of this process.
	FindRequest(ctx context.Context, key, requestID string) (found bool, last evtlog.ID, err error)
	// WaitCommitted returns once a record is as durable as an append makes it.
	WaitCommitted(ctx context.Context, id evtlog.ID) error

	// Last returns the newest id of a key, or the zero ID.
	Last(ctx context.Context, key string) (evtlog.ID, error)
	// Read returns the records of a key in a window.
	Read(ctx context.Context, key string, w evtlog.Window) iter.Seq2[evtlog.Record, error]
	// Removals is stale by the rule of package staleness at most.
	Removals(ctx context.Context) (Removals, error)

	Snapshots
}

// Snapshots stores the snapshots of a stream's entities, in Redis or in a data directory.
type Snapshots interface {
	// Snapshot returns the snapshot of a key, or nil.
	Snapshot(ctx context.Context, key string) ([]byte, error)
	// SetSnapshot stores the snapshot of a key, unless the count of erasures has changed.
	SetSnapshot(ctx context.Context, key string, s Snapshot) error
}

// Snapshot is the encoded state of a key.
type Snapshot struct {
	Data string
	// First and Last are the oldest and the newest record in the state.
	First, Last evtlog.ID
	// Erasures is the newest [Removals.Erasures] that the state is known to have survived.
	Erasures string
	// TTL is how long Redis keeps the snapshot. A data directory keeps it for as long as the record First.
	TTL time.Duration
}

// Stats is runtime.EntityStats, which documents its fields.
type Stats struct {
	Active, Waiting      int
	Accepted, Overloaded int64
}

// Removals says whether records may have left the log.
type Removals struct {
	// Erasures changes at the end of each erasure.
	Erasures string
	// Through is the newest id that may have expired, or may have been trimmed without an archive.
	Through evtlog.ID
}
