package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"log/slog"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/archivefile"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/archive/replica/client"
	"github.com/evtlog/evtlog/archive/s3"
	"github.com/evtlog/evtlog/internal/admin/datadir"
	"github.com/evtlog/evtlog/internal/admin/operation"
	"github.com/evtlog/evtlog/internal/http/httpclient"
	"github.com/evtlog/evtlog/runtime"
)

// A command reaches its streams in one of three ways:
//
//   - Through a running process, over HTTP (--server) or the admin socket of a directory (--data).
//   - By opening a data directory that no process is using (--data).
//   - By connecting to Redis (--redis), optionally with an archive (--archive or --nodes) and the
//     bucket that stores the archive's older records (--bucket).
//
// This file makes that choice, so that most commands only build an operation and call execute.

// addConnectionFlags declares --server and --data. If the command can also use an archive next to
// --redis, call a.archive.addFlags afterwards.
func (a *app) addConnectionFlags(cmd *cobra.Command) {
	cmd.Flags().StringVar(&a.serverURL, "server", "", "`URL` of an evtlog server, such as http://127.0.0.1:4437 (set $EVTLOG_TOKEN to authenticate)")
	a.archive.addDataFlag(cmd)
	cmd.Flag("data").Usage += ", which may be in use by a server or an embedded program"
	beforeRun(cmd, func() error { return a.findServer(cmd) })
}

// findServer sets a.server if a running process should execute the command. An explicit flag for
// Redis, an archive or a directory overrides $EVTLOG_SERVER.
func (a *app) findServer(cmd *cobra.Command) (err error) {
	direct := []string{"redis", "archive", "nodes", "bucket", "data"}
	usesServerVariable := a.serverURL != "" && !slices.ContainsFunc(direct, cmd.Flags().Changed)
	if cmd.Flags().Changed("server") || usesServerVariable {
		a.server, err = httpclient.New(a.serverURL, os.Getenv("EVTLOG_TOKEN"))
		if err != nil {
			return usageError(fmt.Errorf("--server: %w", err))
		}
		return rejectUnused(cmd, "with --server", direct...)
	}
	dir := a.archive.data.dir
	if dir == "" {
		return nil
	}
	a.archive.data.socketErr = dir.ProbeServer()
	if a.archive.data.socketErr != nil {
		return nil // the command opens the directory itself
	}
	a.server = httpclient.NewWithDialer("the process that owns "+string(dir), dir.DialServer)
	if cmd.Flags().Changed("redis") || cmd.Flags().Changed("bucket") { // must match the directory's settings
		_, err = datadir.Check(dir, a.archive.data.opts)
	}
	return err
}

// execute sends op to the server if findServer found one, and otherwise runs op in this process. It
// prints progress and warnings to standard error.
func execute[R any](ctx context.Context, a *app, op operation.Operation[R]) (result R, err error) {
	if a.server == nil {
		err = a.withSystem(ctx, purposeOf(op.Needs() > operation.Read), func(sys *operation.System) error {
			return a.withProgress(ctx, func(ctx context.Context) (err error) {
				result, err = op.Run(ctx, sys)
				return err
			})
		})
		return result, err
	}
	var warnings []string
	err = a.withProgress(ctx, func(ctx context.Context) (err error) {
		warnings, err = a.server.Run(ctx, op, &result)
		return err
	})
	a.warn(warnings)
	return result, err
}

// purposeOf returns the purpose for which a command opens its directory or archive file.
func purposeOf(writes bool) datadir.Purpose {
	if writes {
		return datadir.Command
	}
	return datadir.Read
}

func (a *app) warn(warnings []string) {
	for _, text := range warnings {
		a.notify("%s", text)
	}
}

// withSystem opens the directory or the archive that the flags name, if any, for one call of do.
func (a *app) withSystem(ctx context.Context, purpose datadir.Purpose, do func(*operation.System) error) error {
	store, release, err := a.archive.open(ctx, purpose)
	if err != nil {
		return err
	}
	sys := a.newSystem(store)
	return errors.Join(do(sys), a.closeSystem(ctx, sys), release())
}

