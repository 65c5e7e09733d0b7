package metrics

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
)

// maxStreams limits the number of distinct stream labels, so that a program with ten thousand
// streams does not flood Prometheus. Further streams are aggregated under the label "other".
const maxStreams = 200

// New returns a Prometheus collector for the streams, consumers and health of rt. Register it with
// your program's registry:
//
//	registry.MustRegister(metrics.New(rt))
//
// Call New before you open streams, because the collector misses the losses that are reported earlier.
//
// Most metrics come from in-memory counters. The others are read from storage in the background,
// and a scrape waits at most 250 ms for them. If a read is slow or fails, the scrape reports the
// previous value, so use evtlog_tier_up and evtlog_scrape_errors to detect an outage.
//
// The first 200 open streams in name order have their own series. Further streams are aggregated
// under the stream label "other".
func New(rt *runtime.Runtime) prometheus.Collector {
	c := &runtimeCollector{
		rt: rt, notices: newNoticeCounts(),
		redis: newStreamCache(readRedisState), groups: newStreamCache(readGroups), deadLetters: newStreamCache(readDeadLetterCount), buckets: newStreamCache(readBucket),
	}
	rt.Observe(c.notices.count)
	return c
}

type runtimeCollector struct {
	rt      *runtime.Runtime
	notices *noticeCounts
	// Each cache is refreshed independently, so that an unresponsive archive or bucket delays only
	// the metrics that depend on it.
	pings       tierPings
	redis       *streamCache[redisState]
	groups      *streamCache[[]groupProgress]
	deadLetters *streamCache[deadLetterCount]
	buckets     *streamCache[archive.BucketUsage]
}

// Describe implements prometheus.Collector.
func (c *runtimeCollector) Describe(ch chan<- *prometheus.Desc) { runtimeMetrics.describe(ch) }

// Collect implements prometheus.Collector. Counters are reported even while they are 0, because an
// alert on their increase would otherwise miss the first event.
func (c *runtimeCollector) Collect(ch chan<- prometheus.Metric) {
	reads := c.pings.refresh(c.rt)
	reads = append(reads, c.redis.refresh(c.rt), c.groups.refresh(c.rt), c.deadLetters.refresh(c.rt), c.buckets.refresh(c.rt))
	awaitBriefly(reads...)
	s := newSamples(c.rt.Streams())
	c.pings.collect(s, c.rt)
	c.collectHealth(s)
	c.collectRecovery(s)
	c.collectAppends(s)
	c.collectEntities(s)
	c.collectConsumers(s)
	c.collectCached(s)
	c.notices.collect(s)
	s.send(ch)
}

func (c *runtimeCollector) collectHealth(s *samples) {
	for state := notice.Starting; state <= notice.Stopped; state++ {
		s.add(components, 0, state.String())
	}
	for _, node := range c.rt.Health().Components {
		s.add(components, 1, node.State.String())
		s.add(restarts, 0, componentRole(node.Path))
		name, ok := strings.CutSuffix(node.Path, "/history")
		name, ofStream := strings.CutPrefix(name, "stream/")
		if stream := evtlog.StreamName(name); ok && ofStream && c.rt.Stream(stream) != nil {
			s.add(historyFailing, 0, s.streamLabel(stream))
			if node.State == notice.Degraded {
				s.add(historyFailing, 1, s.streamLabel(stream))
			}
		}
	}
	s.add(warnings, float64(len(c.rt.ServerWarnings())))
}

// These are the results of a recovery.
const resultMatched, resultRestored = "matched", "restored"

func (c *runtimeCollector) collectRecovery(s *samples) {
	waiting := map[*runtime.Stream]bool{}
	for _, component := range c.rt.Health().Components {
		if component.State == notice.Recovering {
			waiting[c.streamOf(component.Path)] = true
		}
	}
	for _, log := range c.rt.Streams() {
		stream := s.streamLabel(log.Name())
		s.add(recovering, boolToFloat(waiting[log]), stream)
		if log.Admin().Archive() != nil {
			s.add(recoveries, 0, stream, resultMatched)
			s.add(recoveries, 0, stream, resultRestored)
		}
	}
}

