// Package datadir manages a data directory, which stores the streams of a single-machine
// deployment. embedded.Start, "evtlog serve --data" and all commands with --data use this package,
// so each can open a directory that another has written.
//
//	directory.json   settings: which archive file, Redis and bucket belong together
//	archive.db       the archive file, whose file lock protects the whole directory
//	archive.db-wal   the archive file's write-ahead log, which a clean stop removes
//	snapshots/       entity snapshots, if the in-process Redis is used
//	history/         the bucket, unless the settings name another location
//	external/        markers for streams that are stored in another archive
//	server/          the admin socket of a running server or program
//
// [Open] locks the directory and checks that its parts belong together. [Directory.Start] then
// starts a runtime, by default on an in-process, Redis-compatible server.
//
// A directory whose archive file is missing or has been replaced is rejected until it is restored,
// so that streams never silently restart from an empty state. docs/contributing/formats/directory.md specifies
// the rules.
package datadir

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/storage/busyfile"
	"github.com/evtlog/evtlog/internal/storage/filestore"
	"github.com/evtlog/evtlog/internal/storage/objectstore"
	"github.com/evtlog/evtlog/internal/storage/suggest"
)

// Dir is the path of a data directory.
type Dir string

// Archive returns the path of the archive file.
func (d Dir) Archive() string { return filepath.Join(string(d), "archive.db") }

// History returns the path of the directory's own bucket.
func (d Dir) History() string { return filepath.Join(string(d), ownBucket) }

// Settings returns the path of the settings file, directory.json.
func (d Dir) Settings() string { return filepath.Join(string(d), suggest.SettingsFile) }

func absolute(path string) string {
	result, _ := filepath.Abs(path)
	return cmp.Or(result, path)
}

// realPath returns the absolute form of path, with symbolic links resolved if the path exists.
func realPath(path string) string {
	result, _ := filepath.EvalSymlinks(absolute(path))
	return cmp.Or(result, absolute(path))
}

func samePath(a, b string) bool { return realPath(a) == realPath(b) }

func isAbsent(path string) bool {
	_, err := os.Stat(path)
	return errors.Is(err, fs.ErrNotExist)
}

const (
	settingsFormat = 1
	// inProcessRedis and ownBucket are the setting values of a self-contained directory.
	inProcessRedis = "private"
	ownBucket      = "history"
)

// settings is the content of directory.json. The zero value stands for a missing file.
type settings struct {
	Format int `json:"format"`
	// Archive is a random label that is also stored in the archive file, so that a replaced file is
	// detected.
	Archive string `json:"archive"`
	// Redis is inProcessRedis, or the location of an external Redis without credentials.
	Redis string `json:"redis"`
	// Bucket is ownBucket, an s3:// URL or an absolute path.
	Bucket string `json:"bucket"`
	// Path is the directory's own location, and is set only with an external bucket. It prevents a
	// copy of the directory from writing to the original's bucket by accident.
	Path string `json:"path,omitempty"`
	// Backup is true if the archive is a copy, whose original may still write to its own bucket.
	Backup bool `json:"backup,omitempty"`
	// Restoring is true until a restore has filled a new archive.
	Restoring bool `json:"restoring,omitempty"`
}

func (s settings) exist() bool { return s.Format != 0 }

// orDefault returns s, or the settings of a new directory if the file is missing.
func (s settings) orDefault() settings {
	if s.exist() {
		return s
	}
	return settings{Format: settingsFormat, Redis: inProcessRedis, Bucket: ownBucket}
}

func (d Dir) readSettings() (settings, error) {
	text, err := os.ReadFile(d.Settings())
	if errors.Is(err, fs.ErrNotExist) {
		return settings{}, nil
	}
	if err != nil {
		return settings{}, err
	}
	var s settings
	err = json.Unmarshal(text, &s)
	if s.Format > settingsFormat {
		return settings{}, fmt.Errorf("%s uses format %d, but this version of evtlog supports only format %d; use the version that wrote the file", d.Settings(), s.Format, settingsFormat)
	}
	incomplete := s.Format != settingsFormat || s.Archive == "" || s.Redis == "" || s.Bucket == ""
	if err == nil && incomplete {
		err = errors.New(`the fields "format", "archive", "redis" and "bucket" are required`)
	}
	if err != nil {
		return settings{}, fmt.Errorf("%s is damaged: %w; repair the file, or unless this directory is a backup, remove the file and %s", d.Settings(), err, d.restoreHint())
	}
	return s, nil
}

