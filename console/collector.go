package console

import (
	"context"
	"iter"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/engine/staleness"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
)

const (
	// replyTimeout limits one request to Redis or to an archive.
	replyTimeout = 2 * time.Second
	// readTime limits one request of the page that reads the log.
	readTime = 20 * time.Second
	// measureEvery is the time between two measurements of the groups. They read
	// records, so they are made only while a page is open.
	measureEvery = time.Second
	// silentAfter is the time without a command after which the page shows a member as silent.
	silentAfter = 3 * time.Second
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
	stamp := s.copies.Token()
	found, err := s.log.Admin().Info(ctx)
	next := c.note(s, found, err)
	if err != nil {
		return err
	}
	c.verifyList(ctx, s, found, stamp)
	if next.Limit == 0 {
		return nil
	}
	rows := collectRows(s.log.Read(ctx, next)) // the records above a gap are still the newest
	c.mu.Lock()
	defer c.mu.Unlock()
	s.list.add(rows, time.Now())
	return nil
}

// verifyList removes the records that have left the log from a live list that is stale. stamp is older
// than info. Rows that are still in Redis need no read, so the list works while the archive is away.
func (c *collector) verifyList(ctx context.Context, s *stream, info runtime.StreamInfo, stamp staleness.Token) {
	c.mu.Lock()
	rows, due := s.list.rows, s.viewers > 0 && !s.list.stamp.Fresh()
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
	s.list.rows, s.list.stamp = kept, stamp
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
				s.list.rows = nil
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

// dropStale forgets the measurements for an earlier viewer. The caller holds the lock.
func (c *collector) dropStale() {
	for _, s := range c.streams {
		if time.Since(s.grouped) > 5*measureEvery {
			s.groups = nil
			c.nodes = nil
			c.server.Archive = outage{}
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

// whileWatched calls measure again and again while a page is open, and at once after a
// signal on now. measure returns how long to rest.
func (c *collector) whileWatched(now <-chan struct{}, measure func(began time.Time) (rest time.Duration)) {
	for {
		c.mu.Lock()
		watched := c.viewers > 0
		c.mu.Unlock()
		rest := time.Hour
		if watched {
			rest = measure(time.Now())
		}
		select {
		case <-time.After(rest):
		case <-now:
		case <-c.ended:
			return
		}
	}
}

// measure measures the groups and how far the archive reaches. If that takes long, it is
// done less often.
func (c *collector) measure(began time.Time) (rest time.Duration) {
	counts := c.source.counts(began)
	for _, s := range c.open() {
		if err := c.measureGroups(s, counts, began); err != nil {
			c.doubt(err)
			break
		}
	}
	c.measureArchive(began)
	return max(measureEvery, 3*time.Since(began))
}

// measureGroups measures the groups of a stream, and reads its dead letters if there are new ones.
func (c *collector) measureGroups(s *stream, counts map[groupKey]counts, now time.Time) error {
	ctx, cancel := context.WithTimeout(context.Background(), 5*replyTimeout)
	defer cancel()
	lags, err := s.log.Admin().Lags(ctx)
	if err != nil {
		return err
	}
	allLetters := c.measureLetters(ctx, s)
	found := []group{}
	for _, lag := range lags {
		key := groupKey{s.name, lag.Group}
		own, local := counts[key]
		others, err := otherMembers(ctx, s.log.Group(lag.Group))
		if err != nil && !local {
			continue // the group has just gone
		}
		before, ago := c.before(key, now)
		g := groupOf(lag, own, local, others, before, ago)
		g.DeadExact = allLetters
		if letters := c.deadLetters(key); len(letters) > 0 {
			g.Dead, g.NewestDeadLetter = len(letters), letters[0].ID
		}
		found = append(found, g)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	s.groups, s.grouped = found, now
	return nil
}

// measureLetters reads the dead letters if they may have changed, and reports whether all are known.
func (c *collector) measureLetters(ctx context.Context, s *stream) bool {
	info, err := s.log.Dead().Admin().Info(ctx)
	if err != nil {
		return false
	}
	c.mu.Lock()
	cached, viewed := s.letters, s.viewers > 0
	c.mu.Unlock()
	if !cached.outdated(info, viewed) {
		return cached.all
	}
	stamp := s.copies.Token()
	letters, all, err := openLetters(ctx, s.log)
	if err != nil {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	s.letters = letterCache{open: letters, all: all, info: &info, stamp: stamp.Renewed()}
	return all
}

// deadLetters returns the dead letters of a group.
func (c *collector) deadLetters(k groupKey) (letters []runtime.DeadLetter) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if s := c.streams[k.stream]; s != nil {
		for _, l := range s.letters.open {
			if l.Group == k.group {
				letters = append(letters, l)
			}
		}
	}
	return letters
}

// before returns the last state of a group and how old it is.
func (c *collector) before(k groupKey, now time.Time) (group, time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if s := c.streams[k.stream]; s != nil {
		for _, g := range s.groups {
			if g.Name == k.group {
				return g, now.Sub(s.grouped)
			}
		}
	}
	return group{}, 0
}

// doubt marks the lag of each group as unknown, so that no page shows an outdated one.
func (c *collector) doubt(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	why := "it could not be counted: " + err.Error()
	if c.server.Redis.Since != 0 {
		why = silentRedis
	}
	for _, s := range c.streams {
		s.doubt(why)
	}
}

// measureArchive asks the archive how far it reaches.
func (c *collector) measureArchive(now time.Time) {
	ctx, cancel := context.WithTimeout(context.Background(), replyTimeout)
	defer cancel()
	for _, s := range c.open() {
		if !s.archived {
			continue
		}
		edge, err := s.log.Admin().Watermark(ctx)
		c.mu.Lock()
		c.server.Archive.note(err, now)
		if err == nil {
			s.edge = edge
		}
		c.mu.Unlock()
		if err != nil {
			break
		}
	}
}

// measureNodes asks each node of the archive for its state. It does so apart from measure,
// which waits for a leader, so that a page shows an election soon after it.
func (c *collector) measureNodes(time.Time) (rest time.Duration) {
	ctx, cancel := context.WithTimeout(context.Background(), replyTimeout)
	defer cancel()
	nodes := askNodes(ctx, c.opts)
	c.mu.Lock()
	before := c.leader
	for _, n := range nodes {
		if n.State == "leader" {
			c.leader = n.ID
		}
	}
	c.nodes = nodes
	elected := before != "" && c.leader != before
	leader := c.leader
	c.mu.Unlock()
	if elected {
		c.mark(Mark{Text: "election: " + leader + " leads"})
	}
	return measureEvery
}

// node is one node of the archive as the page gets it.
type node struct {
	ID      string `json:"id"`
	Address string `json:"address"`
	// State is "leader", "follower", "candidate", "starting", or "silent" if the node
	// did not reply; Error then says why.
	State string `json:"state"`
	Error string `json:"error,omitempty"`
	// Behind counts the entries of raft's log that the leader has applied, and the node has not.
	Behind uint64 `json:"behind"`
	// Contact is how long ago it heard from the leader, in milliseconds.
	Contact int64  `json:"contact"`
	Disk    uint64 `json:"disk"`
	Term    uint64 `json:"term"`
	applied uint64
	streams []archive.Stream
}

// askNodes asks all nodes at once, and compares them with their leader.
func askNodes(ctx context.Context, opts Options) []node {
	nodes := make([]node, len(opts.Nodes))
	var wg sync.WaitGroup
	for i, address := range opts.Nodes {
		wg.Go(func() {
			status, err := opts.NodeStatus(ctx, address)
			nodes[i] = nodeOf(address, status, err)
		})
	}
	wg.Wait()
	var newest uint64
	for _, n := range nodes {
		if n.State == "leader" {
			newest = max(newest, n.applied)
		}
	}
	for i, n := range nodes {
		if n.State != "silent" && newest > n.applied {
			nodes[i].Behind = newest - n.applied
		}
	}
	return nodes
}

func nodeOf(address string, s archive.NodeStatus, err error) node {
	if err != nil {
		return node{ID: address, Address: address, State: "silent", Error: err.Error()}
	}
	return node{
		ID: s.Node, Address: address, State: strings.ToLower(s.State), Contact: s.LastContactMS,
		Disk: s.FileBytes, Term: s.Term, applied: s.Applied, streams: s.Streams,
	}
}

// leadingNode returns the leader of the last measurement.
func (c *collector) leadingNode() (leader node, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, n := range c.nodes {
		if n.State == "leader" {
			return n, true
		}
	}
	return node{}, false
}
