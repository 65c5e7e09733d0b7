package datadir

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"sync"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/archivefile"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/internal/storage/filestore"
	"github.com/evtlog/evtlog/internal/storage/objectstore"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// Purpose determines what [Open] may change in a directory.
type Purpose int

const (
	// Serve creates the directory if necessary, and may switch it to an external Redis or another
	// bucket.
	Serve Purpose = iota
	// Command opens an existing directory for writing, with its saved Redis and bucket.
	Command
	// Read is like Command, but changes nothing in the directory and needs no write access.
	Read
	// Restore is like Serve, but accepts a missing or outdated archive file. Call
	// [Directory.FinishRestore] when the restore is complete.
	Restore
	// DryRestore simulates Restore without changing the directory.
	DryRestore
)

// mayConfigure reports whether the purpose allows creating a directory and choosing its Redis and
// bucket.
func (p Purpose) mayConfigure() bool { return p != Command && p != Read }

// readOnly reports whether a purpose must leave the directory unchanged.
func (p Purpose) readOnly() bool { return p == Read || p == DryRestore }

// Options configures [Open].
type Options struct {
	Purpose Purpose
	// Redis is "" for the in-process Redis, or the URL of the user's own Redis.
	Redis string
	// DefaultRedis is used if Redis is empty and the directory is already configured for an
	// external Redis. It never switches a directory away from the in-process Redis, because the
	// value comes from the environment and may be meant for another deployment.
	DefaultRedis string
	// History configures the bucket. An empty History.Bucket selects the bucket in the saved
	// settings.
	History history.Config
	// Logger receives the warnings about the directory and its in-process Redis. nil means slog.Default().
	Logger *slog.Logger
}

// Open locks a directory, and checks that its archive and its bucket belong to it. It starts no Redis.
// Continue with [Directory.Start], or call Close. The error wraps [archive.ErrLocked] if the directory
// is in use.
func Open(ctx context.Context, dir Dir, opts Options) (*Directory, error) {
	if dir == "" {
		return nil, &evtlog.ConfigError{Field: "dir", Reason: "a data directory is required", Hint: `specify a path such as "events"`}
	}
	if err := dir.checkUser(os.Geteuid(), opts.Purpose); err != nil {
		return nil, err
	}
	opts.Logger = cmp.Or(opts.Logger, slog.Default())
	d := &Directory{dir: dir, opts: opts}
	d.close = sync.OnceValue(d.stopAndUnlock)
	open := d.open
	if d.isRestoring() {
		open = d.openForRestore
	}
	if err := open(ctx); err != nil {
		return nil, errors.Join(err, d.Close())
	}
	return d, nil
}

// checkUser keeps root from writing files that the directory's owner could not use. Other users cannot
// open the archive at all.
func (d Dir) checkUser(user int, purpose Purpose) error {
	if user != 0 || purpose == Read {
		return nil
	}
	paths := []string{d.Archive(), d.Settings(), d.History()}
	if purpose != Serve { // a container often serves an empty mount that another user owns
		paths = append(paths, string(d))
	}
	for _, path := range paths {
		info, err := os.Stat(path)
		if err != nil {
			continue
		}
		if owner := ownerOf(info); owner != 0 {
			return fmt.Errorf("cannot run as root: %s belongs to user %d, who could not access files that root creates; run the command with sudo -u '#%d'", path, owner, owner)
		}
		break
	}
	return nil
}

// needsRestoreError reports why a directory cannot be used until it is restored.
type needsRestoreError struct {
	dir    Dir
	reason string
	// keepsArchive is true if the restore can reuse the existing archive file.
	keepsArchive bool
}

func (e *needsRestoreError) Error() string {
	return fmt.Sprintf("cannot open data directory %q: %s; put the correct file back, or %s", e.dir, e.reason, e.dir.restoreHint())
}

func (d Dir) restoreHint() string {
	return fmt.Sprintf(`run "evtlog restore --data %s --yes" (add --from BACKUP if you have a backup)`, d)
}

func (d *Directory) needsRestore(format string, args ...any) error {
	return &needsRestoreError{dir: d.dir, reason: fmt.Sprintf(format, args...)}
}

func (d *Directory) open(ctx context.Context) error {
	if err := d.lock(ctx); err != nil {
		return err
	}
	if err := d.checkArchive(); err != nil {
		return err
	}
	if !d.saved.exist() && !d.opts.Purpose.readOnly() {
		if err := d.adoptArchive(d.saved.orDefault()); err != nil {
			return err
		}
	}
	if err := d.openBucket(); err != nil {
		return err
	}
	if d.bucket != d.saved.orDefault().Bucket {
		return d.checkNewBucket(ctx)
	}
	return d.checkArchiveReachesBucket(ctx)
}

