package console

import (
	"context"
	"iter"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/engine/staleness"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
)

const (
	// replyTimeout limits one request to Redis or to an archive.
	replyTimeout = 2 * time.Second
	// readTimeout limits one browser request that reads the log.
	readTimeout = 20 * time.Second
	// measureInterval is the minimum time between periodic measurements of the consumer groups.
	// Measuring reads records, so it happens only while a page is open.
	measureInterval = time.Second
	// silenceTimeout is how long a consumer may send no Redis command before it is shown as
	// "silent".
	silenceTimeout = 3 * time.Second
	// delayedSilenceTimeout replaces silenceTimeout in a group with a delivery delay, whose waiting
	// consumers only send a heartbeat every five seconds.
	delayedSilenceTimeout = 10 * time.Second
	// redisDownReason is displayed in place of a group's lag while Redis is unavailable.
	redisDownReason = "Redis is unavailable"
)

// collector polls the runtime in the background and caches the results for all viewers. A viewer is
// a browser page that is connected for live updates.
//
// The collector always samples the append counts, so that a newly opened page can show recent
// traffic. It measures consumer groups and archive nodes only while there is a viewer.
type collector struct {
	source     source
	opts       Options
	sampleNow  chan struct{}   // wakes sampleLoop
	measureNow chan struct{}   // wakes the loop that calls measure
	nodesNow   chan struct{}   // wakes the loop that calls measureNodes
	done       <-chan struct{} // closed once the runtime has stopped

	mu       sync.Mutex
	streams  map[evtlog.StreamName]*stream
	viewers  int
	backends backendStatus
	nodes    []node
	leader   string
}

// backendStatus reports whether Redis and the archive are available.
type backendStatus struct {
	Redis   outage `json:"redis"`
	Archive outage `json:"archive"`
}

// outage holds the start time (Unix milliseconds) and the latest error of an outage. The zero value
// means that the server is available.
type outage struct {
	Since int64  `json:"since,omitempty"`
	Error string `json:"error,omitempty"`
}

func (o *outage) update(err error, now time.Time) {
	switch {
	case err == nil:
		*o = outage{}
	case o.Since == 0:
		*o = outage{Since: now.UnixMilli(), Error: err.Error()}
	default:
		o.Error = err.Error()
	}
}

// startCollector starts a collector, which runs until the runtime stops.
func startCollector(src source, opts Options) *collector {
	c := &collector{
		source: src, opts: opts, sampleNow: make(chan struct{}, 1), measureNow: make(chan struct{}, 1),
		nodesNow: make(chan struct{}, 1), done: src.Done(),
		streams: map[evtlog.StreamName]*stream{},
	}
	stop := src.Observe(c.observe)
	go func() {
		defer stop()
		c.sampleLoop()
	}()
	go c.loopWhileViewed(c.measureNow, c.measure)
	go c.loopWhileViewed(c.nodesNow, c.measureNodes)
	go c.forwardMarks()
	return c
}

// syncStreams updates c.streams to match the runtime's open streams, and returns them.
func (c *collector) syncStreams() []*stream {
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.streams, func(name evtlog.StreamName, s *stream) bool { return c.source.Stream(name) != s.log })
	for _, log := range c.source.Streams() {
		if c.streams[log.Name()] == nil {
			c.streams[log.Name()] = &stream{log: log, name: log.Name(), hasArchive: log.Admin().Archive() != nil}
		}
	}
	return slices.Collect(maps.Values(c.streams))
}

// find returns an open stream, or nil.
func (c *collector) find(name evtlog.StreamName) *stream {
	c.syncStreams()
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.streams[name]
}

// forwardMarks adds the marks from Options.Marks to the timelines.
func (c *collector) forwardMarks() {
	for {
		select {
		case m, ok := <-c.opts.Marks:
			if !ok {
				return
			}
			c.addMark(m)
		case <-c.done:
			return
		}
	}
}

func (c *collector) addMark(m Mark) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for name, s := range c.streams {
		if m.Stream == "" || m.Stream == name {
			s.addMark(m.at(time.Now()))
		}
	}
}

