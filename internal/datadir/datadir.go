// Package datadir is the directory of "evtlog serve --data", and the private Redis that runs in it:
//
//	archive.db   the archive; its lock is the lock of the directory
//	history/     the bucket
//	redis/       the socket, and the files of a redis-server; closed to other users
//
// [Dir.StartRedis] chooses between a child process (process.go) and the stand-in (embedded.go). Both
// listen on the same socket, and on no port.
package datadir

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"os"
	"path/filepath"
)

const (
	socketName = "redis.sock"
	// maxSocketPath is below the limit of every system.
	maxSocketPath = 100
)

// Dir is the path of a data directory.
type Dir string

// Archive returns the path of the archive file.
func (d Dir) Archive() string { return filepath.Join(string(d), "archive.db") }

// History returns the path of the bucket.
func (d Dir) History() string { return filepath.Join(string(d), "history") }

func (d Dir) redis() string {
	path := filepath.Join(string(d), "redis")
	absolute, _ := filepath.Abs(path)
	return cmp.Or(absolute, path)
}

// RedisURL returns the URL of the socket in the directory.
func (d Dir) RedisURL() string { return socketURL(filepath.Join(d.redis(), socketName)) }

func socketURL(path string) string { return (&url.URL{Scheme: "unix", Path: path}).String() }

// CheckNoRedisFiles returns an error if a redis-server has left its data. Another Redis would
// continue the archive without the records that only these files have.
func (d Dir) CheckNoRedisFiles() error {
	if _, err := os.Stat(filepath.Join(d.redis(), "appendonlydir")); err == nil {
		return fmt.Errorf("%s has the files of a private redis-server; install redis-server 7 or later and give no Redis URL, "+
			"or remove that directory, which loses the groups and, after a crash, the records that were not archived", d.redis())
	}
	return nil
}

// CheckPrivate returns an error unless a private Redis has run in the directory.
func (d Dir) CheckPrivate() error {
	if _, err := os.Stat(d.redis()); err != nil {
		return fmt.Errorf("no private Redis has run in %s: %w; give the URL of the Redis that its server uses", d, err)
	}
	return nil
}

// Redis is a running private Redis.
type Redis struct {
	URL string
	// Program is the path of the server, or "" for the embedded stand-in, which stores nothing.
	Program string

	stop func()
	// alias is a temporary directory with a link to that of the socket, if its path is too long.
	alias string
}

// StartRedis starts the installed redis-server, or else the embedded stand-in, and returns once it
// has loaded its data. Keep the archive open until [Redis.Stop]: its lock keeps a second Redis out.
func (d Dir) StartRedis(ctx context.Context, log *slog.Logger) (*Redis, error) {
	r := &Redis{stop: func() {}}
	if err := r.start(ctx, d, log); err != nil {
		return nil, errors.Join(fmt.Errorf("private Redis: %w", err), r.Stop())
	}
	return r, nil
}

func (r *Redis) start(ctx context.Context, d Dir, log *slog.Logger) error {
	socket, err := r.prepare(d.redis())
	if err != nil {
		return err
	}
	r.URL = socketURL(socket)
	if r.Program, err = findProgram(ctx); err != nil {
		return err
	}
	if err := stopOrphan(socket); err != nil {
		return err
	}
	if r.Program != "" {
		return r.startProcess(ctx, d.redis(), socket, log)
	}
	if err := d.CheckNoRedisFiles(); err != nil {
		return err
	}
	return r.startEmbedded(socket)
}

// prepare closes dir to other users, and returns a path of its socket that is short enough.
func (r *Redis) prepare(dir string) (socket string, err error) {
	if err := cmp.Or(os.MkdirAll(dir, 0o700), os.Chmod(dir, 0o700)); err != nil {
		return "", err
	}
	if socket = filepath.Join(dir, socketName); len(socket) <= maxSocketPath {
		return socket, nil
	}
	if r.alias, err = os.MkdirTemp("", "evtlog"); err != nil {
		return "", err
	}
	link := filepath.Join(r.alias, "d")
	return filepath.Join(link, socketName), os.Symlink(dir, link)
}

// Stop returns once the Redis has ended.
func (r *Redis) Stop() error {
	r.stop()
	return os.RemoveAll(r.alias)
}
