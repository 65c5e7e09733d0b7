package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/httplog"
	"github.com/evtlog/evtlog/internal/admin/backup"
	"github.com/evtlog/evtlog/internal/engine/lifecycle"
	"github.com/evtlog/evtlog/runtime"
)

const (
	// defaultMaxStreams is the default of Config.MaxStreams.
	defaultMaxStreams = 1000
	// openTimeout limits the time in which a request opens or creates its stream.
	openTimeout = 30 * time.Second
	// existsTimeout limits the check whether an open stream still exists.
	existsTimeout = 5 * time.Second
	// listTimeout limits the wait of a start for the streams of archive nodes.
	listTimeout = 6 * time.Second
)

// catalog opens the streams of a server, with their consumers: the declared ones at the start, and those of
// a pattern once they exist.
//
// It stores no list. A stream exists if Redis or the archive has it, so restarts, other servers, backups,
// restores and deletions need no rule of their own.
type catalog struct {
	cfg      Config
	declared []evtlog.StreamName // sorted
	rt       *runtime.Runtime
	log      *slog.Logger
	buckets  lifecycle.BucketCheck
	// pushes has the handler of each of cfg.Consumers.
	pushes []evtlog.Handler

	// locks has a channel for each stream that is being opened or deleted. It is closed afterwards.
	locks sync.Map

	mu sync.Mutex
	// served has the streams that requests may use, and nil for each one that is being created or
	// whose failed creation may have stored it.
	served map[evtlog.StreamName]*runtime.Stream
}

func newCatalog(cfg Config, rt *runtime.Runtime, log *slog.Logger) (*catalog, error) {
	c := &catalog{cfg: cfg, declared: cfg.declared(), rt: rt, log: log, served: map[evtlog.StreamName]*runtime.Stream{}}
	for _, consumer := range cfg.Consumers {
		push, err := httplog.Push(consumer.Push, consumer.Secret)
		if err != nil {
			return nil, err
		}
		c.pushes = append(c.pushes, push)
	}
	return c, nil
}

// archiveLister returns the streams of the archive, or none without an archive.
type archiveLister func(context.Context) ([]archive.Stream, error)

// openAll opens the declared streams, and those of the patterns that exist. The caller starts their consumers.
func (c *catalog) openAll(ctx context.Context, list archiveLister) (streams []*runtime.Stream, err error) {
	live, err := c.listRedis(ctx)
	if err != nil {
		return nil, err
	}
	archived, err := c.listArchive(ctx, list)
	if err != nil {
		return nil, err
	}
	for _, name := range append(c.ofPatterns(slices.Concat(live, archived)), c.declared...) {
		settings, _ := c.cfg.settings(name)
		stream, err := c.open(ctx, settings)
		if err != nil {
			return nil, err
		}
		lost := !c.isDeclared(name) && !slices.Contains(live, name)
		if lost && !settings.ReadOnly { // the commands find an empty stream only in Redis
			if err := stream.Admin().Create(ctx); err != nil {
				return nil, err
			}
		}
		c.serve(stream)
		streams = append(streams, stream)
	}
	return streams, nil
}

// ofPatterns returns the streams that a pattern serves. Dead letters and positions stand for their stream.
func (c *catalog) ofPatterns(found []evtlog.StreamName) []evtlog.StreamName {
	return slices.DeleteFunc(backup.Names(found), func(name evtlog.StreamName) bool {
		_, served := c.cfg.settings(name)
		return !served || c.isDeclared(name)
	})
}

// listRedis returns the streams that Redis has in the queues of the patterns.
func (c *catalog) listRedis(ctx context.Context) (names []evtlog.StreamName, err error) {
	for _, queue := range c.cfg.queues() {
		found, err := c.rt.List(ctx, queue)
		if err != nil {
			return nil, fmt.Errorf("serve: list the streams of %s/*: %w", queue, err)
		}
		names = append(names, found...)
	}
	return names, nil
}

