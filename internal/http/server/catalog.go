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
	// listTimeout limits how long startup waits for the archive to list its streams.
	listTimeout = 6 * time.Second
)

// catalog opens the streams of a server and starts their consumers. Declared streams, which the
// configuration lists by name, are always open. A stream that matches a pattern such as shop/* is
// opened at startup if it exists, and otherwise on demand.
//
// The catalog persists nothing. A stream exists if Redis or the archive contains it, so restarts,
// restores and changes by other servers need no special handling.
type catalog struct {
	cfg      Config
	declared []evtlog.StreamName // sorted
	rt       *runtime.Runtime
	log      *slog.Logger
	buckets  lifecycle.BucketCheck
	// pushHandlers[i] is the handler for cfg.Consumers[i].
	pushHandlers []evtlog.Handler

	// locks maps each stream that is being opened or deleted to a channel that is closed on unlock.
	locks sync.Map

	mu sync.Mutex
	// served holds the streams that requests may use. A nil entry counts toward MaxStreams for a
	// stream that is being created, or whose creation failed with an unknown outcome.
	served map[evtlog.StreamName]*runtime.Stream
}

func newCatalog(cfg Config, rt *runtime.Runtime, log *slog.Logger) (*catalog, error) {
	c := &catalog{cfg: cfg, declared: cfg.declaredStreams(), rt: rt, log: log, served: map[evtlog.StreamName]*runtime.Stream{}}
	for _, consumer := range cfg.Consumers {
		push, err := httplog.Push(consumer.Push, consumer.Secret)
		if err != nil {
			return nil, err
		}
		c.pushHandlers = append(c.pushHandlers, push)
	}
	return c, nil
}

// archiveLister returns the streams of the archive, or none without an archive.
type archiveLister func(context.Context) ([]archive.Stream, error)

// openAll opens the declared streams and all existing streams that match a pattern. The caller must
// start their consumers.
func (c *catalog) openAll(ctx context.Context, list archiveLister) (streams []*runtime.Stream, err error) {
	inRedis, err := c.listRedis(ctx)
	if err != nil {
		return nil, err
	}
	archived, err := c.listArchive(ctx, list)
	if err != nil {
		return nil, err
	}
	for _, name := range append(c.filterPatternStreams(slices.Concat(inRedis, archived)), c.declared...) {
		settings, _ := c.cfg.streamSettings(name)
		stream, err := c.open(ctx, settings)
		if err != nil {
			return nil, err
		}
		lost := !c.isDeclared(name) && !slices.Contains(inRedis, name)
		if lost && !settings.ReadOnly { // the commands find an empty stream only in Redis
			if err := stream.Admin().Create(ctx); err != nil {
				return nil, err
			}
		}
		c.markServed(stream)
		streams = append(streams, stream)
	}
	return streams, nil
}

// filterPatternStreams returns the streams in found that are served only through a pattern. It
// replaces dead-letter and positions streams by their parent stream.
func (c *catalog) filterPatternStreams(found []evtlog.StreamName) []evtlog.StreamName {
	return slices.DeleteFunc(backup.Names(found), func(name evtlog.StreamName) bool {
		_, served := c.cfg.streamSettings(name)
		return !served || c.isDeclared(name)
	})
}

// listRedis returns the streams in Redis whose queue has a pattern.
func (c *catalog) listRedis(ctx context.Context) (names []evtlog.StreamName, err error) {
	for _, queue := range c.cfg.patternQueues() {
		found, err := c.rt.List(ctx, queue)
		if err != nil {
			return nil, fmt.Errorf("cannot list the streams matching %s/*: %w", queue, err)
		}
		names = append(names, found...)
	}
	return names, nil
}