// writeSettings replaces the settings file atomically and durably. The caller must hold the
// directory's lock.
func (d Dir) writeSettings(s settings) error {
	part, err := os.OpenFile(d.Settings()+".part", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	out := json.NewEncoder(part)
	out.SetIndent("", "  ")
	out.SetEscapeHTML(false) // keep "&" in bucket URLs readable
	if err := out.Encode(s); err != nil {
		return errors.Join(err, part.Close())
	}
	if err := errors.Join(part.Sync(), part.Close()); err != nil {
		return err
	}
	return busyfile.Retry(func() error { return filestore.Rename(part.Name(), d.Settings()) })
}

// chooseRedis returns the value for settings.Redis and the URL to connect to, which is empty for
// the in-process Redis. Only serving and restoring may switch to another Redis. Switching back to
// the in-process Redis is rejected, because the external Redis may hold unarchived records.
func (d Dir) chooseRedis(saved settings, opts Options) (setting, url string, err error) {
	reject := func(reason, hint string) (string, string, error) {
		return "", "", &evtlog.ConfigError{Field: "Redis.URL", Reason: reason, Hint: hint}
	}
	url = opts.Redis
	if url == "" && saved.Redis != inProcessRedis {
		url = opts.DefaultRedis
	}
	setting = inProcessRedis
	if url != "" {
		setting, err = redislog.Config{URL: url}.Location()
		if err != nil {
			return "", "", err
		}
	}
	switch {
	case setting == saved.Redis:
		return setting, url, nil
	case setting == inProcessRedis:
		return reject(fmt.Sprintf("data directory %q uses %s, which may hold unarchived records", d, saved.Redis),
			fmt.Sprintf(`specify that URL with its credentials (or, to stop using that Redis permanently, set "redis" to %q in %s)`, inProcessRedis, d.Settings()))
	case opts.Purpose.mayConfigure() && (opts.Redis != "" || opts.Purpose == Serve):
		return setting, url, nil
	case saved.Redis == inProcessRedis:
		return reject(fmt.Sprintf("data directory %q uses the in-process Redis, not %s", d, setting), "omit the Redis URL")
	}
	return reject(fmt.Sprintf("data directory %q uses %s, not %s", d, saved.Redis, setting), "specify the directory's Redis URL with its credentials")
}

// chooseBucket returns the value for settings.Bucket. Only serving and restoring may switch to a
// bucket other than the saved one.
func (d Dir) chooseBucket(saved settings, opts Options) (setting string, err error) {
	asked := opts.History.Bucket
	if location := cmp.Or(asked, saved.Bucket); objectstore.IsURL(location) {
		// Reject a URL with credentials before it is printed or stored. Opening it sends no request.
		if _, err := objectstore.Open(location, opts.History.S3); err != nil {
			return "", &evtlog.ConfigError{Field: "bucket", Reason: err.Error(), Err: err}
		}
	}
	if asked == "" {
		if saved.Bucket != ownBucket && saved.Path != realPath(string(d)) {
			return "", fmt.Errorf(`data directory %q was moved or copied from %s, which uses bucket %s; if you moved the directory, set "path" in %s to %q `+
				`(to create an independent copy, use "evtlog backup" instead)`, d, saved.Path, saved.Bucket, d.Settings(), realPath(string(d)))
		}
		return saved.Bucket, nil
	}
	switch {
	case objectstore.IsURL(asked):
		setting = asked
	case samePath(asked, d.History()):
		setting = ownBucket
	case !objectstore.IsURL(saved.Bucket) && samePath(asked, d.bucket(saved)):
		setting = saved.Bucket
	default:
		setting = absolute(asked)
	}
	if setting != saved.Bucket && !opts.Purpose.mayConfigure() {
		return "", &evtlog.ConfigError{Field: "bucket", Value: asked, Reason: fmt.Sprintf("data directory %q uses bucket %s", d, d.bucket(saved)), Hint: "omit the bucket"}
	}
	return setting, nil
}

// bucket returns the URL or path of the bucket that s selects.
func (d Dir) bucket(s settings) string {
	if s.Bucket == ownBucket {
		return d.History()
	}
	return s.Bucket
}

// Check returns the bucket that [Open] would use, or an error if opts contradicts the directory's
// settings. It changes nothing, and works while the directory is in use.
func Check(dir Dir, opts Options) (bucket string, err error) {
	s, err := dir.readSettings()
	if err != nil {
		return "", err
	}
	s = s.orDefault()
	if _, _, err := dir.chooseRedis(s, opts); err != nil {
		return "", err
	}
	s.Bucket, err = dir.chooseBucket(s, opts)
	return dir.bucket(s), err
}