// streamOf returns the open stream to which a component belongs, or nil.
func (c *runtimeCollector) streamOf(component string) *runtime.Stream {
	path := strings.TrimPrefix(component, "stream/")
	for i := strings.LastIndexByte(path, '/'); i > 0; i = strings.LastIndexByte(path[:i], '/') {
		if stream := c.rt.Stream(evtlog.StreamName(path[:i])); stream != nil {
			return stream
		}
	}
	return nil
}

func (c *runtimeCollector) collectAppends(s *samples) {
	for _, log := range c.rt.Streams() {
		stats, stream := log.Admin().Stats(), s.streamLabel(log.Name())
		s.add(published, float64(stats.Appended), stream)
		s.add(publishErrors, float64(stats.Rejected), stream, "rejected")
		s.add(publishErrors, float64(stats.Uncertain), stream, "uncertain")
		s.add(publishErrors, float64(stats.Unsent), stream, "unsent")
		s.add(overtaken, float64(stats.Overtaken), stream)
		s.add(queuedBytes, float64(stats.QueuedBytes), stream)
		s.add(lost, 0, stream, "")
		s.addMax(lastLoss, 0, stream)
		s.addSummary(appendDuration, stats.Flushes, stats.FlushTime, stream)
	}
}

func (c *runtimeCollector) collectConsumers(s *samples) {
	for _, consumer := range c.rt.Consumers() {
		stats, group := consumer.Stats(), consumer.Group().Name()
		stream := s.streamLabel(consumer.Group().Stream().Name())
		s.add(acked, float64(stats.Acked), stream, group)
		s.add(redelivered, float64(stats.Retried), stream, group, "retry")
		s.add(redelivered, float64(stats.Drained), stream, group, "restart")
		s.add(redelivered, float64(stats.Reclaimed), stream, group, "takeover")
		s.add(deadLettered, float64(stats.Dead), stream, group)
		s.add(lost, 0, stream, group)
		s.addSummary(processDuration, uint64(stats.Delivered), stats.HandlerTime, stream, group)
	}
	for _, consumer := range c.rt.Consumers() { // last, so that dead-letter streams do not use up maxStreams first
		s.add(lost, 0, s.streamLabel(consumer.Group().Stream().Name().Dead()), "")
	}
}

func (c *runtimeCollector) collectEntities(s *samples) {
	for _, log := range c.rt.Streams() {
		stats, ok := log.Admin().Entities()
		if !ok {
			continue
		}
		stream := s.streamLabel(log.Name())
		s.add(entitiesActive, float64(stats.Active), stream)
		s.add(entitiesBlocked, float64(stats.Blocked), stream)
		s.add(entitiesBroken, float64(stats.Broken), stream)
		s.add(failedRebuilds, float64(stats.FailedRebuilds), stream)
		s.add(deadlinesPending, float64(stats.Deadlines), stream)
		s.add(deadlinesOverdue, float64(stats.Overdue), stream)
		s.add(keysEvaluating, boolToFloat(stats.Evaluating), stream)
		s.add(keysEvaluated, float64(stats.Evaluated), stream)
		s.add(entitiesRemoved, float64(stats.Removed), stream)
		s.add(removalsDelayed, float64(stats.RemovalsDelayed), stream)
		s.add(entityCallsWaiting, float64(stats.Waiting), stream)
		s.add(entityCalls, float64(stats.Accepted), stream, "accepted")
		s.add(entityCalls, float64(stats.Overloaded), stream, "overloaded")
	}
}

