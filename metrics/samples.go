package metrics

import (
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/runtime"
)

// metric is the definition of one Prometheus metric.
type metric struct {
	desc *prometheus.Desc
	kind prometheus.ValueType
}

// metricSet lists the metrics of one collector.
type metricSet []*metric

func (f *metricSet) define(kind prometheus.ValueType, name, help string, labels ...string) *metric {
	m := &metric{desc: prometheus.NewDesc("evtlog_"+name, help, labels, nil), kind: kind}
	*f = append(*f, m)
	return m
}

func (f metricSet) describe(ch chan<- *prometheus.Desc) {
	for _, m := range f {
		ch <- m.desc
	}
}

// runtimeMetrics are all metrics that New collects.
var runtimeMetrics metricSet

const (
	counter = prometheus.CounterValue
	gauge   = prometheus.GaugeValue
)

var (
	published      = runtimeMetrics.define(counter, "events_published_total", "Number of records appended by this process.", "stream")
	publishErrors  = runtimeMetrics.define(counter, "publish_errors_total", "Number of failed appends. The reason is rejected (nothing was written), unsent (the append queue was full, or the deadline passed before sending) or uncertain (the record may have been written).", "stream", "reason")
	overtaken      = runtimeMetrics.define(counter, "appends_overtaken_total", "Number of records that received a new ID because another process appended first.", "stream")
	queuedBytes    = runtimeMetrics.define(gauge, "append_queue_bytes", "Size of the records that are queued for Redis or being written.", "stream")
	appendDuration = runtimeMetrics.define(counter, "append_duration_seconds", "Latency of writes to Redis. One write can contain many records.", "stream")

	acked           = runtimeMetrics.define(counter, "acked_total", "Number of records acknowledged by the consumers in this process.", "stream", "group")
	redelivered     = runtimeMetrics.define(counter, "redelivered_total", "Number of redeliveries. The cause is retry (a handler failed), restart (the consumer restarted) or takeover (another consumer stopped responding).", "stream", "group", "cause")
	deadLettered    = runtimeMetrics.define(counter, "dead_lettered_total", "Number of records moved to the dead-letter stream.", "stream", "group")
	processDuration = runtimeMetrics.define(counter, "process_duration_seconds", "Time spent in handlers.", "stream", "group")

	streamLength    = runtimeMetrics.define(gauge, "stream_length", "Number of records currently stored in Redis.", "stream")
	openDeadLetters = runtimeMetrics.define(gauge, "dead_letters_open", "Number of dead letters that have been neither retried nor dropped. Only the newest 10,000 are examined.", "stream")
	groupLag        = runtimeMetrics.define(gauge, "group_lag", "Number of records that the group has yet to acknowledge, excluding delayed records that are not due. This is a lower bound if the backlog could not be counted completely.", "stream", "group")
	groupPending    = runtimeMetrics.define(gauge, "group_pending", "Number of records that have been delivered but not acknowledged.", "stream", "group")
	groupAge        = runtimeMetrics.define(gauge, "group_oldest_pending_age_seconds", "Age of the oldest record in the group's backlog, whether delivered or not, minus the group's delay.", "stream", "group")
	groupStuck      = runtimeMetrics.define(gauge, "group_stuck_seconds", "Time since this process last saw the oldest record in the group's backlog change. The value is 0 if the group is paused or has no backlog.", "stream", "group")
	groupPaused     = runtimeMetrics.define(gauge, "group_paused", "Whether the group is paused (1) or not (0).", "stream", "group")
	groupNotDue     = runtimeMetrics.define(gauge, "group_not_due", "Number of records whose delay has not elapsed yet. Reported only for delayed groups, and may be a lower bound.", "stream", "group")

	entitiesActive     = runtimeMetrics.define(gauge, "entities_active", "Number of entities loaded in this process.", "stream")
	entitiesBlocked    = runtimeMetrics.define(gauge, "entities_blocked", "Number of keys whose command has been running for more than five seconds.", "stream")
	entitiesBroken     = runtimeMetrics.define(gauge, "entities_broken", "Number of keys, up to 100, that this process cannot rebuild from their records. Failing views add one.", "stream")
	failedRebuilds     = runtimeMetrics.define(counter, "entity_failed_rebuilds_total", "Number of attempts to rebuild a key or view that failed because of a stored or lost record.", "stream")
	deadlinesPending   = runtimeMetrics.define(gauge, "entity_deadlines_pending", "Approximate number of pending deadlines, including the scheduled removals of finished keys. Use the maximum across processes.", "stream")
	deadlinesOverdue   = runtimeMetrics.define(gauge, "entity_deadlines_overdue", "Number of deadlines that are at least five seconds late, or whose entity keeps failing.", "stream")
	keysEvaluating     = runtimeMetrics.define(gauge, "entity_evaluating", "Whether this process is evaluating the deadlines of existing keys (1) or not (0), as it does after a deployment.", "stream")
	keysEvaluated      = runtimeMetrics.define(counter, "entity_evaluations_total", "Number of keys whose deadline this process has evaluated.", "stream")
	entitiesRemoved    = runtimeMetrics.define(counter, "entities_removed_total", "Number of finished keys that this process has removed.", "stream")
	removalsDelayed    = runtimeMetrics.define(gauge, "entity_removals_delayed", "Number of finished keys that are older than KeepFinished but cannot be removed yet. Use the maximum across processes.", "stream")
	entityCallsWaiting = runtimeMetrics.define(gauge, "entity_calls_waiting", "Number of entity calls that are queued or running.", "stream")
	entityCalls        = runtimeMetrics.define(counter, "entity_calls_total", "Number of entity calls. The result is accepted, or overloaded if the call was rejected with ErrOverloaded.", "stream", "result")

	historyFailing  = runtimeMetrics.define(gauge, "history_failing", "Whether uploading to the bucket or expiring records is failing in this process (1) or not (0).", "stream")
	bucketBytes     = runtimeMetrics.define(gauge, "bucket_bytes", "Total size of the stream's Parquet files in the bucket.", "stream")
	bucketUploaded  = runtimeMetrics.define(gauge, "bucket_uploaded_timestamp_seconds", "Unix time of the newest record in the bucket.", "stream")
	watermarkAge    = runtimeMetrics.define(gauge, "archive_watermark_age_seconds", "Age of the newest archived record while newer records are waiting to be archived. The value is 0 if every record is archived.", "stream")
	archiveAppends  = runtimeMetrics.define(counter, "archived_batches_total", "Number of batches written to the archive by this process.", "stream")
	archivedRecords = runtimeMetrics.define(counter, "archived_records_total", "Number of records written to the archive by this process.", "stream")
	trimmed         = runtimeMetrics.define(counter, "trimmed_total", "Number of records trimmed from Redis by this process.", "stream")
	lastLoss        = runtimeMetrics.define(gauge, "last_loss_timestamp_seconds", "Unix time at which this process last reported a loss or a possible loss, or 0.", "stream")
	lost            = runtimeMetrics.define(counter, "lost_ranges_total", "Number of ID ranges reported as lost or possibly lost. The group label is empty if the loss affects all readers.", "stream", "group")

	recoveries = runtimeMetrics.define(counter, "recoveries_total", "Number of recoveries finished by this process. The result is matched (Redis still agreed with the archive) or restored (Redis had lost data).", "stream", "result")
	recovering = runtimeMetrics.define(gauge, "stream_recovering", "Whether the stream is waiting for recovery in this process (1) or not (0).", "stream")

	tierUp       = runtimeMetrics.define(gauge, "tier_up", "Whether the storage tier (redis, archive or bucket) answered the latest ping within 5 seconds (1) or not (0).", "tier")
	components   = runtimeMetrics.define(gauge, "components", "Number of runtime components in each state: starting, ready, recovering, degraded, failed or stopped.", "state")
	restarts     = runtimeMetrics.define(counter, "actor_restarts_total", "Number of component restarts. The actor label is a role such as archiver or consumer, or task/NAME for a supervised task.", "actor")
	warnings     = runtimeMetrics.define(gauge, "redis_warnings", "Number of unsafe Redis settings detected.")
	scrapeErrors = runtimeMetrics.define(gauge, "scrape_errors", "Number of background reads for these metrics whose latest attempt failed. The affected series keep their previous values.")
)

