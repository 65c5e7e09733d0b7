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
	// liveLinger is how long a stream without followers is still read, because an HTTP client
	// that polls will soon follow it again.
	liveLinger = 30 * time.Second
	// livePage is how many records are read at once.
	livePage = 200
)

// liveReader reads the new records of the followed streams, once for all followers of the
// process. It waits for all streams on one connection, and adds new records to the
// liveStreams. It runs while there are followers.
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
	// interrupt ends the wait for the streams known so far.
	interrupt context.CancelFunc
}

// liveMode says what the live reader fetches after an append.
type liveMode uint8

const (
	readRecords liveMode = iota
	// readEnd only moves the top of the liveStream, which stays empty.
	readEnd
)

// followed is a stream that has followers, or had some within liveLinger.
type followed struct {
	*liveStream
	mode   liveMode
	redis  *redislog.Log
	copies *staleness.Source
	// seen is the Redis id after which the live reader waits. It is above top if the
	// newest record is one that no EVT id can name.
	seen string
	// checked is when the end of the stream was last looked up, and restarts the count of Restarts then.
	checked  time.Time
	restarts int64
	// rejected is when Redis last rejected a check.
	rejected time.Time
	// followers and left, when the last one left, are guarded by liveReader.mu.
	followers int
	left      time.Time
}

// liveReaders are the live readers of a process: one, or one for each queue in a Redis
// Cluster, where the queues live on different servers.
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

// wait waits until all live readers have ended. End ctx before.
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

// wait waits until the live reader has ended. End ctx before.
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

// take returns the streams to read, and a context that ends when one is added. If
// there are none, or the runtime ends, the live reader is no longer running.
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

// check looks up the end of the stream every liveBlock, and after each restart of Redis, which may
// then lack records. If the end is below what was read, the stream was deleted. In both cases the
// live reader begins at the end, and followers read the log.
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
			return nil // check begins at the end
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

// skipToEnd begins again at the end of the stream.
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

// continues reports whether a page that was read from top on lacks no record above top.
func (s *followed) continues(ctx context.Context, page []evtlog.Record, published evtid.ID) (bool, error) {
	if len(page) == 0 || page[0].ID != s.top {
		return published == s.top && !s.top.IsZero(), nil // top was the last record that was archived and trimmed
	}
	// While the record at top is there, nothing above it was trimmed or deleted. But it may be lost.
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

// liveStream holds the newest records of one stream for all its followers. The live
// reader or an archiveTail fills it; a follower that is behind it, or whose next record is stale, reads the log.
//
// Only the goroutine that fills a liveStream changes top and err, so this goroutine reads them
// without the lock.
type liveStream struct {
	budget *liveBudget
	charge liveCharge

	mu sync.Mutex
	// records is everything that Redis had above base. top is the newest id that was read, or the
	// end of the stream when the live reader began.
	base, top evtid.ID
	records   []evtlog.Record
	bytes     int
	// stamps has the stamp of each record.
	stamps []staleness.Token
	// begun counts the calls of begin.
	begun int
	// quietAfter and quietTo enclose ids without a record of the key, which the live reader had
	// passed before it began again.
	quietAfter, quietTo evtid.ID
	// err is the reason why the live reader cannot read now.
	err     error
	changed chan struct{}
	// share divides the limits.
	share int
	// keys has a child for each followed key, so that a record wakes only the followers of its key.
	// The parent's mu guards the map and the followers of each child.
	keys      map[string]*liveStream
	followers int
}

// liveView has the records of a liveStream above the cursor of a follower.
type liveView struct {
	// running is false until the live reader has found the stream in Redis. A stream that Redis lacks
	// may have records in the archive.
	running bool
	// top is that of the liveStream.
	top evtid.ID
	// begun is that of the liveStream. If it has changed, records may have disappeared.
	begun int
	// covered reports whether records is everything above the cursor, up to a moment
	// ago. If not, the follower must read the log.
	covered bool
	// quietTo is an id up to which the live reader has found no record above the cursor.
	quietTo evtid.ID
	// records are shared by all followers and must not be modified.
	records []evtlog.Record
	// stamp is that of the oldest of them.
	stamp staleness.Token
	err   error
	// changed is closed when there is something new.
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

// begin drops all records. The next one to be added is the first above top.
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

// markQuiet notes that the key has no record between top and an id that its parent has reached.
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

// forget drops the older half. It copies the rest, because followers may still read
// the old array.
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