// listArchive returns the streams that have records in the archive. An outage of nodes is no error.
func (c *catalog) listArchive(ctx context.Context, list archiveLister) (names []evtlog.StreamName, err error) {
	if len(c.cfg.queues()) == 0 {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	streams, err := list(ctx)
	if err != nil && len(c.cfg.Archive.Nodes) > 0 {
		c.log.Warn("the archive has not listed its streams; one that Redis lacks is opened at its first request", "err", err)
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("serve: list the archived streams: %w", err)
	}
	for _, s := range streams {
		if s.Floor.HasRecords(s.Watermark) {
			names = append(names, s.Name)
		}
	}
	return names, nil
}

// forRequest is an httplog.Options.Open. Only a POST or a PUT creates a stream.
func (c *catalog) forRequest(r *http.Request, name evtlog.StreamName) (stream *runtime.Stream, created bool, err error) {
	stream, created, err = c.get(r.Context(), name, r.Method == http.MethodPost || r.Method == http.MethodPut)
	if stream == nil || created || !asksForExistence(r) || !c.deletedElsewhere(r.Context(), name) {
		return stream, created, err
	}
	if settings, _ := c.cfg.settings(name); r.Method != http.MethodPut || settings.ReadOnly {
		return nil, false, nil
	}
	if err := stream.Admin().Create(r.Context()); err != nil {
		return nil, false, err
	}
	return stream, true, nil
}

// asksForExistence reports whether the reply to a request says that its stream exists. Appends and reads
// from an offset are spared the round trip of a check.
func asksForExistence(r *http.Request) bool {
	if r.Method == http.MethodPost {
		return false
	}
	offset := r.URL.Query().Get("offset")
	return offset == "" || offset == "-1"
}

// deletedElsewhere reports whether another process has deleted an open stream of a pattern. It returns
// false if the check fails. A data directory has no other process that could do so.
func (c *catalog) deletedElsewhere(ctx context.Context, name evtlog.StreamName) bool {
	if c.cfg.Data != "" {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, existsTimeout)
	defer cancel()
	exists, err := c.exists(ctx, name)
	return err == nil && !exists
}

// get returns a stream, and opens it if needed. stream is nil if it is not served, or if it does not exist
// and mayCreate is false.
func (c *catalog) get(ctx context.Context, name evtlog.StreamName, mayCreate bool) (stream *runtime.Stream, created bool, err error) {
	if stream := c.lookUp(name); stream != nil {
		return stream, false, nil
	}
	settings, ok := c.cfg.settings(name)
	if !ok {
		return nil, false, nil
	}
	ctx, cancel := context.WithTimeout(ctx, openTimeout)
	defer cancel()
	unlock, err := c.lock(ctx, name)
	if err != nil {
		return nil, false, err
	}
	defer unlock()
	if stream := c.lookUp(name); stream != nil {
		return stream, false, nil
	}
	exists, err := c.exists(ctx, name)
	switch {
	case err != nil:
		return nil, false, err
	case exists:
		stream, err = c.start(ctx, settings)
		return stream, false, err
	case !mayCreate || settings.ReadOnly:
		return nil, false, nil
	}
	stream, err = c.create(ctx, settings)
	return stream, err == nil, err
}

func (c *catalog) exists(ctx context.Context, name evtlog.StreamName) (bool, error) {
	if c.isDeclared(name) {
		return true, nil
	}
	return c.rt.Exists(ctx, name)
}

func (c *catalog) isDeclared(name evtlog.StreamName) bool {
	_, found := slices.BinarySearch(c.declared, name)
	return found
}

// delete deletes a served stream from all tiers. Requests for it wait meanwhile, so none writes to a
// stream that is half deleted. A declared stream is then open again, and empty.
func (c *catalog) delete(ctx context.Context, stream *runtime.Stream) error {
	name := stream.Name()
	unlock, err := c.lock(ctx, name)
	if err != nil {
		return err
	}
	defer unlock()
	if c.lookUp(name) != stream {
		return fmt.Errorf("delete %s: another request has deleted it meanwhile: %w", name, evtlog.ErrStopped)
	}
	if err := stream.Delete(ctx); err != nil {
		return err
	}
	c.forget(name)
	if !c.isDeclared(name) {
		return nil
	}
	settings, _ := c.cfg.settings(name)
	_, err = c.start(ctx, settings)
	return err
}

// create starts a new stream, if the limit allows it. Hold its lock.
func (c *catalog) create(ctx context.Context, settings Stream) (*runtime.Stream, error) {
	if err := c.reserve(settings.Name); err != nil {
		return nil, err
	}
	// A client that disconnects must not leave a stream half created.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), openTimeout)
	defer cancel()
	stream, err := c.createReserved(ctx, settings)
	if err != nil {
		c.releaseIfAbsent(ctx, settings.Name)
	}
	return stream, err
}

// releaseIfAbsent stops counting a stream whose creation has failed, but only if the stream provably does not
// exist. The next request for an existing stream opens it regardless of the limit.
func (c *catalog) releaseIfAbsent(ctx context.Context, name evtlog.StreamName) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), existsTimeout)
	defer cancel()
	exists, err := c.exists(ctx, name)
	if err == nil && !exists {
		c.forget(name)
	}
}

