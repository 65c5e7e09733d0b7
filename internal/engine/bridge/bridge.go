// Package bridge gives evtlog's own packages access to parts of package runtime that users must not depend on.
//
// Package runtime assigns the functions when it is initialised, so they are set in every program that has a
// runtime. The bridge cannot import that package, so some values have the type any. Each comment states the
// real types, and a value of another type causes a panic.
package bridge

import (
	"context"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/actors/recovery"
)

var (
	// StartOnHost is runtime.Start for a runtime that belongs to a data directory. It takes a runtime.Config and
	// a [Host], and returns a *runtime.Runtime, which is a nil pointer after an error.
	StartOnHost func(ctx context.Context, config, host any) (any, error)

	// EntityLog returns the entitylog.Log of a *runtime.Stream.
	EntityLog func(stream any) any

	// AppendPart is AppendAtomic of a runtime.Log, for one part of a large HTTP batch. rest contains the batch's
	// later records. They are not written, but a retry with the same idempotency key must supply the same records.
	AppendPart func(ctx context.Context, log any, precondition evtlog.Precondition, records, rest [][]evtlog.Field) (id evtlog.ID, duplicate bool, err error)

	// ReadPageAndAhead is runtime.ReadPage, but also reads the next page in the background. A page that is not
	// up to date may be as old as staleness.ReadAheadAge. It takes a runtime.Log and returns a runtime.Page.
	ReadPageAndAhead func(ctx context.Context, log any, after evtlog.ID) (any, error)

	// ServeLaggingGroups makes a read-only *runtime.Stream fetch trimmed records for the groups of other
	// processes until it is closed. A stream that is written or consumed does that anyway.
	ServeLaggingGroups func(ctx context.Context, stream any) error

	// OpenAsStored is Runtime.Open for callers that do not know the stream's settings, such as commands. It uses
	// the stored settings, never changes them, and detects an external archive. It takes a *runtime.Runtime and a
	// runtime.StreamConfig, and returns a *runtime.Stream, which is a nil pointer after an error.
	OpenAsStored func(ctx context.Context, runtime, config any) (any, error)

	// AdvanceArchive is Admin.Reconcile for a *runtime.Stream whose archive only simulates writes. It does not
	// change Redis.
	AdvanceArchive func(ctx context.Context, stream any) error

	// RecoveryStatus reports whether a *runtime.Stream is waiting for recovery. It changes nothing.
	RecoveryStatus func(ctx context.Context, stream any) (recovery.Status, error)

	// DataDirectory returns the absolute path of the data directory of a *runtime.Runtime, or "".
	DataDirectory func(runtime any) string

	// Pings returns a connectivity check for each storage tier that a *runtime.Runtime uses, under the names
	// "redis", "archive" and "bucket". Call each check with a deadline.
	Pings func(runtime any) map[string]func(context.Context) error
)

// Host is the owner of a runtime's Redis and archive. Package datadir implements it. The type arguments are
// always *runtime.Runtime and runtime.StreamConfig.
type Host[Runtime, StreamConfig any] interface {
	// Configure returns a stream's configuration with the defaults and limits of this Redis.
	// It returns an error if the stream must not be opened with the configured archive.
	Configure(context.Context, StreamConfig) (StreamConfig, error)
	// Ephemeral reports whether Redis is empty at every start. The runtime then does not warn that Redis
	// lacks archived records, and consumers of dead letters always wait for the archive.
	Ephemeral() bool
	// Streams lists the archived streams if Redis is in-process, because Redis lacks them until they are opened.
	Streams() ([]evtlog.StreamName, error)
	// Temporary reports whether the runtime serves a single operator command alongside the primary runtime.
	// It does not know the streams' settings, so it leaves uploads, expiry and idempotency keys to the primary.
	Temporary() bool
	// Primary returns the application's runtime, whose memory budget a temporary runtime shares.
	Primary() Runtime
	// LockStream waits until no temporary runtime is changing the stream, and blocks such changes until unlock
	// is called. Runtime.Open holds this lock.
	LockStream(context.Context, evtlog.StreamName) (unlock func(), err error)
	// Drain ends the running operator commands and rejects new ones. Runtime.Stop calls it first.
	Drain(context.Context)
	// Close closes Redis and the archive. Runtime.Stop calls it once, as its last step. A failed start may
	// not call it.
	Close() error
}
