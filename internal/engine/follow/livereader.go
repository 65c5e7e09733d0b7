package follow

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/engine/staleness"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

const (
	// liveBlock is how long the live reader waits for an append before it checks that no
	// stream has lost records.
	liveBlock = 10 * time.Second
	// liveRetry is the time between two checks of a stream that Redis rejects.
	liveRetry = time.Second
	// liveLinger is how long a stream is still read after its last follower has left, because
	// polling HTTP clients return soon.
	liveLinger = 30 * time.Second
	// livePage is how many records are read at once.
	livePage = 200
)

// liveReader reads new records from Redis on behalf of all followers in the process, so that the
// load on Redis does not grow with their number. One goroutine waits for appends to all followed
// streams on a single connection, and adds the records to each stream's buffer. The
// goroutine runs while there are followers, and for liveLinger afterwards.
type liveReader struct {
	budget *bufferBudget
	client *redislog.Client
	copies *staleness.Source
	// ctx ends with the runtime.
	ctx  context.Context
	done sync.WaitGroup

	mu      sync.Mutex
	streams map[evtlog.StreamName]*followedStream
	running bool
	// interrupt cancels the blocking read, so that it can be restarted with a newly followed
	// stream.
	interrupt context.CancelFunc
}

// join adds a follower of a stream. The caller runs leave when it is done.
func (r *liveReader) join(redis *redislog.Log) (s *buffer, leave func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	name := redis.Stream()
	f := r.streams[name]
	if f == nil || f.redis.IsArchived() != redis.IsArchived() { // the stream may have been reopened with an archive
		f = &followedStream{buffer: newBuffer(r.budget), redis: redis, copies: r.copies}
		r.streams[name] = f
		r.interrupt()
	}
	if !r.running && r.ctx.Err() == nil {
		r.running = true
		r.done.Go(r.run)
	}
	f.followers++
	return f.buffer, func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		f.followers--
		f.lastLeftAt = time.Now()
	}
}

// wait waits until the live reader has ended. Cancel r.ctx first.
func (r *liveReader) wait() {
	// The lock ensures that no call of join is between its check of ctx and done.Go.
	r.mu.Lock()
	defer r.done.Wait()
	defer r.mu.Unlock()
}

// run serves the followers until none is left, and connects again after a failure.
func (r *liveReader) run() {
	var reconnect supervise.Reconnector
	for {
		began := time.Now()
		err := r.serve()
		if err == nil {
			return
		}
		if errors.Is(err, errJoined) {
			continue
		}
		r.fail(err)
		_ = reconnect.Wait(r.ctx, time.Since(began))
	}
}

// errJoined is returned by serve if a stream was added while it waited for the others.
var errJoined = errors.New("a stream was added")

// serve reads the streams on one connection until that fails. It returns nil if there
// is nothing left to read.
func (r *liveReader) serve() error {
	var w *redislog.Watcher
	for {
		joined, streams := r.activeStreams()
		if len(streams) == 0 {
			return nil
		}
		if w == nil {
			var err error
			w, err = r.client.NewWatcher(r.ctx, streams[0].redis.Stream())
			if err != nil {
				return err
			}
			defer w.Close()
		}
		streams, block, err := r.readable(streams)
		if err != nil {
			return err
		}
		if joined.Err() != nil {
			continue
		}
		if err := r.readNext(joined, w, streams, block); err != nil {
			return err
		}
	}
}

// readNext waits until some of the streams have new records, and reads them.
func (r *liveReader) readNext(joined context.Context, w *redislog.Watcher, streams []*followedStream, block time.Duration) error {
	var watched []redislog.Watched
	var owners []*followedStream
	for _, s := range streams {
		for _, signal := range s.signals() {
			watched = append(watched, signal)
			owners = append(owners, s)
		}
	}
	err := w.Wait(joined, watched, block)
	switch {
	case joined.Err() != nil:
		return errJoined // this has closed the connection
	case err != nil:
		return err
	}
	for i, signal := range watched {
		if !signal.Appended {
			continue
		}
		if err := owners[i].read(r.ctx, signal); err != nil {
			return err
		}
	}
	return nil
}

// readable checks the streams, and returns those that can be read and how long to wait for them.
// If Redis rejects one stream, for example a key of another type, only its followers get the error.
func (r *liveReader) readable(all []*followedStream) (streams []*followedStream, block time.Duration, err error) {
	block = liveBlock
	for _, s := range all {
		if s.err != nil && time.Since(s.rejectedAt) < liveRetry {
			block = liveRetry
			err = s.err
			continue
		}
		err = s.check(r.ctx)
		switch class := redislog.Classify(err); {
		case err == nil:
			streams = append(streams, s)
		case class == redislog.Terminal || class == redislog.Caller:
			block = liveRetry
			s.rejectedAt = time.Now()
			s.fail(err)
		default:
			return nil, 0, err
		}
	}
	if len(streams) == 0 {
		return nil, 0, err
	}
	return streams, block, nil
}

// activeStreams drops unused streams and returns the others, with a context that is cancelled when
// a stream is added. If no stream is left or the runtime has stopped, it marks the reader as
// stopped and returns nil.
func (r *liveReader) activeStreams() (joined context.Context, streams []*followedStream) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.interrupt()
	for name, f := range r.streams {
		if f.followers == 0 && time.Since(f.lastLeftAt) > liveLinger {
			f.evict()
			delete(r.streams, name)
		}
	}
	if len(r.streams) == 0 || r.ctx.Err() != nil {
		r.running = false
		return nil, nil
	}
	joined, r.interrupt = context.WithCancel(r.ctx)
	return joined, slices.Collect(maps.Values(r.streams))
}

func (r *liveReader) fail(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, s := range r.streams {
		s.fail(err)
	}
}