// lock opens the archive file, which locks the directory, and reads the settings. It creates the
// archive file only in a new directory.
func (d *Directory) lock(ctx context.Context) error {
	info, err := os.Stat(d.dir.Archive())
	switch {
	case errors.Is(err, fs.ErrNotExist):
		err = d.createIfNew(ctx)
	case err == nil && info.Size() == 0:
		err = d.needsRestore("%s is empty", d.dir.Archive())
	}
	if err != nil {
		return err
	}
	if err := d.openFile(d.dir.Archive()); err != nil {
		return err
	}
	d.saved, err = d.dir.readSettings()
	return err
}

// createIfNew handles a missing archive file. It creates the directory, unless settings or history
// show that an archive file once existed and was lost.
func (d *Directory) createIfNew(ctx context.Context) error {
	if !isAbsent(d.dir.Settings()) {
		return d.needsRestore("%s is missing", d.dir.Archive())
	}
	streams, err := d.dir.streamsInHistory(ctx)
	if err != nil {
		return err
	}
	if len(streams) > 0 {
		return d.needsRestore("%s is missing, although the directory contains history for stream %s", d.dir.Archive(), streams[0])
	}
	if !d.opts.Purpose.mayConfigure() {
		return &evtlog.ConfigError{Field: "data", Value: string(d.dir), Reason: "not a data directory", Hint: `specify a directory created by "evtlog serve --data", "evtlog backup" or embedded.Start`}
	}
	return os.MkdirAll(string(d.dir), 0o700)
}

// streamsInHistory returns the streams that have objects in the directory's own bucket.
func (d Dir) streamsInHistory(ctx context.Context) ([]evtlog.StreamName, error) {
	if isAbsent(d.History()) {
		return nil, nil
	}
	own, err := history.New(nil, history.Config{Bucket: d.History()})
	if err != nil {
		return nil, err
	}
	return own.Streams(ctx)
}

func (d *Directory) openFile(path string) error {
	open := archivefile.Open
	if d.opts.Purpose.readOnly() {
		open = archivefile.OpenReadOnly
	} else if isAbsent(path) {
		open = archivefile.Create
	}
	file, err := open(path)
	if errors.Is(err, archive.ErrLocked) {
		return fmt.Errorf("data directory %q is %w; stop that process and try again", d.dir, archive.ErrLocked)
	}
	if errors.Is(err, archive.ErrCorrupt) {
		return filestore.WithRemedy(err, d.dir.RepairHint())
	}
	if err != nil {
		return err
	}
	d.file = file
	return nil
}

// checkArchive returns a *needsRestoreError unless the archive file's label matches the settings or
// the directory is new. It also rejects an unfinished restore.
func (d *Directory) checkArchive() error {
	if !d.saved.exist() {
		streams, err := d.file.Streams()
		if err != nil {
			return err
		}
		if len(streams) == 0 {
			return nil
		}
		return d.needsRestore("%s is missing, so the directory's Redis and bucket are unknown", d.dir.Settings())
	}
	label, err := filestore.Of(d.file).Label()
	switch {
	case err != nil:
		return err
	case label != d.saved.Archive:
		return d.needsRestore("%s was replaced by another file", d.dir.Archive())
	case d.saved.Restoring && !d.isRestoring():
		return fmt.Errorf("data directory %q contains an unfinished restore; %s", d.dir, d.dir.restoreHint())
	}
	return nil
}

// adoptArchive ties the open archive file to the directory by writing a new random label to both
// the file and the settings s.
func (d *Directory) adoptArchive(s settings) error {
	s.Archive = rand.Text()
	if err := filestore.Of(d.file).SetLabel(s.Archive); err != nil {
		return err
	}
	return d.save(s)
}

func (d *Directory) save(s settings) error {
	if s == d.saved {
		return nil
	}
	if err := d.dir.writeSettings(s); err != nil {
		return fmt.Errorf("cannot save the settings of data directory %q: %w", d.dir, err)
	}
	d.saved = s
	return nil
}