// collectCached adds the cached metrics from Redis, the archives and the buckets.
func (c *runtimeCollector) collectCached(s *samples) {
	for _, log := range c.rt.Streams() {
		stream := s.streamLabel(log.Name())
		if live, ok := c.redis.last(log); ok {
			s.add(streamLength, float64(live.length), stream)
			if log.Admin().Archive() != nil {
				s.addMax(watermarkAge, live.watermarkAge.Seconds(), stream)
			}
		}
		groups, _ := c.groups.last(log)
		for _, g := range groups {
			g.collect(s, stream)
		}
		if count, ok := c.deadLetters.last(log); ok {
			s.add(openDeadLetters, float64(count.open), stream)
		}
		if usage, _ := c.buckets.last(log); usage.Objects > 0 {
			s.add(bucketBytes, float64(usage.Bytes), stream)
			s.addMax(bucketUploaded, float64(usage.Last.Time().Unix()), stream)
		}
	}
	s.add(scrapeErrors, float64(c.redis.failures()+c.groups.failures()+c.deadLetters.failures()+c.buckets.failures()))
}

// redisState is the state of a stream in Redis.
type redisState struct {
	length       int64
	watermarkAge time.Duration
}

// readRedisState reads a stream's length and the age of its watermark, the newest archived ID. It
// uses the copy of the watermark in Redis, so that the age keeps growing while the archive is
// unavailable.
func readRedisState(ctx context.Context, stream *runtime.Stream, _ redisState) (redisState, error) {
	info, err := stream.Admin().Info(ctx)
	live := redisState{length: info.Length}
	if info.Archived.Less(info.Newest) {
		live.watermarkAge = max(0, time.Since(cmp.Or(info.Archived, info.First, info.Newest).Time()))
	}
	return live, err
}

// readBucket returns the bucket usage of a stream, which is usually cached.
func readBucket(ctx context.Context, stream *runtime.Stream, _ archive.BucketUsage) (archive.BucketUsage, error) {
	return stream.Admin().Bucket(ctx)
}

// noticeCounts derives counters from runtime notices, for events that no component counts itself.
type noticeCounts struct {
	mu      sync.Mutex
	streams map[evtlog.StreamName]*streamCounts
	// restarts is keyed by componentRole.
	restarts map[string]int
}

type streamCounts struct {
	archivedBatches, archivedRecords, trimmedRecords int64
	lastLoss                                         int64          // Unix time
	lostRanges                                       map[string]int // by group, "" for all readers
	recoveries                                       map[string]int // by result
}

func newNoticeCounts() *noticeCounts {
	return &noticeCounts{streams: map[evtlog.StreamName]*streamCounts{}, restarts: map[string]int{}}
}

func (c *noticeCounts) stream(name evtlog.StreamName) *streamCounts {
	if c.streams[name] == nil {
		c.streams[name] = &streamCounts{lostRanges: map[string]int{}, recoveries: map[string]int{}}
	}
	return c.streams[name]
}

func (c *noticeCounts) count(e notice.Notice) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch e := e.(type) {
	case notice.Archived:
		s := c.stream(e.Stream)
		s.archivedBatches++
		s.archivedRecords += int64(e.Records)
	case notice.Trimmed:
		c.stream(e.Stream).trimmedRecords += e.Removed
	case notice.Lost:
		c.stream(e.Stream).lostRanges[e.Group]++
		c.stream(e.Stream).lastLoss = time.Now().Unix()
	case notice.Recovered:
		result := resultMatched
		if e.Diverged {
			result = resultRestored
		}
		c.stream(e.Stream).recoveries[result]++
	case notice.Restarted:
		c.restarts[componentRole(e.Component)]++
	}
}

func (c *noticeCounts) collect(s *samples) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for name, n := range c.streams {
		streamLabel := s.streamLabel(name)
		s.add(archiveAppends, float64(n.archivedBatches), streamLabel)
		s.add(archivedRecords, float64(n.archivedRecords), streamLabel)
		s.add(trimmed, float64(n.trimmedRecords), streamLabel)
		for result, count := range n.recoveries {
			s.add(recoveries, float64(count), streamLabel, result)
		}
		s.addMax(lastLoss, float64(n.lastLoss), streamLabel)
		for group, ranges := range n.lostRanges {
			s.add(lost, float64(ranges), streamLabel, group)
		}
	}
	for role, n := range c.restarts {
		s.add(restarts, float64(n), role)
	}
}