// newSystem returns the operation.System that the flags describe. store is the open archive, or
// nil.
func (a *app) newSystem(store archive.Archive) *operation.System {
	return &operation.System{Start: a.runtimeStarter(&a.archive), Archive: store, ListArchived: a.archive.streams, StoresMatch: a.archive.data.directory != nil}
}

func (a *app) closeSystem(ctx context.Context, sys *operation.System) error {
	a.warn(sys.Warnings())
	return sys.Close(ctx)
}

// withStream calls do with a read-only stream in this process.
func (a *app) withStream(ctx context.Context, name evtlog.StreamName, do func(*runtime.Stream) error) error {
	return a.withSystem(ctx, datadir.Read, func(sys *operation.System) error { return sys.Visit(ctx, name, do) })
}

// withWriter calls do with a writable stream. The command archives and trims the stream only if it
// has opened a data directory.
func (a *app) withWriter(ctx context.Context, name evtlog.StreamName, do func(*runtime.Stream) error) error {
	return a.withSystem(ctx, datadir.Command, func(sys *operation.System) error {
		rt, err := sys.Runtime(ctx)
		if err != nil {
			return err
		}
		s, err := rt.OpenAsStored(ctx, runtime.StreamConfig{Name: name})
		if rejected, ok := errors.AsType[*evtlog.ConfigError](err); ok && rejected.Field == "Archive" {
			return usageError(fmt.Errorf("cannot append to %s directly in Redis: the stream has commit durability; use --server or --data", name))
		}
		if err != nil {
			return err
		}
		return do(s)
	})
}

// runtimeStarter returns a function for [operation.System.Start]. The runtime uses the Redis of the
// open data directory, or --redis if no directory is open.
func (a *app) runtimeStarter(flags *archiveFlags) func(context.Context, runtime.Config) (*runtime.Runtime, error) {
	return func(ctx context.Context, cfg runtime.Config) (*runtime.Runtime, error) {
		cfg.Redis = a.redisConfig()
		if flags.data.directory != nil {
			return flags.data.directory.Start(ctx, cfg)
		}
		rt, err := runtime.Start(ctx, cfg)
		return rt, a.explainDefaultRedis(err)
	}
}

// redisConfig returns the settings for --redis. The client name identifies the command in CLIENT
// LIST.
func (a *app) redisConfig() runtime.Redis {
	return runtime.Redis{URL: a.redisURL, ClientName: "evtlog-cli"}
}

// explainDefaultRedis adds advice to err if the user specified no Redis and the default address is
// unreachable.
func (a *app) explainDefaultRedis(err error) error {
	if a.redisURL != "" || !errors.Is(err, evtlog.ErrUnavailable) {
		return err
	}
	if refused, ok := errors.AsType[*os.SyscallError](err); ok && refused.Syscall == "connect" {
		err = &rewordedError{text: "cannot connect to Redis at 127.0.0.1:6379 (the default): " + refused.Err.Error(), err: err}
	}
	return withRemedy(err, "use --server URL, --data DIR or --redis URL")
}

// eventLog is the part of a stream that append, replay and tail use. Both directLog and the HTTP
// client implement it.
type eventLog interface {
	evtlog.Reader
	End(ctx context.Context) (evtlog.ID, error)
	FollowPages(ctx context.Context, after evtlog.ID) iter.Seq2[runtime.Page, error]
	AppendBatch(ctx context.Context, records ...[]evtlog.Field) ([]evtlog.Receipt, error)
}

// directLog is an eventLog that accesses Redis and the archive from this process.
type directLog struct {
	runtime.Log
	stream *runtime.Stream
}

// newDirectLog returns a view of the records with the given key, or of the whole stream if key is
// empty.
func newDirectLog(s *runtime.Stream, key string) directLog {
	if key == "" {
		return directLog{Log: s, stream: s}
	}
	return directLog{Log: s.Key(key), stream: s}
}

func (d directLog) End(ctx context.Context) (evtlog.ID, error) { return d.stream.Admin().End(ctx) }

func (d directLog) FollowPages(ctx context.Context, after evtlog.ID) iter.Seq2[runtime.Page, error] {
	return runtime.FollowPages(ctx, d.Log, after)
}

const dataUsage = "data `directory`"

