// Package privateredis runs the private Redis of a data directory: a redis-server as a child
// process (process.go), or the stand-in (standin.go). Both listen on the same socket, and on no port.
package privateredis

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

// Config describes a private Redis.
type Config struct {
	// Dir is the absolute path of the directory for the socket and the files. Start creates it.
	Dir string
	// StandIn chooses the stand-in even if a redis-server is installed.
	StandIn bool
	// Logger must not be nil.
	Logger *slog.Logger
}

// URL returns the URL of the socket in dir.
func URL(dir string) string { return socketURL(filepath.Join(dir, socketName)) }

func socketURL(path string) string { return (&url.URL{Scheme: "unix", Path: path}).String() }

// CheckNoFiles returns an error if a redis-server has left its data in dir. Another Redis would
// continue the archive without the records that only these files have.
func CheckNoFiles(dir string) error {
	if _, err := os.Stat(filepath.Join(dir, "appendonlydir")); err == nil {
		return fmt.Errorf("%s has the files of a private redis-server; install redis-server 7 or later and give no Redis URL, "+
			"or remove that directory, which loses the groups and, after a crash, the records that were not archived", dir)
	}
	return nil
}

// Redis is a running private Redis.
type Redis struct {
	URL string
	// Program is the path of the server, or "" for the stand-in, which stores nothing.
	Program string

	stop func()
	// alias is a temporary directory with a link to that of the socket, if its path is too long.
	alias string
}

// Start starts the installed redis-server, or else the stand-in, and returns once it
// has loaded its data. Keep the archive open until [Redis.Stop]: its lock keeps a second Redis out.
func Start(ctx context.Context, cfg Config) (*Redis, error) {
	r := &Redis{stop: func() {}}
	if err := r.start(ctx, cfg); err != nil {
		return nil, errors.Join(fmt.Errorf("private Redis: %w", err), r.Stop())
	}
	return r, nil
}

func (r *Redis) start(ctx context.Context, cfg Config) error {
	socket, err := r.prepare(cfg.Dir)
	if err != nil {
		return err
	}
	r.URL = socketURL(socket)
	if !cfg.StandIn {
		r.Program, err = findProgram(ctx)
		if err != nil {
			return err
		}
	}
	if err := stopOrphan(socket); err != nil {
		return err
	}
	if r.Program != "" {
		return r.startProcess(ctx, cfg.Dir, socket, cfg.Logger)
	}
	if err := CheckNoFiles(cfg.Dir); err != nil {
		return err
	}
	return r.startStandIn(socket)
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
