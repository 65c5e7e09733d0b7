package server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/archivefile"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/archive/replica/client"
	"github.com/evtlog/evtlog/archive/s3"
	"github.com/evtlog/evtlog/httplog"
	"github.com/evtlog/evtlog/internal/admin/datadir"
	"github.com/evtlog/evtlog/internal/http/adminapi"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/storage/objectstore"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
)

// consolePath is where the console is mounted.
const consolePath = "/console/"

// Server is a running "evtlog serve".
type Server struct {
	cfg     Config
	log     *slog.Logger
	secrets *secrets
	// archive is the archive file or the client of the archive nodes, and store combines it with
	// the bucket. Both are nil if no archive is configured.
	archive io.Closer
	store   archive.Archive
	rt      *runtime.Runtime
	catalog *catalog
	admin   *adminapi.API
	streams *httplog.Handler
	// redisHosts holds the Redis addresses at startup. login holds the URL with the current
	// credentials.
	redisHosts string
	login      atomic.Pointer[Redis]
	// directory is nil without Config.Data.
	directory *datadir.Directory
	probes    probes
	// public serves the clients, and health the probes.
	public, health *listener
	// failed holds the first reason to exit.
	failed chan error
	// stopping is cancelled by Stop.
	stopping  context.Context
	beginStop context.CancelFunc
}

// Start starts a server and returns when it is accepting requests. On error, Start stops everything
// that it has started.
func Start(ctx context.Context, cfg Config, log *slog.Logger) (*Server, error) {
	cfg = cfg.withDataDefaults()
	if err := cfg.validate(); err != nil {
		return nil, err
	}
	s := &Server{cfg: cfg, log: log, secrets: &secrets{cfg: cfg.HTTP}, failed: make(chan error, 1)}
	s.probes.registry = newRegistry(cfg.Archive.File)
	s.stopping, s.beginStop = context.WithCancel(context.Background())
	if err := s.start(ctx); err != nil {
		stop, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Duration(cfg.StopTimeout))
		defer cancel()
		return nil, errors.Join(err, s.Stop(stop))
	}
	return s, nil
}

// start starts the components in dependency order. On error the caller must call Stop.
func (s *Server) start(ctx context.Context) (err error) {
	if err := s.secrets.load(); err != nil {
		return err
	}
	s.store, err = s.openArchive(ctx) // first, because its lock guards the data directory
	if err != nil {
		return err
	}
	if s.cfg.Health.Listen != "off" { // early, so that probes get replies while the rest starts
		s.health, err = s.listenForProbes()
		if err != nil {
			return fmt.Errorf("cannot open the health port (health.listen): %w; choose another address with --health", err)
		}
	}
	if err := s.startRuntime(ctx); err != nil {
		return err
	}
	s.probes.observe(s.rt)
	s.admin = s.newAdminAPI()
	streams, err := s.catalog.openAll(ctx, s.admin.ArchivedStreams)
	if err != nil {
		return err
	}
	routes, err := s.handler()
	if err != nil {
		return err
	}
	// The port is bound before the consumers start, so that a worker that calls this server waits instead of
	// being refused. Requests are served only afterwards, so that a group with from_new misses no append.
	port, err := net.Listen("tcp", s.cfg.HTTP.Listen)
	if err != nil {
		return fmt.Errorf("cannot open the HTTP port (http.listen): %w; choose another address with --listen", err)
	}
	for _, stream := range streams {
		if err := s.catalog.startConsumers(ctx, stream); err != nil {
			return errors.Join(err, port.Close())
		}
	}
	s.public = s.serve(port, s.protect(routes), s.secrets.tlsConfig(), s.secrets.isAuthenticated)
	if s.directory != nil {
		s.admin.ServeSocket()
	}
	if s.cfg.HTTP.cleartextTokens() {
		s.log.Warn(cleartextWarning)
	}
	s.registerDiskMetrics()
	s.probes.serve(s.rt)
	return nil
}

func (s *Server) startRuntime(ctx context.Context) error {
	cfg := runtime.Config{Archive: s.store, Logger: s.log, Observer: s.observe}
	var err error
	if !s.cfg.inProcess() {
		s.redisHosts, err = s.cfg.Redis.describe()
		if err != nil {
			return err
		}
		s.login.Store(&s.cfg.Redis)
		cfg.Redis = s.redis()
	}
	start := runtime.Start
	if s.directory != nil {
		start = s.directory.Start
	}
	s.rt, err = start(ctx, cfg)
	if err != nil {
		return err
	}
	s.catalog, err = newCatalog(s.cfg, s.rt, s.log)
	return err
}

// openArchive returns the archive with its bucket. It returns nil if none is configured.
func (s *Server) openArchive(ctx context.Context) (store archive.Archive, err error) {
	if s.cfg.Data != "" {
		if err := s.openDirectory(ctx); err != nil {
			return nil, err
		}
		return s.directory.Archive(), nil
	}
	store, s.archive, err = s.cfg.Archive.open()
	if err != nil {
		return nil, err
	}
	return s.cfg.Archive.withBucket(store)
}

// URL returns the address for clients.
func (s *Server) URL() string { return s.cfg.HTTP.scheme() + "://" + s.public.address }

// Failed returns a channel that receives an error if a listener or a component fails permanently.
// The caller should then stop the server and exit, so that the service manager restarts the
// process.
func (s *Server) Failed() <-chan error { return s.failed }