// dataFlags holds the value of --data, the options for opening that directory, and the outcome.
type dataFlags struct {
	dir  datadir.Dir
	opts datadir.Options
	// directory is nil until the command has opened the directory.
	directory *datadir.Directory
	// socketErr is why the admin socket could not be reached. It is nil for commands that never use the socket.
	socketErr error
}

// explain adds advice to openErr if the directory can be neither opened nor reached through its
// admin socket.
func (f dataFlags) explain(openErr error) error {
	switch {
	case errors.Is(f.socketErr, fs.ErrPermission):
		return withRemedy(openErr, "run the command as the owner of %q, because other users cannot access its admin socket", f.dir)
	case f.socketErr != nil && errors.Is(openErr, archive.ErrLocked):
		text := fmt.Sprintf("data directory %q is locked by another process, and its admin socket is unavailable: %s", f.dir, f.socketErr)
		return withRemedy(&rewordedError{text: text, err: openErr},
			`try again in a moment, and if the error persists, search that process's log for "admin socket" and either stop the process or use --server`)
	}
	return openErr
}

// addDataFlag declares --data. A data directory stores which archive, bucket and Redis it uses, so
// environment variables do not override these. $EVTLOG_REDIS_URL only supplies the credentials of
// an external Redis.
func (f *archiveFlags) addDataFlag(cmd *cobra.Command) {
	cmd.Flags().StringVar((*string)(&f.data.dir), "data", "", dataUsage)
	beforeRun(cmd, func() error {
		if f.data.dir == "" {
			return nil
		}
		f.path = f.data.dir.Archive()
		f.cluster.nodes = nil
		if !cmd.Flags().Changed("bucket") {
			f.bucket = ""
		}
		url := cmd.Flag("redis").Value.String()
		log := slog.New(slog.NewTextHandler(cmd.ErrOrStderr(), &slog.HandlerOptions{Level: slog.LevelWarn}))
		f.data.opts = datadir.Options{Purpose: datadir.Read, DefaultRedis: url, History: bucketConfig(f.bucket), Logger: log}
		if cmd.Flags().Changed("redis") {
			f.data.opts.Redis = url
		}
		return rejectUnused(cmd, "with --data", "archive", "nodes")
	})
}

// openDirectory opens the data directory of --data and returns its archive.
func (f *archiveFlags) openDirectory(ctx context.Context, purpose datadir.Purpose) (_ archive.Archive, release func() error, err error) {
	f.data.opts.Purpose = purpose
	d, err := datadir.Open(ctx, f.data.dir, f.data.opts)
	if err != nil {
		return nil, nil, f.data.explain(err)
	}
	f.data.directory = d
	f.local = d.File()
	f.bucket = d.Bucket()
	return d.Archive(), d.Close, nil
}

// archiveFlags select the archive of a command: a data directory, or an archive file or cluster
// with an optional bucket.
type archiveFlags struct {
	path    string
	bucket  string
	cluster clusterFlags
	data    dataFlags
	// local is the archive without its bucket, once it is open.
	local archive.Archive
}

// addFlags declares the archive flags. what completes the help text "archive file to ...".
func (f *archiveFlags) addFlags(cmd *cobra.Command, what string) {
	cmd.Flags().StringVar(&f.path, "archive", "", "archive `file` to "+what)
	f.cluster.addNodeFlags(cmd, nil)
	cmd.Flag("cluster").Usage = "`name` of the archive cluster (required with --nodes)"
	cmd.Flags().StringVar(&f.bucket, "bucket", "", "`location` of the archive's bucket: an s3:// URL or a directory")
	cmd.Flags().DurationVar(&f.cluster.timeout, "archive-timeout", 30*time.Second, "timeout for each request to the archive nodes")
	beforeRun(cmd, func() error { return f.check(cmd) })
}

// isSet reports whether a flag or an environment variable selects an archive or a data directory.
func (f *archiveFlags) isSet() bool { return f.path != "" || len(f.cluster.nodes) > 0 }

// check rejects flags that contradict each other, and connection flags without --nodes.
func (f *archiveFlags) check(cmd *cobra.Command) error {
	allowsBucketAlone := cmd.Name() == "doctor"
	if !allowsBucketAlone && !f.isSet() {
		if err := rejectUnused(cmd, "without --nodes or --archive", "bucket"); err != nil {
			return err
		}
	}
	if len(f.cluster.nodes) == 0 {
		return rejectUnused(cmd, "without --nodes", "archive-timeout", "cluster", "tls-cert", "tls-key", "tls-ca")
	}
	if f.path != "" {
		return usageError(errors.New("--archive and --nodes cannot be used together; choose either an archive file or an archive cluster"))
	}
	return f.cluster.check("archive-timeout")
}