// openBucket chooses the bucket and combines it with the archive file in d.store.
func (d *Directory) openBucket() (err error) {
	d.bucket, err = d.dir.chooseBucket(d.saved.orDefault(), d.opts)
	if err != nil {
		return err
	}
	isExternalFolder := d.bucket != ownBucket && !objectstore.IsURL(d.bucket)
	if isExternalFolder && d.bucket == d.saved.Bucket && isAbsent(d.bucket) {
		return fmt.Errorf("data directory %q uses bucket %s, which is missing; mount the bucket, or start the server with archive.bucket set to its new location", d.dir, d.bucket)
	}
	if d.opts.Purpose.readOnly() && d.bucket == ownBucket && isAbsent(d.dir.History()) {
		d.emptyHistory, err = d.scratchPath("missing-history")
		if err != nil {
			return err
		}
	}
	cfg := d.opts.History
	cfg.Bucket = d.Bucket()
	var local archive.Archive = d.file
	if d.bucket == d.saved.orDefault().Bucket {
		local = tier.KnownBucket{Archive: local}
	}
	d.store, err = history.New(local, cfg)
	return err
}

// checkArchiveReachesBucket returns a *needsRestoreError if the bucket is ahead of the archive
// file. This detects an older copy of the file, which carries the correct label. Buckets in S3 are
// not checked, because startup must not depend on S3.
func (d *Directory) checkArchiveReachesBucket(ctx context.Context) error {
	if objectstore.IsURL(d.bucket) {
		return nil
	}
	streams, err := d.store.Streams(ctx)
	if err != nil {
		return err
	}
	var incomplete error
	for _, stream := range streams {
		behind, err := d.isBehindBucket(ctx, stream)
		if err != nil && ctx.Err() != nil { // other errors concern one stream, whose reads return them
			return err
		}
		if !behind {
			continue
		}
		w, err := d.file.Watermark(ctx, stream)
		if err != nil {
			return err
		}
		if !w.IsZero() {
			return d.needsRestore("%s is older than the records of %s in %s", d.dir.Archive(), stream, d.Bucket())
		}
		incomplete = &needsRestoreError{dir: d.dir, reason: fmt.Sprintf("bucket %s contains stream %s, which is missing from %s", d.Bucket(), stream, d.dir.Archive()), keepsArchive: true}
	}
	return incomplete
}

// isBehindBucket reports whether the bucket contains records that the archive file never received.
// The stream must have objects in the bucket.
func (d *Directory) isBehindBucket(ctx context.Context, stream evtlog.StreamName) (bool, error) {
	f, err := d.file.Floor(ctx, stream)
	if err != nil {
		return false, err
	}
	if f.Owner == 0 { // the archive has never uploaded
		return true, nil
	}
	w, err := d.file.Watermark(ctx, stream)
	if err != nil {
		return false, err
	}
	uploaded, err := d.store.Uploaded(ctx, stream)
	return w.Less(uploaded), err
}

// checkNewBucket validates a switch to another bucket. The new bucket must contain all records that
// the archive file has dropped, and none that the file never received.
func (d *Directory) checkNewBucket(ctx context.Context) error {
	reject := func(reason, hint string) error {
		return &evtlog.ConfigError{Field: "bucket", Value: d.Bucket(), Reason: reason, Hint: hint}
	}
	inBucket, err := d.store.Streams(ctx)
	if err != nil {
		return err
	}
	restore := fmt.Sprintf(`use an empty bucket (only if the archive that wrote this bucket is lost, run "evtlog restore --data %s --bucket BUCKET --yes")`, d.dir)
	if d.saved.Backup && len(inBucket) > 0 {
		return reject(fmt.Sprintf("data directory %q is a backup, and the original may still be using this bucket", d.dir), restore)
	}
	for _, stream := range inBucket {
		behind, err := d.isBehindBucket(ctx, stream)
		if err != nil {
			return err
		}
		if behind {
			return reject(fmt.Sprintf("the bucket contains records of %s that data directory %q never stored", stream, d.dir), restore)
		}
	}
	archived, err := d.file.Streams()
	if err != nil {
		return err
	}
	for _, s := range archived {
		if !s.Floor.NeedsBucket() {
			continue
		}
		uploaded, err := d.store.Uploaded(ctx, s.Name)
		if err != nil {
			return err
		}
		if uploaded.Less(s.Floor.Dropped) {
			return reject(fmt.Sprintf("the bucket is missing older records of %s", s.Name), fmt.Sprintf(`copy them first with "evtlog backup --data %[1]s --to COPY" and then "evtlog restore --from COPY --data %[1]s --bucket BUCKET --yes"`, d.dir))
		}
	}
	return nil
}
