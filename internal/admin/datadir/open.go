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

// Purpose says what [Open] may change in a directory.
type Purpose int

const (
	// Serve creates a directory, and may move it to the user's Redis or to another bucket.
	Serve Purpose = iota
	// Command uses a directory as it is served.
	Command
	// Read is Command for a caller that only reads. It needs no write access, and changes nothing in the directory.
	Read
	// Restore is Serve for a directory whose archive may be lost. End it with [Directory.FinishRestore].
	Restore
	// DryRestore is Restore with the guarantees of Read.
	DryRestore
)

// mayChange reports whether a purpose creates a directory, and chooses its Redis and its bucket.
func (p Purpose) mayChange() bool { return p != Command && p != Read }

// readOnly reports whether a purpose must leave the directory unchanged.
func (p Purpose) readOnly() bool { return p == Read || p == DryRestore }

// Options say how a directory is to be used.
type Options struct {
	Purpose Purpose
	// Redis is "" for the in-process Redis, or the URL of the user's own Redis.
	Redis string
	// DefaultRedis replaces an empty Redis if the directory is served with the user's Redis. It comes
	// from the environment, which may be meant for another directory.
	DefaultRedis string
	// History configures the bucket. An empty Bucket is the remembered one.
	History history.Config
	// Logger receives the warnings about the directory and its in-process Redis. nil means slog.Default().
	Logger *slog.Logger
}

// Open locks a directory, and checks that its archive and its bucket belong to it. It starts no Redis.
// Continue with [Directory.Start], or call Close. The error wraps [archive.ErrLocked] if the directory
// is in use.
func Open(ctx context.Context, dir Dir, opts Options) (*Directory, error) {
	if dir == "" {
		return nil, &evtlog.ConfigError{Field: "dir", Reason: "it is empty", Hint: `name a directory, such as "events"`}
	}
	if err := dir.checkUser(os.Geteuid(), opts.Purpose); err != nil {
		return nil, err
	}
	if err := dir.checkNoRedisFiles(); err != nil {
		return nil, err
	}
	opts.Logger = cmp.Or(opts.Logger, slog.Default())
	d := &Directory{dir: dir, opts: opts}
	d.close = sync.OnceValue(d.stopAndUnlock)
	open := d.open
	if d.restores() {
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
	if purpose != Serve { // a container often gets an empty directory of another user
		paths = append(paths, string(d))
	}
	for _, path := range paths {
		info, err := os.Stat(path)
		if err != nil {
			continue
		}
		if owner := ownerOf(info); owner != 0 {
			return fmt.Errorf("%s belongs to the user %d, who could not use the files that root writes; run this as that user: sudo -u '#%d' …", path, owner, owner)
		}
		break
	}
	return nil
}

// lostError says why a directory cannot be used before a restore.
type lostError struct {
	dir    Dir
	reason string
	// keepsArchive is true if a restore can continue the present archive.
	keepsArchive bool
}

func (e *lostError) Error() string {
	return fmt.Sprintf("%s cannot be used: %s; put the right file back, or %s", e.dir, e.reason, e.dir.restoreHint())
}

func (d Dir) restoreHint() string {
	return fmt.Sprintf(`run "evtlog restore --data %s --yes", with --from if you have a backup`, d)
}

func (d *Directory) lost(format string, args ...any) error {
	return &lostError{dir: d.dir, reason: fmt.Sprintf(format, args...)}
}

func (d *Directory) open(ctx context.Context) error {
	if err := d.lock(ctx); err != nil {
		return err
	}
	if err := d.checkArchive(); err != nil {
		return err
	}
	if !d.remembered.exist() && !d.opts.Purpose.readOnly() {
		if err := d.adoptArchive(d.remembered.orDefault()); err != nil {
			return err
		}
	}
	if err := d.openBucket(); err != nil {
		return err
	}
	if d.bucket != d.remembered.orDefault().Bucket {
		return d.checkNewBucket(ctx)
	}
	return d.checkArchiveReachesBucket(ctx)
}

// lock opens the archive, and reads the settings. It creates the archive only for a new directory.
func (d *Directory) lock(ctx context.Context) error {
	info, err := os.Stat(d.dir.Archive())
	switch {
	case errors.Is(err, fs.ErrNotExist):
		err = d.checkNew(ctx)
	case err == nil && info.Size() == 0:
		err = d.lost("%s is empty", d.dir.Archive())
	}
	if err != nil {
		return err
	}
	if err := d.openFile(d.dir.Archive()); err != nil {
		return err
	}
	d.remembered, err = d.dir.readSettings()
	return err
}

// checkNew creates a directory that has no archive, unless it has had one.
func (d *Directory) checkNew(ctx context.Context) error {
	if !isAbsent(d.dir.Settings()) {
		return d.lost("%s is missing", d.dir.Archive())
	}
	streams, err := d.dir.streamsInHistory(ctx)
	if err != nil {
		return err
	}
	if len(streams) > 0 {
		return d.lost("it has the history of %s, and %s is missing", streams[0], d.dir.Archive())
	}
	if !d.opts.Purpose.mayChange() {
		return &evtlog.ConfigError{Field: "data", Value: string(d.dir), Reason: "it is not a data directory", Hint: `give the directory of "evtlog serve --data" or embedded.Start, or a backup`}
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
	}
	file, err := open(path)
	if errors.Is(err, archive.ErrLocked) {
		return fmt.Errorf("%s is in use: %w; this needs the directory alone, so stop the server or program that has it", d.dir, archive.ErrLocked)
	}
	if errors.Is(err, archive.ErrCorrupt) {
		return fmt.Errorf("%w: move it out of %s, and %s", err, d.dir, d.dir.restoreHint())
	}
	if err != nil {
		return err
	}
	d.file = file
	return nil
}

// checkArchive returns a *lostError unless the archive is the one of the settings, or both are new.
func (d *Directory) checkArchive() error {
	if !d.remembered.exist() {
		streams, err := d.file.Streams()
		if err != nil || len(streams) == 0 {
			return err
		}
		return d.lost("%s is missing, so its Redis and its bucket are unknown", d.dir.Settings())
	}
	label, err := filestore.Of(d.file).Label()
	switch {
	case err != nil:
		return err
	case label != d.remembered.Archive:
		return d.lost("%s was replaced by another file", d.dir.Archive())
	case d.remembered.Restoring && !d.restores():
		return fmt.Errorf("the restore of %s has not finished; repeat it: %s", d.dir, d.dir.restoreHint())
	}
	return nil
}

// adoptArchive gives the open archive a new label, and stores it with the settings s.
func (d *Directory) adoptArchive(s settings) error {
	s.Archive = rand.Text()
	if err := filestore.Of(d.file).SetLabel(s.Archive); err != nil {
		return err
	}
	return d.save(s)
}

func (d *Directory) save(s settings) error {
	if s == d.remembered {
		return nil
	}
	if err := d.dir.writeSettings(s); err != nil {
		return fmt.Errorf("store how %s is served: %w", d.dir, err)
	}
	d.remembered = s
	return nil
}

// openBucket chooses the bucket, and puts it below the archive.
func (d *Directory) openBucket() (err error) {
	d.bucket, err = d.dir.chooseBucket(d.remembered.orDefault(), d.opts)
	if err != nil {
		return err
	}
	isExternalFolder := d.bucket != ownBucket && !objectstore.IsURL(d.bucket)
	if isExternalFolder && d.bucket == d.remembered.Bucket && isAbsent(d.bucket) {
		return fmt.Errorf("%s is served with the bucket %s, which is missing; mount it, or serve the directory with its new place as archive.bucket", d.dir, d.bucket)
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
	if d.bucket == d.remembered.orDefault().Bucket {
		local = tier.KnownBucket{Archive: local}
	}
	d.store, err = history.New(local, cfg)
	return err
}

// checkArchiveReachesBucket returns a *lostError if the archive is an older copy of itself, which has
// the same label. It asks no bucket in S3, because a start must not depend on that.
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
			return d.lost("%s is older than the records of %s in %s", d.dir.Archive(), stream, d.Bucket())
		}
		incomplete = &lostError{dir: d.dir, reason: fmt.Sprintf("%s has the stream %s, and %s does not", d.Bucket(), stream, d.dir.Archive()), keepsArchive: true}
	}
	return incomplete
}

