package runtime

import (
	"context"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/engine/archivefirst"
	"github.com/evtlog/evtlog/internal/storage/snapshotstore"
)

// UnstableHost is the owner of a runtime's Redis and archive, which is a data directory. Like [Unstable],
// it is only for evtlog's own packages. Use package embedded instead.
type UnstableHost interface {
	// Path returns the absolute path of the directory.
	Path() string
	// Snapshots returns nil if entity snapshots are stored in Redis.
	Snapshots() *snapshotstore.Store
	// Configure returns a stream's configuration with the defaults and limits of this Redis.
	// It returns an error if the stream must not be opened with the configured archive.
	Configure(context.Context, StreamConfig) (StreamConfig, error)
	// Ephemeral reports whether Redis is empty at every start. The runtime then does not warn that Redis
	// lacks archived records, and consumers of dead letters always wait for the archive.
	Ephemeral() bool
	// ArchiveFirst returns the state that the directory's writers share. Call it only if Redis is ephemeral.
	ArchiveFirst() *archivefirst.Directory
	// Streams lists the archived streams if Redis is in-process, because Redis lacks them until they are opened.
	Streams() ([]evtlog.StreamName, error)
	// Temporary reports whether the runtime serves a single operator command alongside the primary runtime.
	// It does not know the streams' settings, so it leaves uploads, expiry and idempotency keys to the primary.
	Temporary() bool
	// Primary returns the application's runtime, whose memory budget a temporary runtime shares.
	Primary() *Runtime
	// LockStream waits until no temporary runtime is changing the stream, and blocks such changes until unlock
	// is called. Runtime.Open holds this lock.
	LockStream(context.Context, evtlog.StreamName) (unlock func(), err error)
	// Drain ends the running operator commands and rejects new ones. Runtime.Stop calls it first.
	Drain(context.Context)
	// Close closes Redis and the archive. Runtime.Stop calls it once, as its last step. A failed start may
	// not call it.
	Close() error
}

// DataDirectory returns the absolute path of the runtime's data directory, or "" if it has none.
func (rt *Runtime) DataDirectory() string {
	if rt.host == nil {
		return ""
	}
	return rt.host.Path()
}

// snapshotStore returns nil if entity snapshots are stored in Redis.
func (rt *Runtime) snapshotStore() *snapshotstore.Store {
	if rt.host == nil {
		return nil
	}
	return rt.host.Snapshots()
}

func (rt *Runtime) isTemporary() bool { return rt.host != nil && rt.host.Temporary() }
