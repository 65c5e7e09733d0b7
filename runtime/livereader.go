package runtime

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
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
// streams on a single connection, and adds the records to each stream's liveStream buffer. The
// goroutine runs only while there are followers.
type liveReader struct {
	budget *liveBudget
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

// liveMode says what the live reader fetches after an append.
type liveMode uint8

const (
	readRecords liveMode = iota
	// readEnd only moves the top of the liveStream, which stays empty.
	readEnd
)

// followedStream is the reader's state for a stream that has followers, or had some within
// liveLinger.
type followedStream struct {
	*liveStream
	mode   liveMode
	redis  *redislog.Log
	copies *staleness.Source
	// lastEntry is the Redis entry ID after which the reader waits. It is greater than top if
	// another client has written an entry whose ID cannot be represented as a record ID.
	lastEntry string
	// checkedAt is when the end of the stream was last looked up, and restarts is the Redis restart
	// count at that time.
	checkedAt time.Time
	restarts  int64
	// rejectedAt is when Redis last rejected a check.
	rejectedAt time.Time
	// liveReader.mu guards followers and lastLeftAt.
	followers  int
	lastLeftAt time.Time
}

// liveReaders holds the live readers of a runtime. There is one for a single Redis server, and one
// per queue in a Redis Cluster, where queues can be on different servers.
type liveReaders struct {
	budget liveBudget
	client *redislog.Client
	copies *staleness.Source
	// ctx ends with the runtime.
	ctx context.Context

	mu      sync.Mutex
	byGroup map[string]*liveReader
}

func newLiveReaders(ctx context.Context, client *redislog.Client, copies *staleness.Source) *liveReaders {
	return &liveReaders{client: client, copies: copies, ctx: ctx, byGroup: map[string]*liveReader{}}
}

// join adds a follower of a stream. The caller runs leave when it is done.
func (r *liveReaders) join(redis *redislog.Log, mode liveMode) (s *liveStream, leave func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	group := r.client.WatchGroup(redis.Stream())
	reader := r.byGroup[group]
	if reader == nil {
		reader = &liveReader{budget: &r.budget, client: r.client, copies: r.copies, ctx: r.ctx, streams: map[evtlog.StreamName]*followedStream{}, interrupt: func() {}}
		r.byGroup[group] = reader
	}
	return reader.join(redis, mode)
}

// wait waits until all live readers have ended. Cancel r.ctx first.
func (r *liveReaders) wait() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, reader := range r.byGroup {
		reader.wait()
	}
}

// join adds a follower of a stream. The caller runs leave when it is done.
func (r *liveReader) join(redis *redislog.Log, mode liveMode) (s *liveStream, leave func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	name := redis.Stream()
	f := r.streams[name]
	if f == nil || f.mode != mode { // the stream may have been reopened with another durability
		f = &followedStream{liveStream: newLiveStream(r.budget), redis: redis, mode: mode, copies: r.copies}
		r.streams[name] = f
		r.interrupt()
	}
	if !r.running && r.ctx.Err() == nil {
		r.running = true
		r.done.Go(r.run)
	}
	f.followers++
	return f.liveStream, func() {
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
	var pause time.Duration
	for attempt := -1; ; {
		began := time.Now()
		err := r.serve()
		if err == nil {
			return
		}
		if errors.Is(err, errJoined) {
			continue
		}
		r.fail(err)
		attempt = nextAttempt(attempt, pause, time.Since(began))
		pause = reconnect.Delay(attempt, rand.Float64())
		_ = supervise.Wait(r.ctx, pause)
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
		watched := make([]redislog.Watched, len(streams))
		for i, s := range streams {
			watched[i] = redislog.Watched{Log: s.redis, After: s.lastEntry}
		}
		if joined.Err() != nil {
			continue
		}
		err = w.Wait(joined, watched, block)
		switch {
		case joined.Err() != nil:
			return errJoined // this has closed the connection
		case err != nil:
			return err
		}
		for i, s := range streams {
			if !watched[i].Appended {
				continue
			}
			if err := s.read(r.ctx, watched[i].After); err != nil {
				return err
			}
		}
	}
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

// check resets the buffer if records may have disappeared: after a restart of Redis, or if the
// stream now ends before the last buffered record because it was deleted. Followers then read from
// the log. Normally check contacts Redis only once per liveBlock.
func (s *followedStream) check(ctx context.Context) error {
	if !s.restarted() && s.err == nil && time.Since(s.checkedAt) < liveBlock {
		return nil
	}
	restarts := s.redis.Restarts()
	last, err := s.redis.Last(ctx)
	if err != nil {
		return err
	}
	first := s.checkedAt.IsZero()
	s.checkedAt = time.Now()
	if first || s.restarted() || last.Less(s.top) {
		s.restarts = restarts
		s.reset(last)
		s.lastEntry = last.Entry()
	}
	s.resume()
	return nil
}

func (s *followedStream) restarted() bool { return s.redis.Restarts() != s.restarts }

// read adds the records that were appended above top. appended is the Redis ID that the
// watcher has reported.
func (s *followedStream) read(ctx context.Context, appended string) error {
	s.lastEntry = appended
	if s.mode == readEnd {
		return s.skipToEnd(ctx)
	}
	for more := true; more; {
		token := s.copies.Token()
		page, published, err := s.redis.Page(ctx, s.top.Prev(), evtid.Max, livePage)
		if err != nil {
			return err
		}
		if s.restarted() {
			return nil // the next check resets the buffer
		}
		more = wire.PageFull(page, livePage)
		whole, err := s.isContiguous(ctx, page, published)
		if err != nil {
			return err
		}
		if !whole {
			return s.skipToEnd(ctx)
		}
		if len(page) > 0 && page[0].ID == s.top {
			page = page[1:]
		}
		for i := range page {
			page[i].Fields = wire.HideReserved(page[i].Fields)
		}
		if len(page) > 0 {
			s.add(page, token)
			s.lastEntry = s.top.Entry()
		}
	}
	return nil
}

// skipToEnd resets the buffer to the current end of the stream.
func (s *followedStream) skipToEnd(ctx context.Context) error {
	last, err := s.redis.Last(ctx)
	if err != nil {
		return err
	}
	s.reset(last)
	if end := last.Entry(); redislog.LessEntry(s.lastEntry, end) {
		s.lastEntry = end
	}
	return nil
}

// isContiguous reports whether page, which was read from s.top (inclusive), continues the buffer
// without a gap. published is the watermark in Redis.
func (s *followedStream) isContiguous(ctx context.Context, page []evtlog.Record, published evtid.ID) (bool, error) {
	if len(page) == 0 || page[0].ID != s.top {
		return published == s.top && !s.top.IsZero(), nil // top was the last record that was archived and trimmed
	}
	// Redis still holds the record at top, so no later record was trimmed. It may, however, have
	// lost later records that the archive contains.
	if !s.top.Less(published) {
		return true, nil
	}
	hole, err := s.redis.Hole(ctx)
	return !s.top.Less(hole), err
}
