// Package privateredis runs the private Redis of a data directory: a redis-server as a child
// process (process.go), or the stand-in. Both listen on the same socket, and on no port.
//
// The package also looks after the files of the server. It reads them before each start (aof.go),
// cuts off an unfinished write, and removes files that are of no use if the archive has
// all their records (files.go). It has them rewritten, so that removed records leave them (rewrite.go).
package privateredis

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"net/url"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/standin"
	"github.com/evtlog/evtlog/keyspace"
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
	// Scratch is "" or the absolute path of a temporary directory. If it is set, Start only reads Dir, and
	// runs Redis on a copy in Scratch. The caller removes Scratch after Stop.
	Scratch string
	// StandIn chooses the stand-in even if a redis-server is installed.
	StandIn bool
	// Watermark returns the newest id of a stream that the directory's archive has. It must not be nil.
	Watermark func(context.Context, keyspace.StreamName) (evtid.ID, error)
	// Logger must not be nil.
	Logger *slog.Logger
}

// URL returns the URL of the socket in dir.
func URL(dir string) string { return socketURL(filepath.Join(dir, socketName)) }

func socketURL(path string) string { return (&url.URL{Scheme: "unix", Path: path}).String() }

// Retire removes the files of a private Redis before the user's Redis serves the directory. It
// returns an error instead if the archive lacks some of their records. Hold the archive's lock.
func Retire(ctx context.Context, cfg Config) error {
	if _, err := os.Stat(cfg.Dir); errors.Is(err, os.ErrNotExist) {
		return nil
	}
	r := &Redis{stop: func() {}}
	_, err := r.prepare(ctx, cfg.Dir)
	if err == nil {
		err = files{cfg}.retire(ctx)
	}
	if err != nil {
		err = fmt.Errorf("private Redis: %w", err)
	}
	return errors.Join(err, r.Stop())
}

// CheckArchived returns an error if the files of a stopped server may have records that the archive
// lacks. It changes nothing.
func CheckArchived(ctx context.Context, cfg Config) error {
	c, err := files{cfg}.inspect()
	if err != nil {
		return err
	}
	unarchived, err := files{cfg}.unarchived(ctx, c.heads)
	if err != nil {
		return err
	}
	if len(unarchived) > 0 || c.damage != "" && c.heads == nil {
		return fmt.Errorf("%s may have records that are not archived; serve the directory once more with all its streams, and stop with SIGTERM", cfg.Dir)
	}
	return nil
}

// Redis is a running private Redis.
type Redis struct {
	URL string
	// Program is the path of the server, or "" for the stand-in, which stores nothing.
	Program string

	// server is nil for the stand-in.
	server *server
	stop   func()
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

func (r *Redis) start(ctx context.Context, cfg Config) (err error) {
	if !cfg.StandIn {
		r.Program, err = findProgram(ctx)
		if err != nil {
			return err
		}
	}
	if cfg.Scratch != "" {
		if err := (files{cfg}).copyTo(ctx, cfg.Scratch, r.Program != ""); err != nil {
			return err
		}
		cfg.Dir = cfg.Scratch
	}
	socket, err := r.prepare(ctx, cfg.Dir)
	if err != nil {
		return err
	}
	r.URL = socketURL(socket)
	if r.Program == "" {
		if err := (files{cfg}).retire(ctx); err != nil {
			return err
		}
		return r.startStandIn(socket, cfg.Logger)
	}
	r.server, err = startServer(ctx, r.Program, socket, files{cfg})
	if err != nil {
		return err
	}
	r.stop = sync.OnceFunc(r.server.stop)
	return nil
}

// prepare closes dir to other users, ends an orphan in it, and returns the path for the socket.
func (r *Redis) prepare(ctx context.Context, dir string) (socket string, err error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return "", err
	}
	if err := os.Chmod(dir, 0o700); err != nil {
		return "", err
	}
	socket, err = r.shortSocketPath(dir)
	if err != nil {
		return "", err
	}
	return socket, stopOrphan(ctx, socket)
}

// shortSocketPath returns a path of the socket in dir that is short enough.
func (r *Redis) shortSocketPath(dir string) (socket string, err error) {
	socket = filepath.Join(dir, socketName)
	if len(socket) <= maxSocketPath {
		return socket, nil
	}
	r.alias, err = os.MkdirTemp("", "evtlog")
	if err != nil {
		return "", err
	}
	link := filepath.Join(r.alias, "d")
	return filepath.Join(link, socketName), os.Symlink(dir, link)
}

// AfterCrash reports whether Start has loaded the files of a server that did not stop cleanly.
func (r *Redis) AfterCrash() bool { return r.server != nil && r.server.afterCrash }

// Dial connects to the socket. While the server is down, the error says why, as for a full disk.
func (r *Redis) Dial(ctx context.Context, network, addr string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, network, addr)
	if err != nil && r.server != nil {
		return nil, r.server.explain(err)
	}
	return conn, err
}

// Stop returns once the Redis has ended.
func (r *Redis) Stop() error {
	r.stop()
	return os.RemoveAll(r.alias)
}

// startStandIn serves the stand-in on the socket.
func (r *Redis) startStandIn(socket string, log *slog.Logger) error {
	server, err := standin.Listen("unix", socket, log)
	if err != nil {
		return err
	}
	server.SetMaxMemory(memoryOf(os.DirFS("/")) / standInShare)
	r.stop = server.Close
	return nil
}

// A private Redis has a memory limit, so that an outage of the archive ends in rejected appends, and not in
// a process that the kernel kills.
const (
	// serverShare divides the memory for a redis-server, which forks to rewrite its files.
	serverShare = 2
	// standInShare divides it for the stand-in. The garbage collector doubles its heap.
	standInShare = 4
	// assumedMemory is used on a system without /proc.
	assumedMemory = 8 << 30
)

var (
	memTotal = regexp.MustCompile(`MemTotal: +(\d+) kB`)
	ownGroup = regexp.MustCompile(`(?m)^0::(/.*)$`)
)

// memoryOf returns the bytes of memory that this process may use: those of the machine, or the lowest
// limit of its control groups. root is the root of the file system.
func memoryOf(root fs.FS) int64 {
	bytes := int64(assumedMemory)
	if kB, err := strconv.ParseInt(find(root, "proc/meminfo", memTotal), 10, 64); err == nil {
		bytes = kB << 10
	}
	for _, file := range limitFiles(find(root, "proc/self/cgroup", ownGroup)) {
		text, _ := fs.ReadFile(root, file) // most of them do not exist
		if limit, err := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64); err == nil {
			bytes = min(bytes, limit)
		}
	}
	return bytes
}

// limitFiles returns the files that may have the memory limit of a control group or of its parents.
func limitFiles(group string) []string {
	files := []string{"sys/fs/cgroup/memory.max", "sys/fs/cgroup/memory/memory.limit_in_bytes"} // of a container
	for ; len(group) > 1; group = path.Dir(group) {
		files = append(files, path.Join("sys/fs/cgroup", group, "memory.max"))
	}
	return files
}

// find returns the first submatch of a pattern in a file, or "".
func find(root fs.FS, file string, pattern *regexp.Regexp) string {
	text, _ := fs.ReadFile(root, file)
	match := pattern.FindSubmatch(text)
	if match == nil {
		return ""
	}
	return string(match[1])
}