// open opens the selected archive with its bucket. It returns a nil archive if the flags select
// none. On success, the caller must call release.
func (f *archiveFlags) open(ctx context.Context, purpose datadir.Purpose) (_ archive.Archive, release func() error, err error) {
	if f.data.dir != "" {
		return f.openDirectory(ctx, purpose)
	}
	local, release, err := f.openLocal(purpose)
	if local == nil {
		return nil, release, err
	}
	f.local = local
	store, err := f.withBucket(local)
	if err != nil {
		err = errors.Join(err, release())
	}
	return store, release, err
}

// withBucket wraps local so that older records are read from --bucket. Without that flag it returns
// local. A bucket that is a directory must already exist.
func (f *archiveFlags) withBucket(local archive.Archive) (archive.Archive, error) {
	if f.bucket == "" {
		return local, nil
	}
	if _, err := os.Stat(f.bucket); err != nil && !strings.Contains(f.bucket, "://") {
		return nil, fmt.Errorf("--bucket: %w", err)
	}
	store, err := history.New(local, bucketConfig(f.bucket))
	if err != nil {
		return nil, usageError(fmt.Errorf("--bucket: %w", errors.Unwrap(err)))
	}
	return store, nil
}

// openLocal opens the archive file or connects to the cluster, without attaching the bucket.
func (f *archiveFlags) openLocal(purpose datadir.Purpose) (_ archive.Archive, release func() error, err error) {
	release = func() error { return nil }
	switch {
	case f.path != "":
		if err := checkOutsideDirectory(f.path, purpose); err != nil {
			return nil, release, err
		}
		file, err := openArchiveFile(f.path, purpose)
		if err != nil {
			return nil, release, fmt.Errorf("--archive: %w", err)
		}
		return file, file.Close, nil
	case len(f.cluster.nodes) == 0:
		return nil, release, nil
	case f.cluster.cluster == "":
		return nil, release, usageError(errors.New("--nodes requires --cluster, so that a wrong address cannot select another deployment's archive; pass the --cluster of the nodes, or set EVTLOG_CLUSTER"))
	}
	c, err := f.cluster.open()
	if err != nil {
		return nil, release, err
	}
	return c, c.Close, nil
}

// checkOutsideDirectory rejects a change to the archive of a data directory that would bypass the
// directory. For example, an erasure would leave the entity snapshots behind.
func checkOutsideDirectory(path string, purpose datadir.Purpose) error {
	dir, inDirectory := directoryOf(path)
	if inDirectory && purpose != datadir.Read {
		return usageError(fmt.Errorf("archive file %q belongs to a data directory; use --data %s instead of --archive", path, dir))
	}
	return nil
}

// openArchiveFile opens an existing archive file.
func openArchiveFile(path string, purpose datadir.Purpose) (*archivefile.File, error) {
	if purpose == datadir.Read {
		return archivefile.OpenReadOnly(path)
	}
	return archivefile.Open(path)
}

// streams lists the streams of the open archive.
func (f *archiveFlags) streams(ctx context.Context) ([]archive.Stream, error) {
	switch local := f.local.(type) {
	case *archivefile.File:
		streams, err := local.Streams()
		return withoutPositions(streams), err
	case *client.Client:
		nodes, err := f.cluster.fetchStatuses(ctx, local)
		return withoutPositions(mostCurrentStatus(nodes).Streams), err
	}
	return nil, nil
}

// withoutPositions filters out the internal streams in which an archive stores group positions.
func withoutPositions(streams []archive.Stream) []archive.Stream {
	return slices.DeleteFunc(slices.Clone(streams), func(s archive.Stream) bool { return s.Name.IsInternal() })
}

// bucketConfig enables S3 for a bucket. With a data directory, an empty location selects the saved bucket.
func bucketConfig(location string) history.Config {
	return history.Config{Bucket: location, S3: s3.Open}
}