func (s *Server) fail(err error) {
	select {
	case s.failed <- err:
	default:
	}
}

func (s *Server) observe(e notice.Notice) {
	if c, ok := e.(notice.StateChanged); ok && c.State == notice.Failed {
		s.fail(fmt.Errorf("the server is exiting because %s failed: %w", c.Component, c.Err))
	}
}

// Reload reloads the TLS certificate and the tokens. If either is invalid, neither changes.
func (s *Server) Reload() error { return s.secrets.load() }

// Stop ends live responses, lets running requests finish, and stops the runtime, all
// within ctx. Requests get half of Config.StopTimeout, so that slow clients leave time for the runtime.
func (s *Server) Stop(ctx context.Context) error {
	var errs []error
	s.probes.stop()
	s.beginStop()
	if s.streams != nil {
		s.streams.Drain()
	}
	requests, cancel := context.WithTimeout(ctx, time.Duration(s.cfg.StopTimeout)/2)
	defer cancel()
	if s.admin != nil {
		s.admin.Stop(requests)
	}
	if s.public != nil {
		s.public.stop(requests, s.log)
	}
	if s.rt != nil {
		errs = append(errs, s.rt.Stop(ctx))
	}
	if s.directory != nil {
		errs = append(errs, s.directory.Close()) // the runtime may not have started
	} else if s.archive != nil {
		errs = append(errs, s.archive.Close())
	}
	if s.health != nil {
		s.health.stop(ctx, s.log)
	}
	return errors.Join(errs...)
}

// openDirectory opens and locks the data directory, and copies its bucket location into s.cfg.
func (s *Server) openDirectory(ctx context.Context) (err error) {
	opts := s.cfg.dataOptions()
	opts.Logger = s.log
	s.directory, err = datadir.Open(ctx, s.cfg.Data, opts)
	if err != nil {
		return err
	}
	s.archive = s.directory.File()
	s.cfg.Archive.Bucket = s.directory.Bucket()
	return nil
}

// open opens the archive. It returns nil if none is configured.
func (a Archive) open() (archive.Archive, io.Closer, error) {
	switch {
	case a.File != "":
		file, err := archivefile.Open(a.File)
		if err != nil {
			return nil, nil, fmt.Errorf("archive.file: %w", err)
		}
		return file, file, nil
	case len(a.Nodes) > 0:
		tlsConfig, err := client.TLS{Cert: a.Cert, Key: a.Key, CA: a.CA}.Client()
		if err != nil {
			return nil, nil, fmt.Errorf("archive: %w", err)
		}
		nodes, err := client.New(client.Config{Addresses: a.Nodes, Cluster: a.Cluster, Token: a.Token, TLS: tlsConfig})
		if err != nil {
			return nil, nil, fmt.Errorf("archive.nodes: %w", err)
		}
		return nodes, nodes, nil
	}
	return nil, nil, nil
}

// withBucket combines local with the configured bucket. Without a bucket it returns local.
func (a Archive) withBucket(local archive.Archive) (archive.Archive, error) {
	if a.Bucket == "" {
		return local, nil
	}
	store, err := history.New(local, a.history())
	if err != nil {
		return nil, fmt.Errorf("archive: %w", err)
	}
	return store, nil
}

func (a Archive) history() history.Config {
	return history.Config{Bucket: a.Bucket, S3: s3.Open, UploadEvery: time.Duration(a.UploadEvery), Local: time.Duration(a.Local)}
}

// check validates the archive settings without connecting. It does not open the archive file, which
// a running server may have locked.
func (a Archive) check() error {
	if a.Bucket != "" && !objectstore.IsURL(a.Bucket) {
		a.Bucket = nearestExisting(a.Bucket) // opening the bucket itself would create its directory
	}
	if _, err := a.withBucket(nil); err != nil {
		return err
	}
	if a.File != "" {
		if _, err := os.Stat(a.File); err != nil {
			return fmt.Errorf(`archive.file: %w; correct the path, or start a new deployment with "evtlog archive create"`, err)
		}
		return nil
	}
	_, nodes, err := a.open()
	if err != nil {
		return err
	}
	if nodes == nil {
		return nil
	}
	return nodes.Close()
}

// nearestExisting returns path if it exists, and otherwise its closest ancestor that does.
func nearestExisting(path string) string {
	_, err := os.Stat(path)
	if parent := filepath.Dir(path); errors.Is(err, os.ErrNotExist) && parent != path {
		return nearestExisting(parent)
	}
	return path
}

// SetLogin makes new Redis connections use the credentials in r.URL. It returns an error and
// changes nothing if the URL is invalid or names different hosts than at startup.
func (s *Server) SetLogin(r Redis) error {
	if s.cfg.inProcess() {
		return nil
	}
	hosts, err := r.describe()
	if err != nil {
		return err
	}
	if hosts != s.redisHosts {
		return &evtlog.ConfigError{Field: "redis.url", Value: hosts, Reason: "only the user name and password can change while the server is running", Hint: "restart the server"}
	}
	s.login.Store(&r)
	return nil
}

// credentials returns the current user name and password for Redis.
func (s *Server) credentials(ctx context.Context) (user, password string, err error) {
	return redislog.Config{URL: s.login.Load().URL}.Login(ctx)
}