// otherStreams is the label of all streams after the first maxStreams.
const otherStreams = "other"

// samples accumulates the values of one scrape, merging values with the same metric and labels.
type samples struct {
	hasOwnLabel map[evtlog.StreamName]bool
	values      map[sampleKey]*sample
}

type sampleKey struct {
	metric *metric
	labels string
}

type sample struct {
	labels []string
	value  float64
	// count is for summaries, whose sum is value.
	count   uint64
	summary bool
}

// newSamples returns an empty set of samples in which the given streams, in order, have priority
// for a stream label of their own.
func newSamples(streams []*runtime.Stream) *samples {
	s := &samples{hasOwnLabel: map[evtlog.StreamName]bool{}, values: map[sampleKey]*sample{}}
	for _, log := range streams {
		s.streamLabel(log.Name())
	}
	return s
}

// streamLabel returns the name of a stream, or otherStreams if maxStreams other names are in use.
func (s *samples) streamLabel(name evtlog.StreamName) string {
	if !s.hasOwnLabel[name] && len(s.hasOwnLabel) >= maxStreams {
		return otherStreams
	}
	s.hasOwnLabel[name] = true
	return string(name)
}

func (s *samples) findOrCreate(m *metric, labels []string) *sample {
	key := sampleKey{m, strings.Join(labels, "\x00")}
	if s.values[key] == nil {
		s.values[key] = &sample{labels: labels}
	}
	return s.values[key]
}

func (s *samples) add(m *metric, value float64, labels ...string) {
	s.findOrCreate(m, labels).value += value
}

// addMax is like add, but merges values by taking their maximum.
func (s *samples) addMax(m *metric, value float64, labels ...string) {
	v := s.findOrCreate(m, labels)
	v.value = max(v.value, value)
}

func (s *samples) addSummary(m *metric, count uint64, sum time.Duration, labels ...string) {
	v := s.findOrCreate(m, labels)
	v.summary = true
	v.count += count
	v.value += sum.Seconds()
}

func (s *samples) send(ch chan<- prometheus.Metric) {
	for key, v := range s.values {
		if v.summary {
			ch <- prometheus.MustNewConstSummary(key.metric.desc, v.count, v.value, nil, v.labels...)
			continue
		}
		ch <- prometheus.MustNewConstMetric(key.metric.desc, key.metric.kind, v.value, v.labels...)
	}
}

// componentRole reduces a component path to a label of low cardinality: "publisher" for
// "stream/cm/feed/publisher", and "consumer" for "stream/cm/feed/group/notify/notify-1". A
// supervised task keeps its whole path.
func componentRole(component string) string {
	if strings.HasPrefix(component, "task/") {
		return component
	}
	if parts := strings.Split(component, "/"); len(parts) > 4 && parts[len(parts)-3] == "group" {
		return "consumer"
	}
	return component[strings.LastIndexByte(component, '/')+1:]
}