// listArchive returns the streams that have records in the archive. It only logs a failure of the
// archive nodes, so that the server can start during an outage.
func (c *catalog) listArchive(ctx context.Context, list archiveLister) (names []evtlog.StreamName, err error) {
	if len(c.cfg.patternQueues()) == 0 {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	streams, err := list(ctx)
	if err != nil && len(c.cfg.Archive.Nodes) > 0 {
		c.log.Warn("cannot list archived streams, opening them on first request instead", "err", err)
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("cannot list the archived streams: %w", err)
	}
	for _, s := range streams {
		if s.Floor.HasRecords(s.Watermark) {
			names = append(names, s.Name)
		}
	}
	return names, nil
}

// openForRequest implements [httplog.Options.Open]. Only a POST or a PUT creates a stream.
func (c *catalog) openForRequest(r *http.Request, name evtlog.StreamName) (stream *runtime.Stream, created bool, err error) {
	stream, created, err = c.get(r.Context(), name, r.Method == http.MethodPost || r.Method == http.MethodPut)
	if err != nil {
		return stream, created, err
	}
	mustVerify := stream != nil && !created && asksForExistence(r)
	if !mustVerify || !c.deletedElsewhere(r.Context(), name) {
		return stream, created, nil
	}
	if settings, _ := c.cfg.streamSettings(name); r.Method != http.MethodPut || settings.ReadOnly {
		return nil, false, nil
	}
	if err := stream.Admin().Create(r.Context()); err != nil {
		return nil, false, err
	}
	return stream, true, nil
}

// asksForExistence reports whether a client may use the response to decide if the stream exists.
// Only such requests pay for an existence check. Appends and reads from an offset do not.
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
	settings, ok := c.cfg.streamSettings(name)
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

// delete deletes a served stream from all tiers. Requests for the stream wait in the meantime, so
// that none writes to a half-deleted stream. A declared stream is reopened empty.
func (c *catalog) delete(ctx context.Context, stream *runtime.Stream) error {
	name := stream.Name()
	unlock, err := c.lock(ctx, name)
	if err != nil {
		return err
	}
	defer unlock()
	if c.lookUp(name) != stream {
		return fmt.Errorf("stream %s was already deleted by another request: %w", name, evtlog.ErrStopped)
	}
	if err := stream.Delete(ctx); err != nil {
		return err
	}
	c.forget(name)
	if !c.isDeclared(name) {
		return nil
	}
	settings, _ := c.cfg.streamSettings(name)
	_, err = c.start(ctx, settings)
	return err
}

// create creates and starts a stream if MaxStreams allows it. The caller must hold the stream's
// lock.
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
	c.log.Info("stream created", "stream", settings.Name)
	return c.finishStart(ctx, stream)
}

// start opens a stream and starts its consumers. The caller must hold the stream's lock.
func (c *catalog) start(ctx context.Context, settings Stream) (*runtime.Stream, error) {
	stream, err := c.open(ctx, settings)
	if err != nil {
		return nil, err
	}
	return c.finishStart(ctx, stream)
}

// finishStart starts the consumers and only then makes the stream available to requests, so that a
// group with from_new receives the first record.
func (c *catalog) finishStart(ctx context.Context, stream *runtime.Stream) (*runtime.Stream, error) {
	if err := c.startConsumers(ctx, stream); err != nil {
		return nil, c.abort(ctx, stream, err)
	}
	c.markServed(stream)
	return stream, nil
}

// open opens a stream in the runtime. On error the stream is left closed.
func (c *catalog) open(ctx context.Context, settings Stream) (*runtime.Stream, error) {
	stream, err := c.openHandle(ctx, settings)
	if err != nil {
		return nil, err
	}
	if settings.ReadOnly { // Runtime.Open checks the bucket only for writable streams
		if err := c.buckets.Run(ctx, stream.Admin().Archive(), settings.Name); err != nil {
			return nil, c.abort(ctx, stream, err)
		}
	}
	if err := stream.Admin().ServeLaggingGroups(ctx); err != nil {
		return nil, c.abort(ctx, stream, err)
	}
	return stream, nil
}

func (c *catalog) openHandle(ctx context.Context, settings Stream) (*runtime.Stream, error) {
	if settings.ReadOnly && !c.isDeclared(settings.Name) { // a pattern can match both archived and unarchived streams
		return c.rt.OpenAsStored(ctx, settings.config(nil))
	}
	return c.rt.Open(ctx, settings.config(nil))
}

// abort closes a stream that failed to start with err, even if ctx has ended.
func (c *catalog) abort(ctx context.Context, stream *runtime.Stream, err error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), openTimeout)
	defer cancel()
	return errors.Join(err, stream.Close(ctx))
}

// lock acquires the lock that serializes opening and deleting the named stream.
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
			return nil, fmt.Errorf("another request is still opening or deleting stream %s: %w", name, context.Cause(ctx))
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

// reserve counts a new stream toward MaxStreams, or fails if the limit has been reached. The limit
// applies only to creating streams, not to opening existing ones.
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
		return fmt.Errorf("%w: cannot create %s, because %d streams already match this server's patterns; delete a stream, or raise max_streams",
			httplog.ErrTooManyStreams, name, count)
	}
	c.served[name] = nil
	return nil
}

func (c *catalog) markServed(stream *runtime.Stream) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.served[stream.Name()] = stream
}

func (c *catalog) forget(name evtlog.StreamName) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.served, name)
}