// groupProgress is the lag of a group, and how long its oldest unfinished record has been the same.
type groupProgress struct {
	runtime.Lag
	// oldestSince is when Lag.Oldest was first observed, and readAt is the time of the latest read.
	oldestSince, readAt time.Time
}

func readGroups(ctx context.Context, stream *runtime.Stream, last []groupProgress) ([]groupProgress, error) {
	lags, err := stream.Admin().Lags(ctx)
	return nextProgress(last, lags, time.Now()), err
}

// nextProgress combines fresh lags with the previous read. A group counts as stuck only while it is
// not paused and its oldest unfinished record stays the same, so working through a backlog does not
// count.
func nextProgress(last []groupProgress, lags []runtime.Lag, now time.Time) (groups []groupProgress) {
	for _, lag := range lags {
		g := groupProgress{Lag: lag, oldestSince: now, readAt: now}
		i := slices.IndexFunc(last, func(l groupProgress) bool { return l.Group == lag.Group && l.Oldest == lag.Oldest && !l.Paused })
		if i >= 0 && !lag.Paused && !lag.Oldest.IsZero() {
			g.oldestSince = last[i].oldestSince
		}
		groups = append(groups, g)
	}
	return groups
}

func (g groupProgress) stuckFor() time.Duration { return g.readAt.Sub(g.oldestSince) }

func (g groupProgress) collect(s *samples, streamLabel string) {
	s.add(groupPending, float64(g.Pending), streamLabel, g.Group)
	s.add(groupLag, float64(g.Records), streamLabel, g.Group)
	s.addMax(groupAge, g.Behind.Seconds(), streamLabel, g.Group)
	s.addMax(groupStuck, g.stuckFor().Seconds(), streamLabel, g.Group)
	s.addMax(groupPaused, boolToFloat(g.Paused), streamLabel, g.Group)
	if g.Delay > 0 {
		s.add(groupNotDue, float64(g.NotDue), streamLabel, g.Group)
	}
}

const (
	// maxDeadLetters is the number of a stream's newest dead letters that a scrape reads.
	maxDeadLetters = 10_000
	// recountInterval is the maximum age of a dead-letter count. A periodic recount is needed
	// because expiry removes archived dead letters without changing anything in Redis.
	recountInterval = 10 * time.Minute
)

// deadLetterCount is a cached count of the open dead letters, which are those that were neither
// retried nor dropped. state describes the dead-letter stream at the time of the count.
type deadLetterCount struct {
	state     runtime.StreamInfo
	countedAt time.Time
	open      int
}

// readDeadLetterCount returns last, unless the dead-letter stream has changed or last is too old.
func readDeadLetterCount(ctx context.Context, stream *runtime.Stream, last deadLetterCount) (deadLetterCount, error) {
	state, err := stream.Dead().Admin().Info(ctx)
	if err != nil {
		return last, err
	}
	if state == last.state && time.Since(last.countedAt) <= recountInterval {
		return last, nil
	}
	count := deadLetterCount{state: state, countedAt: time.Now()}
	count.open, err = countOpenDeadLetters(ctx, stream)
	return count, err
}

func countOpenDeadLetters(ctx context.Context, log *runtime.Stream) (open int, _ error) {
	read := 0
	for letter, err := range log.Admin().DeadLetters(ctx) {
		read++
		inMissingArchive := log.Admin().Archive() == nil && errors.Is(err, evtlog.ErrUnreachable)
		switch {
		case read > maxDeadLetters, errors.Is(err, evtlog.ErrGap), inMissingArchive:
			return open, nil
		case err != nil:
			return 0, err
		case !letter.Done():
			open++
		}
	}
	return open, nil
}
