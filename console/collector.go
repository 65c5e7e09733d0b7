package console

import (
	"context"
	"iter"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/staleness"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
)

const (
	// replyTimeout limits one request to Redis or to an archive.
	replyTimeout = 2 * time.Second
	// readTime limits one request of the page that reads the log.
	readTime = 20 * time.Second
	// measured is the time between two measurements of the groups. They read
	// records, so they are made only while a page is open.
	measured = time.Second
	// silent is the time without a command after which the page shows a member as silent.
	silent = 3 * time.Second
	// silentIfDelayed is the same for the member of a delayed group, which sends a heartbeat every five seconds.
	silentIfDelayed = 10 * time.Second
	// silentRedis is the reason why a lag is unknown while Redis does not reply.
	silentRedis = "Redis does not reply"
)

// collector samples the streams regularly, and keeps the data that the pages show. All viewers
// share one sample.
type collector struct {
	source     source
	opts       Options
	checkNow   chan struct{}   // ends the pause between two checks
	measureNow chan struct{}   // ends the pause between two measurements
	nodesNow   chan struct{}   // ends the pause between two questions to the nodes
	ended      <-chan struct{} // closed once the runtime has stopped

	mu      sync.Mutex
	streams map[evtlog.StreamName]*stream
	viewers int
	server  server
	nodes   []node
	leader  string
}

// server says whether Redis and the archive reply.
type server struct {
	Redis   outage `json:"redis"`
	Archive outage `json:"archive"`
}

// outage is the last error of a server that does not reply, and the time of the first one. It
// is zero while the server replies.
type outage struct {
	Since int64  `json:"since,omitempty"`
	Error string `json:"error,omitempty"`
}

func (o *outage) note(err error, now time.Time) {
	switch {
	case err == nil:
		*o = outage{}
	case o.Since == 0:
		*o = outage{Since: now.UnixMilli(), Error: err.Error()}
	default:
		o.Error = err.Error()
	}
}

// collect starts the loops. They end by themselves when the runtime has stopped.
func collect(src source, opts Options) *collector {
	c := &collector{
		source: src, opts: opts, checkNow: make(chan struct{}, 1), measureNow: make(chan struct{}, 1),
		nodesNow: make(chan struct{}, 1), ended: src.Done(),
		streams: map[evtlog.StreamName]*stream{},
	}
	stop := src.Observe(c.observe)
	go func() {
		defer stop()
		c.check()
	}()
	go c.whileWatched(c.measureNow, c.measure)
	go c.whileWatched(c.nodesNow, c.measureNodes)
	go c.relay()
	return c
}

// open returns the streams that are open now. It adds the new ones, and forgets the closed ones.
func (c *collector) open() []*stream {
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.streams, func(name evtlog.StreamName, s *stream) bool { return c.source.Stream(name) != s.log })
	for _, log := range c.source.Streams() {
		if c.streams[log.Name()] == nil {
			c.streams[log.Name()] = &stream{log: log, name: log.Name(), archived: log.Admin().Archive() != nil}
		}
	}
	return slices.Collect(maps.Values(c.streams))
}

// find returns an open stream, or nil.
func (c *collector) find(name evtlog.StreamName) *stream {
	c.open()
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.streams[name]
}

// relay adds the program's own marks to the time axes.
func (c *collector) relay() {
	for {
		select {
		case m, ok := <-c.opts.Marks:
			if !ok {
				return
			}
			c.mark(m)
		case <-c.ended:
			return
		}
	}
}

func (c *collector) mark(m Mark) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for name, s := range c.streams {
		if m.Stream == "" || m.Stream == name {
			s.mark(m.at(time.Now()))
		}
	}
}

