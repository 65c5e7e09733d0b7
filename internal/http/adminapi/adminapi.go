// Package adminapi executes commands of the evtlog CLI inside a running process. A data directory
// is locked by the process that owns it, so the CLI sends its commands to that process over HTTP.
// Embedded programs and "evtlog serve" listen on the admin socket of their data directory. "evtlog
// serve" also offers operations and backups on its network port.
//
// If the process has a stream open, a command uses that handle, so that it sees the stream's
// settings, entities and consumers. Any other stream is opened in a temporary runtime that is
// invisible to the process, and that archives the command's changes before the response is sent.
package adminapi

import (
	"context"
	"log/slog"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/archivefile"
	"github.com/evtlog/evtlog/archive/replica/client"
	"github.com/evtlog/evtlog/internal/admin/backup"
	"github.com/evtlog/evtlog/internal/admin/datadir"
	"github.com/evtlog/evtlog/internal/admin/operation"
	"github.com/evtlog/evtlog/runtime"
)

// Config describes the process in which commands run. Runtime, Redis and Logger are required.
type Config struct {
	// Runtime is the runtime of the process, and Redis holds its connection settings.
	Runtime *runtime.Runtime
	Redis   runtime.Redis
	// Directory is the data directory on which Runtime runs, or nil.
	Directory *datadir.Directory
	// Local is the archive file or the client of the archive nodes. Archive combines Local with its
	// bucket.
	Local, Archive archive.Archive
	// File, Nodes and Bucket are the locations of the archive and the bucket.
	File   string
	Nodes  []string
	Bucket string
	// S3 is required if the bucket is in S3.
	S3 archive.S3Opener
	// Catalog contains the configured streams of a server. It is nil for a program, which opens its streams itself.
	Catalog Catalog
	// Logger receives a line for each change, and the failures that no reply can report.
	Logger *slog.Logger
}

// Catalog is the set of streams that a process is responsible for, whether or not they are open.
type Catalog interface {
	// Serves reports whether a stream belongs to the set, and Archives whether the process also writes and archives it.
	Serves(name evtlog.StreamName) bool
	Archives(name evtlog.StreamName) bool
	// Open returns a stream of the set, opened with its own settings. The stream is nil if it is not
	// in the set, or if it does not exist and may not be created.
	Open(ctx context.Context, name evtlog.StreamName, mayCreate bool) (*runtime.Stream, error)
	// List returns streams in Redis that may belong to the set although they are not open.
	List(ctx context.Context) ([]evtlog.StreamName, error)
	// Delete deletes an open stream.
	Delete(ctx context.Context, stream *runtime.Stream) error
}

// API serves the commands for one process. It is safe for concurrent use.
type API struct {
	cfg        Config
	operations decoders
	// stopping is cancelled by Stop.
	stopping  context.Context
	beginStop context.CancelFunc
	// socket is nil unless ServeSocket has succeeded.
	socket *socket
}

// New returns an API that serves nothing yet. Call [API.Stop] before the runtime stops.
func New(cfg Config) *API {
	a := &API{cfg: cfg}
	a.operations = a.newDecoders()
	a.stopping, a.beginStop = context.WithCancel(context.Background())
	return a
}

// Stop cancels running operations, removes the admin socket and waits for its requests. It uses at
// most half of the time remaining in ctx, leaving the rest for stopping the runtime. Stop may be
// called repeatedly and concurrently.
func (a *API) Stop(ctx context.Context) {
	a.beginStop()
	if a.socket != nil {
		a.socket.stop(ctx)
	}
}

// newSystem returns the environment in which a caller with the given permission runs operations. Streams
// outside the catalog require operation.Remove, the highest permission. The caller must close the
// result.
func (a *API) newSystem(permission operation.Permission) *operation.System {
	sys := &operation.System{Served: a.cfg.Runtime, Start: a.startTemporary, Archive: a.cfg.Archive, ListArchived: a.ArchivedStreams, StoresMatch: true}
	if a.cfg.Catalog != nil {
		sys.Delete = a.cfg.Catalog.Delete
	}
	if permission < operation.Remove {
		sys.MayOpen = func(name evtlog.StreamName) bool { return a.exposes(permission, name) }
	}
	return sys
}

// lockStreams makes sys lock each stream that it opens: see [datadir.Directory.LockForCommand].
func (a *API) lockStreams(sys *operation.System, interrupt func()) {
	if a.cfg.Directory == nil { // other processes can open the stream, so a lock would not help
		return
	}
	sys.Lock = func(ctx context.Context, name evtlog.StreamName) (func(), error) {
		return a.cfg.Directory.LockForCommand(ctx, name, interrupt)
	}
}

func (a *API) startTemporary(ctx context.Context, cfg runtime.Config) (*runtime.Runtime, error) {
	if a.cfg.Directory != nil {
		return a.cfg.Directory.StartTemporary(ctx, cfg)
	}
	cfg.Redis = a.cfg.Redis
	return runtime.Start(ctx, cfg)
}

func (a *API) inCatalog(name evtlog.StreamName) bool {
	return a.cfg.Catalog != nil && a.cfg.Catalog.Serves(name)
}

// exposes reports whether a caller with the given permission may access a stream. The internal streams
// for dead letters and group positions follow the rule for their parent stream.
func (a *API) exposes(permission operation.Permission, name evtlog.StreamName) bool {
	return permission >= operation.Remove || a.inCatalog(backup.Root(name))
}

// ArchivedStreams lists the streams of the archive. Without an archive, the list is empty.
func (a *API) ArchivedStreams(ctx context.Context) ([]archive.Stream, error) {
	switch local := a.cfg.Local.(type) {
	case *archivefile.File:
		return local.Streams()
	case *client.Client:
		return local.Streams(ctx)
	}
	return nil, nil
}