// createReserved stores and starts a stream that already counts toward the limit.
func (c *catalog) createReserved(ctx context.Context, settings Stream) (*runtime.Stream, error) {
	stream, err := c.open(ctx, settings)
	if err != nil {
		return nil, err
	}
	if err := stream.Admin().Create(ctx); err != nil {
		return nil, c.abort(ctx, stream, err)
	}
	c.log.Info("a request has created a stream", "stream", settings.Name)
	return c.finishStart(ctx, stream)
}

// start opens a stream with its consumers. Hold its lock.
func (c *catalog) start(ctx context.Context, settings Stream) (*runtime.Stream, error) {
	stream, err := c.open(ctx, settings)
	if err != nil {
		return nil, err
	}
	return c.finishStart(ctx, stream)
}

// finishStart serves a stream once its consumers run, so that a group with from_new gets the first record.
func (c *catalog) finishStart(ctx context.Context, stream *runtime.Stream) (*runtime.Stream, error) {
	if err := c.startConsumers(ctx, stream); err != nil {
		return nil, c.abort(ctx, stream, err)
	}
	c.serve(stream)
	return stream, nil
}

// open opens a stream in the runtime. After an error it is closed.
func (c *catalog) open(ctx context.Context, settings Stream) (*runtime.Stream, error) {
	stream, err := c.rt.Open(ctx, settings.config(nil))
	if err != nil {
		return nil, err
	}
	if settings.ReadOnly { // Open has checked the others
		if err := c.buckets.Run(ctx, stream.Admin().Archive(), settings.Name); err != nil {
			return nil, c.abort(ctx, stream, err)
		}
	}
	if err := stream.Admin().ServeLaggingGroups(ctx); err != nil {
		return nil, c.abort(ctx, stream, err)
	}
	return stream, nil
}

// abort closes a stream whose start has failed with err, also if ctx has ended.
func (c *catalog) abort(ctx context.Context, stream *runtime.Stream, err error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), openTimeout)
	defer cancel()
	return errors.Join(err, stream.Close(ctx))
}

// lock waits until no other call opens or deletes a stream.
func (c *catalog) lock(ctx context.Context, name evtlog.StreamName) (unlock func(), err error) {
	mine := make(chan struct{})
	for {
		other, locked := c.locks.LoadOrStore(name, mine)
		if !locked {
			return func() {
				c.locks.Delete(name)
				close(mine)
			}, nil
		}
		select {
		case <-other.(chan struct{}):
		case <-ctx.Done():
			return nil, fmt.Errorf("serve: another request opens or deletes %s: %w", name, context.Cause(ctx))
		}
	}
}

// lookUp returns a stream that is served and open, or nil.
func (c *catalog) lookUp(name evtlog.StreamName) *runtime.Stream {
	c.mu.Lock()
	defer c.mu.Unlock()
	if stream := c.served[name]; stream == c.rt.Stream(name) {
		return stream
	}
	return nil
}

// reserve counts a stream that is about to be created. The limit never keeps an existing stream closed.
func (c *catalog) reserve(name evtlog.StreamName) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	count := 0
	for other, stream := range c.served {
		if other != name && !c.isDeclared(other) && (stream == nil || stream == c.rt.Stream(other)) {
			count++
		}
	}
	if count >= cmp.Or(c.cfg.MaxStreams, defaultMaxStreams) {
		return fmt.Errorf("%w: %s was not created, because the patterns of this server have %d streams; delete one, or raise max_streams",
			httplog.ErrTooManyStreams, name, count)
	}
	c.served[name] = nil
	return nil
}

func (c *catalog) serve(stream *runtime.Stream) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.served[stream.Name()] = stream
}

func (c *catalog) forget(name evtlog.StreamName) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.served, name)
}