// observe records a notice. The component that emitted it is blocked until observe returns.
func (c *collector) observe(e notice.Notice) {
	if m, ok := markOf(e, c.names); ok {
		c.mark(m)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	switch e := e.(type) {
	case notice.Folded:
		if s := c.streams[e.Stream]; s != nil {
			s.edge = e.To
			s.changed = time.Now()
		}
	case notice.Lost:
		if s := c.streams[e.Stream]; s != nil {
			s.counter.doubted.Store(true)
		}
	case notice.Trimmed:
		if s := c.streams[e.Stream]; s != nil {
			s.removed += e.Removed
		}
	}
}

// names yields the names of the streams.
func (c *collector) names(yield func(evtlog.StreamName) bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.Keys(c.streams)(yield)
}

// check samples the streams until the runtime has stopped.
func (c *collector) check() {
	ticker := time.NewTicker(tick)
	defer ticker.Stop()
	for {
		for _, s := range c.due(time.Now()) {
			if c.checkAt(s) != nil {
				break // the others are on the same server
			}
		}
		select {
		case <-ticker.C:
		case <-c.checkNow:
		case <-c.ended:
			return
		}
	}
}

// rest is the time between two samples of a stream without viewers.
func (c *collector) rest() time.Duration {
	return max(2*time.Second, time.Duration(len(c.streams))*10*time.Millisecond)
}

// due returns the streams to sample now: those with viewers at each tick, the others once in
// each rest. While no page is open, it leaves out the idle ones.
func (c *collector) due(now time.Time) (due []*stream) {
	all := c.open()
	c.mu.Lock()
	defer c.mu.Unlock()
	rest := c.rest()
	for _, s := range all {
		switch {
		case s.viewers == 0 && now.Sub(s.checked) < rest:
		case c.viewers == 0 && s.idle(now):
			s.repeatSample(now)
		default:
			due = append(due, s)
		}
	}
	return due
}

// checkAt samples a stream. If it has viewers, it also reads the next records for the live
// list.
func (c *collector) checkAt(s *stream) error {
	ctx, cancel := context.WithTimeout(context.Background(), replyTimeout)
	defer cancel()
	stamp := s.copies.Stamp()
	found, err := s.log.Admin().Info(ctx)
	next := c.note(s, found, err)
	if err != nil {
		return err
	}
	c.verifyList(ctx, s, found, stamp)
	if next.Limit == 0 {
		return nil
	}
	records, _ := collectRecords(s.log.Read(ctx, next)) // the records above a gap are still the newest
	rows := make([]record, len(records))
	for i, r := range records { // without the lock, because it parses events
		rows[i] = recordOf(r)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	s.show(rows, time.Now())
	return nil
}

// verifyList removes the records that have left the log from a live list that is stale. stamp is older
// than info. Rows that are still in Redis need no read, so the list works while the archive is away.
func (c *collector) verifyList(ctx context.Context, s *stream, info runtime.StreamInfo, stamp staleness.Stamp) {
	c.mu.Lock()
	rows, due := s.newest, s.viewers > 0 && !s.newestStamp.Fresh()
	c.mu.Unlock()
	if !due {
		return
	}
	var kept []record
	for len(rows) > 0 && !rows[0].ID.Less(info.First) && !info.Newest.Less(rows[0].ID) {
		kept, rows = append(kept, rows[0]), rows[1:]
	}
	kept = append(kept, stillInLog(ctx, s.log, rows)...)
	c.mu.Lock()
	defer c.mu.Unlock()
	s.newest, s.newestStamp = kept, stamp
}

// stillInLog returns the rows whose records can still be read. It needs one read for rows that follow
// each other in the log, and one for each row that was sampled from a fast stream.
func stillInLog(ctx context.Context, log *runtime.Stream, rows []record) (kept []record) {
	for limit := len(rows); len(rows) > 0; limit = 1 {
		window := evtlog.Window{After: rows[len(rows)-1].ID.Prev(), To: rows[0].ID, Reverse: true, Limit: limit}
		found, _ := collectRecords(log.Read(ctx, window)) // an error ends the list
		for _, r := range found {
			for len(rows) > 0 && !rows[0].ID.Less(r.ID) {
				if rows[0].ID == r.ID {
					kept = append(kept, rows[0])
				}
				rows = rows[1:]
			}
		}
		if len(found) < limit {
			break
		}
	}
	return kept
}

// note stores a sample, and returns the range of records to read next.
func (c *collector) note(s *stream, found runtime.StreamInfo, err error) evtlog.Window {
	now := time.Now()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.server.Redis.note(err, now)
	if err != nil {
		for _, s := range c.streams {
			s.hold(now)
			s.doubt(silentRedis)
		}
		return evtlog.Window{}
	}
	s.note(now, found)
	return s.next(now)
}

// collectRecords reads a sequence to its end.
func collectRecords(seq iter.Seq2[evtlog.Record, error]) (records []evtlog.Record, err error) {
	for r, err := range seq {
		if err != nil {
			return records, err
		}
		records = append(records, r)
	}
	return records, nil
}

// watch adds a viewer of a stream, or with nil of the list of all streams, until leave is called.
func (c *collector) watch(s *stream) (leave func()) {
	count := func(by int) {
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.viewers == 0 {
			c.dropStale()
		}
		c.viewers += by
		if s != nil {
			s.viewers += by
			if s.viewers == 0 {
				s.newest = nil
			}
		}
	}
	if s != nil {
		s.copies.Invalidate()
	}
	count(1)
	notify(c.checkNow)
	notify(c.measureNow)
	notify(c.nodesNow)
	return func() { count(-1) }
}

// dropStale forgets what was measured for an earlier visitor. The caller holds the lock.
func (c *collector) dropStale() {
	for _, s := range c.streams {
		if time.Since(s.grouped) > 5*measured {
			s.groups, c.nodes, c.server.Archive = nil, nil, outage{}
		}
	}
}

// measureSoon makes the pages show a change at once.
func (c *collector) measureSoon() { notify(c.measureNow) }

func notify(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