// isBehindBucket is for a stream that has objects in the bucket.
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

// checkNewBucket returns an error unless the archive can continue a bucket that it is given for the
// first time: the bucket has no other records, and all those that have left the archive.
func (d *Directory) checkNewBucket(ctx context.Context) error {
	reject := func(reason, hint string) error {
		return &evtlog.ConfigError{Field: "bucket", Value: d.Bucket(), Reason: reason, Hint: hint}
	}
	inBucket, err := d.store.Streams(ctx)
	if err != nil {
		return err
	}
	restore := fmt.Sprintf(`choose an empty one; only if the archive that wrote it is lost, run "evtlog restore --data %s --bucket BUCKET --yes"`, d.dir)
	if d.remembered.Backup && len(inBucket) > 0 {
		return reject(fmt.Sprintf("%s is a backup, and this may be the bucket of its original", d.dir), restore)
	}
	for _, stream := range inBucket {
		behind, err := d.isBehindBucket(ctx, stream)
		if err != nil {
			return err
		}
		if behind {
			return reject(fmt.Sprintf("it has records of %s that %s has never had", stream, d.dir), restore)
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
			return reject(fmt.Sprintf("it lacks older records of %s", s.Name), fmt.Sprintf(`fill it first: run "evtlog backup --data %[1]s --to COPY", then "evtlog restore --from COPY --data %[1]s --bucket BUCKET --yes"`, d.dir))
		}
	}
	return nil
}
