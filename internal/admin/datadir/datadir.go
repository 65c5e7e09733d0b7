// Package datadir opens a data directory. embedded.Start, "evtlog serve --data" and each command with
// --data use it, so they continue each other's directory.
//
//	directory.json   how the directory is served
//	archive.db       the archive; its lock is the lock of the directory
//	snapshots/       entity snapshots, with the in-process Redis (snapshots.go)
//	history/         the bucket, unless the settings name another one
//	external/        markers for streams that are in another archive (external.go)
//	server/          the admin socket of a running server or program (socket.go)
//
// [Open] locks the directory, and checks that its parts belong together (open.go). [Directory.Start]
// starts its Redis and a runtime (directory.go). Only a restore replaces the archive (restore.go).
// docs/formats/directory.md has the rules.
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
	"github.com/evtlog/evtlog/internal/storage/filestore"
	"github.com/evtlog/evtlog/internal/storage/objectstore"
)

// Dir is the path of a data directory.
type Dir string

// Archive returns the path of the archive file.
func (d Dir) Archive() string { return filepath.Join(string(d), "archive.db") }

// History returns the path of the directory's own bucket.
func (d Dir) History() string { return filepath.Join(string(d), ownBucket) }

// Settings returns the path of the file that says how the directory is served.
func (d Dir) Settings() string { return filepath.Join(string(d), "directory.json") }

// checkNoRedisFiles rejects a directory in which an earlier revision of evtlog ran a redis-server.
// Ignoring the server's files could lose records, and loading them would execute the commands in them.
func (d Dir) checkNoRedisFiles() error {
	folder := filepath.Join(string(d), "redis")
	if _, err := os.Lstat(filepath.Join(folder, "appendonlydir")); err == nil {
		return fmt.Errorf("%s contains Redis append-only files, which evtlog no longer reads and which may hold unarchived records; nothing was changed: "+
			"serve all streams once with the evtlog that wrote the files, stop it with SIGTERM, and then remove %[1]s", folder)
	}
	return nil
}

func absolute(path string) string {
	result, _ := filepath.Abs(path)
	return cmp.Or(result, path)
}

// realPath returns an absolute path, without links if it exists.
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
	// inProcessRedis and ownBucket are the settings of a directory that needs nothing outside itself.
	inProcessRedis = "private"
	ownBucket      = "history"
)

// settings is the content of directory.json. The zero value stands for a missing file.
type settings struct {
	Format int `json:"format"`
	// Archive is the label of the archive file.
	Archive string `json:"archive"`
	// Redis is inProcessRedis, or the location of the user's Redis, which has no login.
	Redis string `json:"redis"`
	// Bucket is ownBucket, an s3:// URL or an absolute path.
	Bucket string `json:"bucket"`
	// Path is the directory that may use a Bucket other than ownBucket. It distinguishes a copy from its original.
	Path string `json:"path,omitempty"`
	// Backup is true if the archive is a copy, whose original may still write to its own bucket.
	Backup bool `json:"backup,omitempty"`
	// Restoring is true until a restore has filled a new archive.
	Restoring bool `json:"restoring,omitempty"`
}

func (s settings) exist() bool { return s.Format != 0 }

// orDefault returns the settings of a new directory in place of missing ones.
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
		return settings{}, fmt.Errorf("%s has the format %d, and this program reads %d; use the program that wrote it", d.Settings(), s.Format, settingsFormat)
	}
	if err == nil && (s.Format != settingsFormat || s.Archive == "" || s.Redis == "" || s.Bucket == "") {
		err = errors.New(`"format", "archive", "redis" or "bucket" is missing`)
	}
	if err != nil {
		return settings{}, fmt.Errorf("%s is damaged: %w; correct it, or remove it and %s", d.Settings(), err, d.restoreHint())
	}
	return s, nil
}