// observe records a notice. The component that emitted it is blocked until observe returns.
func (c *collector) observe(e notice.Notice) {
	if m, ok := markOf(e, c.names); ok {
		c.addMark(m)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	switch e := e.(type) {
	case notice.Archived:
		if s := c.streams[e.Stream]; s != nil {
			s.watermark = e.To
			s.changedAt = time.Now()
		}
	case notice.Lost:
		if s := c.streams[e.Stream]; s != nil {
			s.counter.lossSuspected.Store(true)
		}
	case notice.Trimmed:
		if s := c.streams[e.Stream]; s != nil {
			s.trimmedRecords += e.Removed
		}
	}
}

// names yields the names of the streams.
func (c *collector) names(yield func(evtlog.StreamName) bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.Keys(c.streams)(yield)
}

// sampleLoop samples the streams until the runtime has stopped.
func (c *collector) sampleLoop() {
	ticker := time.NewTicker(tick)
	defer ticker.Stop()
	for {
		for _, s := range c.dueStreams(time.Now()) {
			if c.sampleStream(s) != nil {
				break // the others are on the same server
			}
		}
		select {
		case <-ticker.C:
		case <-c.sampleNow:
		case <-c.done:
			return
		}
	}
}

// backgroundInterval returns the sampling interval for streams without viewers. It grows with the
// number of streams to bound the load on Redis. The caller must hold c.mu.
func (c *collector) backgroundInterval() time.Duration {
	return max(2*time.Second, time.Duration(len(c.streams))*10*time.Millisecond)
}

// dueStreams returns the streams to sample now. A stream with viewers is sampled on every tick, and
// any other stream once per backgroundInterval. Idle streams are skipped while no page is open.
func (c *collector) dueStreams(now time.Time) (due []*stream) {
	all := c.syncStreams()
	c.mu.Lock()
	defer c.mu.Unlock()
	interval := c.backgroundInterval()
	for _, s := range all {
		switch {
		case s.viewers == 0 && now.Sub(s.sampledAt) < interval:
		case c.viewers == 0 && s.idle(now):
			s.repeatSample(now)
		default:
			due = append(due, s)
		}
	}
	return due
}

// sampleStream reads the state of a stream from Redis, and updates its live list if it has viewers.
func (c *collector) sampleStream(s *stream) error {
	ctx, cancel := context.WithTimeout(context.Background(), replyTimeout)
	defer cancel()
	token := s.freshness.Token()
	found, err := s.log.Admin().Info(ctx)
	next := c.recordSample(s, found, err)
	if err != nil {
		return err
	}
	c.verifyList(ctx, s, found, token)
	if next.Limit == 0 {
		return nil
	}
	rows := collectRows(s.log.Read(ctx, next)) // the records above a gap are still the newest
	c.mu.Lock()
	defer c.mu.Unlock()
	s.list.add(rows, time.Now())
	return nil
}

// verifyList removes erased and expired records from a live list whose freshness token has run out.
// token must have been obtained before info was read. Rows within the range stored in Redis are
// kept without a read, so that the list keeps working while the archive is unavailable.
func (c *collector) verifyList(ctx context.Context, s *stream, info runtime.StreamInfo, token staleness.Token) {
	c.mu.Lock()
	rows, due := s.list.rows, s.viewers > 0 && !s.list.token.Fresh()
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
	s.list.rows, s.list.token = kept, token
}

// stillInLog returns the rows whose records can still be read. It needs one read for rows that follow
// each other in the log, and one for each row that was sampled from a fast stream.
func stillInLog(ctx context.Context, log *runtime.Stream, rows []record) (kept []record) {
	for limit := len(rows); len(rows) > 0; limit = 1 {
		window := evtlog.Window{After: rows[len(rows)-1].ID.Prev(), To: rows[0].ID, Reverse: true, Limit: limit}
		found := collectRows(log.Read(ctx, window))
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

// recordSample stores the result of sampling s, and returns the window to read for its live list. A
// Limit of 0 means that nothing should be read.
func (c *collector) recordSample(s *stream, found runtime.StreamInfo, err error) evtlog.Window {
	now := time.Now()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.backends.Redis.update(err, now)
	if err != nil {
		for _, s := range c.streams {
			s.recordFailedSample(now)
			s.markLagsUnknown(redisDownReason)
		}
		return evtlog.Window{}
	}
	s.recordSample(now, found)
	return s.nextListWindow(now)
}

// collectRows reads a sequence up to its first error. It keeps only the summaries, because records can be large.
func collectRows(seq iter.Seq2[evtlog.Record, error]) (rows []record) {
	for r, err := range seq {
		if err != nil {
			break
		}
		rows = append(rows, recordOf(r))
	}
	return rows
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

// addViewer registers a viewer of s until leave is called. A nil s stands for the stream overview.
func (c *collector) addViewer(s *stream) (leave func()) {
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
				s.list.rows = nil
			}
		}
	}
	if s != nil {
		s.freshness.Invalidate()
	}
	count(1)
	notify(c.sampleNow)
	notify(c.measureNow)
	notify(c.nodesNow)
	return func() { count(-1) }
}

// dropStale discards old measurements, so that the first viewer after a break does not see outdated
// values. The caller must hold c.mu.
func (c *collector) dropStale() {
	for _, s := range c.streams {
		if time.Since(s.groupsMeasuredAt) > 5*measureInterval {
			s.groups = nil
			c.nodes = nil
			c.backends.Archive = outage{}
		}
	}
}

// measureSoon triggers a measurement, so that pages show the effect of an action immediately.
func (c *collector) measureSoon() { notify(c.measureNow) }

func notify(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// loopWhileViewed calls measure repeatedly while there are viewers. Between calls it sleeps for the
// duration that measure returned, or until wake is signalled.
func (c *collector) loopWhileViewed(wake <-chan struct{}, measure func(began time.Time) (delay time.Duration)) {
	for {
		c.mu.Lock()
		watched := c.viewers > 0
		c.mu.Unlock()
		delay := time.Hour
		if watched {
			delay = measure(time.Now())
		}
		select {
		case <-time.After(delay):
		case <-wake:
		case <-c.done:
			return
		}
	}
}

// measure updates the consumer groups and archive watermarks. It returns the delay until the next
// measurement, which grows if measuring is slow.
func (c *collector) measure(began time.Time) (delay time.Duration) {
	counts := c.source.localStats(began)
	for _, s := range c.syncStreams() {
		if err := c.measureGroups(s, counts, began); err != nil {
			c.markLagsUnknown(err)
			break
		}
	}
	c.measureArchive(began)
	return max(measureInterval, 3*time.Since(began))
}

// measureGroups measures the groups of a stream, and reads its dead letters if there are new ones.
func (c *collector) measureGroups(s *stream, counts map[groupKey]localGroupStats, now time.Time) error {
	ctx, cancel := context.WithTimeout(context.Background(), 5*replyTimeout)
	defer cancel()
	lags, err := s.log.Admin().Lags(ctx)
	if err != nil {
		return err
	}
	allLetters := c.refreshDeadLetters(ctx, s)
	found := []group{}
	for _, lag := range lags {
		key := groupKey{s.name, lag.Group}
		own, local := counts[key]
		others, err := consumersInRedis(ctx, s.log.Group(lag.Group))
		if err != nil && !local {
			continue // the group has probably just been deleted
		}
		before, ago := c.previousGroupState(key, now)
		g := groupOf(lag, own, local, others, before, ago)
		g.DeadExact = allLetters
		if letters := c.deadLetters(key); len(letters) > 0 {
			g.Dead, g.NewestDeadLetter = len(letters), letters[0].ID
		}
		found = append(found, g)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	s.groups, s.groupsMeasuredAt = found, now
	return nil
}

// refreshDeadLetters updates the dead-letter cache if necessary, and reports whether the cache is
// complete.
func (c *collector) refreshDeadLetters(ctx context.Context, s *stream) bool {
	info, err := s.log.Dead().Admin().Info(ctx)
	if err != nil {
		return false
	}
	c.mu.Lock()
	cached, viewed := s.deadLetters, s.viewers > 0
	c.mu.Unlock()
	if !cached.outdated(info, viewed) {
		return cached.complete
	}
	token := s.freshness.Token()
	letters, all, err := readOpenDeadLetters(ctx, s.log)
	if err != nil {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	s.deadLetters = deadLetterCache{open: letters, complete: all, info: &info, token: token.Renewed()}
	return all
}

// deadLetters returns the dead letters of a group.
func (c *collector) deadLetters(k groupKey) (letters []runtime.DeadLetter) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if s := c.streams[k.stream]; s != nil {
		for _, l := range s.deadLetters.open {
			if l.Group == k.group {
				letters = append(letters, l)
			}
		}
	}
	return letters
}

// previousGroupState returns the last measurement of a group and the age of that measurement.
func (c *collector) previousGroupState(k groupKey, now time.Time) (group, time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if s := c.streams[k.stream]; s != nil {
		for _, g := range s.groups {
			if g.Name == k.group {
				return g, now.Sub(s.groupsMeasuredAt)
			}
		}
	}
	return group{}, 0
}

// markLagsUnknown marks the lag of each group as unknown, so that no page shows an outdated one.
func (c *collector) markLagsUnknown(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	why := "cannot measure the lag: " + err.Error()
	if c.backends.Redis.Since != 0 {
		why = redisDownReason
	}
	for _, s := range c.streams {
		s.markLagsUnknown(why)
	}
}

// measureArchive reads the watermark (the newest archived ID) of each stream.
func (c *collector) measureArchive(now time.Time) {
	ctx, cancel := context.WithTimeout(context.Background(), replyTimeout)
	defer cancel()
	for _, s := range c.syncStreams() {
		if !s.hasArchive {
			continue
		}
		edge, err := s.log.Admin().Watermark(ctx)
		c.mu.Lock()
		c.backends.Archive.update(err, now)
		if err == nil {
			s.watermark = edge
		}
		c.mu.Unlock()
		if err != nil {
			break
		}
	}
}
