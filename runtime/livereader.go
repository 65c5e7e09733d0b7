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
	streams map[evtlog.StreamName]*followed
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
type followed struct {
	*liveStream
	mode   liveMode
	redis  *redislog.Log
	copies *staleness.Source
	// lastEntry is the Redis entry ID after which the reader waits. It is greater than top if
	// another client has written an entry whose ID cannot be represented as a record ID.
	seen string
	// checkedAt is when the end of the stream was last looked up, and restarts is the Redis restart
	// count at that time.
	checked  time.Time
	restarts int64
	// rejected is when Redis last rejected a check.
	rejected time.Time
	// liveReader.mu guards followers and lastLeftAt.
	followers int
	left      time.Time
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
		reader = &liveReader{budget: &r.budget, client: r.client, copies: r.copies, ctx: r.ctx, streams: map[evtlog.StreamName]*followed{}, interrupt: func() {}}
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
		f = &followed{liveStream: newLiveStream(r.budget), redis: redis, mode: mode, copies: r.copies}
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
		f.left = time.Now()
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
		joined, streams := r.take()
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
			watched[i] = redislog.Watched{Log: s.redis, After: s.seen}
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
func (r *liveReader) readable(all []*followed) (streams []*followed, block time.Duration, err error) {
	block = liveBlock
	for _, s := range all {
		if s.err != nil && time.Since(s.rejected) < liveRetry {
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
			s.rejected = time.Now()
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
func (r *liveReader) take() (joined context.Context, streams []*followed) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.interrupt()
	for name, f := range r.streams {
		if f.followers == 0 && time.Since(f.left) > liveLinger {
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
func (s *followed) check(ctx context.Context) error {
	if !s.restarted() && s.err == nil && time.Since(s.checked) < liveBlock {
		return nil
	}
	restarts := s.redis.Restarts()
	last, err := s.redis.Last(ctx)
	if err != nil {
		return err
	}
	first := s.checked.IsZero()
	s.checked = time.Now()
	if first || s.restarted() || last.Less(s.top) {
		s.restarts = restarts
		s.begin(last)
		s.seen = last.Entry()
	}
	s.resume()
	return nil
}

func (s *followed) restarted() bool { return s.redis.Restarts() != s.restarts }

// read adds the records that were appended above top. appended is the Redis id that the
// watcher has reported.
func (s *followed) read(ctx context.Context, appended string) error {
	s.seen = appended
	if s.mode == readEnd {
		return s.skipToEnd(ctx)
	}
	for more := true; more; {
		stamp := s.copies.Token()
		page, published, err := s.redis.Page(ctx, s.top.Prev(), evtid.Max, livePage)
		if err != nil {
			return err
		}
		if s.restarted() {
			return nil // the next check resets the buffer
		}
		more = wire.PageFull(page, livePage)
		whole, err := s.continues(ctx, page, published)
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
			s.add(page, stamp)
			s.seen = s.top.Entry()
		}
	}
	return nil
}

// skipToEnd resets the buffer to the current end of the stream.
func (s *followed) skipToEnd(ctx context.Context) error {
	last, err := s.redis.Last(ctx)
	if err != nil {
		return err
	}
	s.begin(last)
	if end := last.Entry(); redislog.LessEntry(s.seen, end) {
		s.seen = end
	}
	return nil
}

// isContiguous reports whether page, which was read from s.top (inclusive), continues the buffer
// without a gap. published is the watermark in Redis.
func (s *followed) continues(ctx context.Context, page []evtlog.Record, published evtid.ID) (bool, error) {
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

const (
	// liveRecords and liveBytes limit the records of one stream that are kept for its followers.
	liveRecords = 4096
	liveBytes   = 4 << 20
	// keyShare divides both limits for the followers of one key.
	keyShare = 16
)

// liveStream buffers the newest records of a stream, or of one key, for all of its followers. A
// liveReader or an archiveTail fills it. A follower reads from the log instead if it is behind the
// buffer, or if its next record is stale and so may have been erased.
//
// Only the goroutine that fills a liveStream changes top and err, so this goroutine reads them
// without the lock.
type liveStream struct {
	budget *liveBudget
	charge liveCharge

	mu sync.Mutex
	// records contains every record with base < ID <= top.
	base, top evtid.ID
	records   []evtlog.Record
	bytes     int
	// tokens contains the freshness token of each record.
	stamps []staleness.Token
	// generation counts the calls of reset.
	begun int
	// In the buffer of a key, the range quietAfter < ID <= quietTo is known to contain no record of
	// that key. It survives a reset.
	quietAfter, quietTo evtid.ID
	// err is the reason why the buffer cannot currently be filled.
	err     error
	changed chan struct{}
	// share is the divisor that is applied to liveRecords and liveBytes.
	share int
	// keys contains a child buffer for each followed key, so that a record wakes only the followers
	// of its key. The parent's mu guards the map and each child's followers.
	keys      map[string]*liveStream
	followers int
}

// liveView is a snapshot of a liveStream from a follower's cursor onwards.
type liveView struct {
	// running is false until the live reader has found the stream in Redis. A stream that Redis lacks
	// may have records in the archive.
	running bool
	// top is the ID at which the buffer ends.
	top evtid.ID
	// generation changes when the buffer is reset, which means that records may have disappeared.
	begun int
	// covered reports whether records contains every record between the cursor and top. If not, the
	// follower must read from the log.
	covered bool
	// quietTo is an id up to which the live reader has found no record above the cursor.
	quietTo evtid.ID
	// records are shared by all followers and must not be modified.
	records []evtlog.Record
	// token is the freshness token of the oldest record.
	stamp staleness.Token
	err   error
	// changed is closed when the buffer receives records, is reset or fails.
	changed <-chan struct{}
}

func newLiveStream(budget *liveBudget) *liveStream {
	return &liveStream{budget: budget, changed: make(chan struct{}), share: 1, keys: map[string]*liveStream{}}
}

// joinKey adds a follower of one key. The caller runs leave when it is done.
func (s *liveStream) joinKey(key string) (child *liveStream, leave func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	child = s.keys[key]
	if child == nil {
		child = &liveStream{budget: s.budget, changed: make(chan struct{}), share: keyShare, base: s.base, err: s.err}
		for i := range s.records { // an HTTP client joins again after each page
			if s.records[i].Key() == key {
				child.store(s.records[i:i+1], s.stamps[i])
			}
		}
		child.top = s.top
		s.keys[key] = child
	}
	child.followers++
	return child, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		child.followers--
		if child.followers == 0 {
			child.evict()
			delete(s.keys, key)
		}
	}
}

func (s *liveStream) above(cursor evtid.ID) liveView {
	s.mu.Lock()
	defer s.mu.Unlock()
	v := liveView{running: !s.top.IsZero(), top: s.top, begun: s.begun, err: s.err, changed: s.changed}
	if !cursor.Less(s.quietAfter) {
		v.quietTo = s.quietTo
	}
	if !v.running || cursor.Less(s.base) || s.top.Less(cursor) {
		return v
	}
	i, found := slices.BinarySearchFunc(s.records, cursor, func(r evtlog.Record, id evtid.ID) int { return r.ID.Compare(id) })
	if found {
		i++
	}
	switch {
	case i == len(s.records):
		v.covered = true
	case s.stamps[i].Fresh():
		v.covered, v.records, v.stamp = true, slices.Clip(s.records[i:]), s.stamps[i]
	default:
		v.quietTo = s.records[i].ID.Prev()
	}
	return v
}

// reset empties the buffer, which continues with the first record after top.
func (s *liveStream) begin(top evtid.ID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, child := range s.keys {
		child.markQuiet(s.top)
		child.begin(top)
	}
	s.begun++
	s.base, s.top = top, top
	s.records, s.stamps, s.bytes = nil, nil, 0
	s.budget.update(s)
	s.notify()
}

// evict drops the buffered records. A follower that has not received them reads the log.
func (s *liveStream) evict() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if n := len(s.records); n > 0 {
		s.base = s.records[n-1].ID
	}
	s.records, s.stamps, s.bytes = nil, nil, 0
	s.budget.update(s)
}

// markQuiet records that the key has no record between s.top and to.
func (s *liveStream) markQuiet(to evtid.ID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.top.Less(to) {
		s.quietAfter, s.quietTo = s.top, to
	}
}

// fail sets the error that followers yield until resume is called.
func (s *liveStream) fail(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.err = err
	for _, child := range s.keys {
		child.fail(err)
	}
	s.notify()
}

func (s *liveStream) resume() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.err = nil
	for _, child := range s.keys {
		child.resume()
	}
}

// add appends records that follow the newest one without a gap.
func (s *liveStream) add(records []evtlog.Record, stamp staleness.Token) {
	s.store(records, stamp)
	s.budget.enforce()
}

// store is add without eviction, so the caller may hold the lock of the parent.
func (s *liveStream) store(records []evtlog.Record, stamp staleness.Token) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, r := range records {
		s.bytes += footprint(r)
		s.stamps = append(s.stamps, stamp)
	}
	for i := 0; i < len(records) && len(s.keys) > 0; i++ {
		if child := s.keys[records[i].Key()]; child != nil {
			child.store(records[i:i+1], stamp)
		}
	}
	s.records = append(s.records, records...)
	s.top = records[len(records)-1].ID
	if len(s.records) > liveRecords/s.share || s.bytes > liveBytes/s.share {
		s.forget()
	}
	s.budget.update(s)
	s.notify()
}

// dropOldest shrinks the buffer to half of its limits. It copies the remaining records, because
// followers may still be reading the old array.
func (s *liveStream) forget() {
	n := 0
	for len(s.records)-n > liveRecords/s.share/2 || s.bytes > liveBytes/s.share/2 {
		s.bytes -= footprint(s.records[n])
		s.base = s.records[n].ID
		n++
	}
	s.records = slices.Clone(s.records[n:])
	s.stamps = slices.Delete(s.stamps, 0, n)
}

func (s *liveStream) notify() {
	close(s.changed)
	s.changed = make(chan struct{})
}