// writeSettings replaces the file durably. Hold the lock of the directory.
func (d Dir) writeSettings(s settings) error {
	part, err := os.OpenFile(d.Settings()+".part", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	out := json.NewEncoder(part)
	out.SetIndent("", "  ")
	out.SetEscapeHTML(false) // the URL of a bucket has "&"
	err = out.Encode(s)
	if err == nil {
		err = part.Sync()
	}
	if err := errors.Join(err, part.Close()); err != nil {
		return err
	}
	return filestore.Rename(part.Name(), d.Settings())
}

// chooseRedis returns the setting for the Redis that opts asks for, and its URL ("" for the in-process Redis). It returns an error if
// that Redis would continue the archive without the records of the remembered one.
func (d Dir) chooseRedis(remembered settings, opts Options) (setting, url string, err error) {
	reject := func(reason, hint string) (string, string, error) {
		return "", "", &evtlog.ConfigError{Field: "Redis.URL", Reason: reason, Hint: hint}
	}
	url = opts.Redis
	if url == "" && remembered.Redis != inProcessRedis {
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
	case setting == remembered.Redis:
		return setting, url, nil
	case setting == inProcessRedis:
		return reject(fmt.Sprintf("%s is served with %s, which may have records that are not archived", d, remembered.Redis),
			fmt.Sprintf(`give that URL with its login; to leave that Redis for good, set "redis" to %q in %s`, inProcessRedis, d.Settings()))
	case opts.Purpose.mayChange() && (opts.Redis != "" || opts.Purpose == Serve):
		return setting, url, nil
	case remembered.Redis == inProcessRedis:
		return reject(fmt.Sprintf("%s uses the in-process Redis, and not %s", d, setting), "give no Redis URL")
	}
	return reject(fmt.Sprintf("%s is served with %s, and not with %s", d, remembered.Redis, setting), "give that URL with its login")
}

// chooseBucket returns the setting for the bucket that opts asks for. Only a server and a restore may
// choose another one than the remembered bucket.
func (d Dir) chooseBucket(remembered settings, opts Options) (setting string, err error) {
	asked := opts.History.Bucket
	if location := cmp.Or(asked, remembered.Bucket); objectstore.IsURL(location) {
		// Reject a URL with credentials before it is printed or stored. Opening it sends no request.
		if _, err := objectstore.Open(location); err != nil {
			return "", &evtlog.ConfigError{Field: "bucket", Reason: err.Error(), Err: err}
		}
	}
	if asked == "" {
		if remembered.Bucket != ownBucket && remembered.Path != realPath(string(d)) {
			return "", fmt.Errorf(`%s was moved or copied from %s, which is served with the bucket %s; if it was moved, set "path" in %s to %q; `+
				"to use a copy beside the original, make it with evtlog backup", d, remembered.Path, remembered.Bucket, d.Settings(), realPath(string(d)))
		}
		return remembered.Bucket, nil
	}
	switch {
	case objectstore.IsURL(asked):
		setting = asked
	case samePath(asked, d.History()):
		setting = ownBucket
	case !objectstore.IsURL(remembered.Bucket) && samePath(asked, d.bucket(remembered)):
		setting = remembered.Bucket
	default:
		setting = absolute(asked)
	}
	if setting != remembered.Bucket && !opts.Purpose.mayChange() {
		return "", &evtlog.ConfigError{Field: "bucket", Value: asked, Reason: fmt.Sprintf("%s is served with the bucket %s", d, d.bucket(remembered)), Hint: "leave it out"}
	}
	return setting, nil
}

// bucket returns the location of the bucket of some settings.
func (d Dir) bucket(s settings) string {
	if s.Bucket == ownBucket {
		return d.History()
	}
	return s.Bucket
}

// Check returns the bucket that [Open] would use, or the error of options that contradict the
// directory's settings. It changes nothing, and works while the directory is in use.
func Check(dir Dir, opts Options) (bucket string, err error) {
	if err := dir.checkNoRedisFiles(); err != nil {
		return "", err
	}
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
