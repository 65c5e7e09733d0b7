package entitylog

import (
	"context"
	"log/slog"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/engine/confirmation"
	"github.com/evtlog/evtlog/internal/engine/logreader"
	"github.com/evtlog/evtlog/internal/engine/staleness"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/storage/snapshotstore"
)

// Parts contains the parts of an open stream that its entities use. Do not modify the fields.
type Parts struct {
	Runtime Runtime
	Name    evtlog.StreamName
	// Commit is true if this process appends with Commit durability.
	Commit bool
	Expire time.Duration
	// IdempotencyWindow is never zero.
	IdempotencyWindow time.Duration

	Redis *redislog.Log
	// Archive is nil if this process has no archive. ExternalArchive is true if only another process has one.
	Archive         archive.Archive
	ExternalArchive bool
	Reader          *logreader.Reader
	Waiters         *confirmation.Waiters
	Copies          *staleness.Source
	Memory          *Memory
	// AwaitReadable is the method of recovery.Recoverer with that name.
	AwaitReadable func(context.Context) (redislog.State, error)
	// Snapshots is nil if snapshots are stored in Redis.
	Snapshots *snapshotstore.Store

	// [Log] documents these fields.
	Logger      *slog.Logger
	Now         func() time.Time
	ReplayCheck func(error)
}

// Runtime starts and reaches the actors of a stream. Package runtime implements it.
type Runtime interface {
	// Start starts the actor that routes calls to the entities, and registers stats as the source
	// of their counters. It sets the stream's entity mark, and fails if the stream is read-only.
	Start(ctx context.Context, spec supervise.Spec, stats func() Stats) (*supervise.Component, error)
	// StartScheduler starts the actor that calls wake for each key whose deadline has passed.
	// version identifies the code that computes deadlines, and maxActive is the limit of active entities.
	// Unless keepFinished is zero, StartScheduler also starts the actor that removes finished keys.
	StartScheduler(ctx context.Context, wake Wake, version string, maxActive int, keepFinished time.Duration) error
	// ClearKeepFinished removes the KeepFinished that another release has stored, unless the archive is unavailable.
	ClearKeepFinished(ctx context.Context)
	// AppendAtomic submits an atomic append. With Commit durability, it also waits for the archive.
	AppendAtomic(ctx context.Context, a *redislog.AtomicRequest) (id evtlog.ID, duplicate bool, err error)
	// RemoveKeys removes all records of each key whose last record still has the given ID, and leaves a tombstone.
	// It returns those keys. It skips a key until its last record has left the archive for the bucket.
	// It does not wait for groups, and removes no dead letters.
	// A concurrent command either keeps its key from being removed, or runs after the removal.
	RemoveKeys(ctx context.Context, last map[string]evtlog.ID) (removed []string, err error)
	// OtherStream returns the parts of any stream that is open in the same runtime, or nil.
	OtherStream(name evtlog.StreamName) *Parts
}
