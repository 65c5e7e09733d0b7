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
	published      = runtimeMetrics.define(counter, "events_published_total", "Records that were appended.", "stream")
	publishErrors  = runtimeMetrics.define(counter, "publish_errors_total", "Appends that were not confirmed: rejected (nothing was written), unsent (the queue was full, or the deadline passed in it) or uncertain.", "stream", "reason")
	overtaken      = runtimeMetrics.define(counter, "appends_overtaken_total", "Records that were given a new ID because another process appended first.", "stream")
	queuedBytes    = runtimeMetrics.define(gauge, "append_queue_bytes", "Bytes of the records that wait to be written or are in flight.", "stream")
	appendDuration = runtimeMetrics.define(counter, "append_duration_seconds", "Latency of writes to Redis. One write can contain many records.", "stream")

	acked           = runtimeMetrics.define(counter, "acked_total", "Records acknowledged by a consumer.", "stream", "group")
	redelivered     = runtimeMetrics.define(counter, "redelivered_total", "Records redelivered after a handler failed (retry), the consumer restarted (restart) or another consumer stopped responding (takeover).", "stream", "group", "cause")
	deadLettered    = runtimeMetrics.define(counter, "dead_lettered_total", "Records that were moved to the dead-letter stream.", "stream", "group")
	processDuration = runtimeMetrics.define(counter, "process_duration_seconds", "Time spent in handlers.", "stream", "group")

	streamLength    = runtimeMetrics.define(gauge, "stream_length", "Records currently stored in Redis.", "stream")
	openDeadLetters = runtimeMetrics.define(gauge, "dead_letters_open", "Dead letters that were neither retried nor dropped, among the newest 10,000.", "stream")
	groupLag        = runtimeMetrics.define(gauge, "group_lag", "Due records that a group has not finished; a lower bound if not all could be counted.", "stream", "group")
	groupPending    = runtimeMetrics.define(gauge, "group_pending", "Records that were delivered and not acknowledged.", "stream", "group")
	groupAge        = runtimeMetrics.define(gauge, "group_oldest_pending_age_seconds", "Age of the oldest due record that a group has not finished, less the group's delay.", "stream", "group")
	groupStuck      = runtimeMetrics.define(gauge, "group_stuck_seconds", "How long the oldest due record that a group has not finished has been the same, as this process has seen it; 0 while the group is paused.", "stream", "group")
	groupPaused     = runtimeMetrics.define(gauge, "group_paused", "1 while a group is paused.", "stream", "group")
	groupNotDue     = runtimeMetrics.define(gauge, "group_not_due", "Records that wait for the delay of a group; a lower bound if not all could be counted.", "stream", "group")

	entitiesActive     = runtimeMetrics.define(gauge, "entities_active", "Keys that have an entity in this process.", "stream")
	entityCallsWaiting = runtimeMetrics.define(gauge, "entity_calls_waiting", "Entity calls that are queued or running.", "stream")
	entityCalls        = runtimeMetrics.define(counter, "entity_calls_total", "Entity calls that were queued (accepted), or rejected with ErrOverloaded (overloaded).", "stream", "result")

	historyFailing  = runtimeMetrics.define(gauge, "history_failing", "1 while uploads to the bucket or the expiry fail in this process.", "stream")
	bucketBytes     = runtimeMetrics.define(gauge, "bucket_bytes", "Size of the stream's objects in the bucket.", "stream")
	bucketUploaded  = runtimeMetrics.define(gauge, "bucket_uploaded_timestamp_seconds", "Time of the newest record that was uploaded.", "stream")
	watermarkAge    = runtimeMetrics.define(gauge, "archive_watermark_age_seconds", "Age of the newest archived record if newer ones wait to be archived, else 0.", "stream")
	archiveAppends  = runtimeMetrics.define(counter, "archived_batches_total", "Batches of records that were archived.", "stream")
	archivedRecords = runtimeMetrics.define(counter, "archived_records_total", "Records that were archived.", "stream")
	trimmed         = runtimeMetrics.define(counter, "trimmed_total", "Records that were trimmed from Redis.", "stream")
	lost            = runtimeMetrics.define(counter, "lost_ranges_total", "Ranges of records that are lost, or may be, for a group or for all readers (no group).", "stream", "group")

	tierUp       = runtimeMetrics.define(gauge, "tier_up", "1 if Redis, the archive or the bucket has replied to the last ping within 5 seconds, else 0.", "tier")
	components   = runtimeMetrics.define(gauge, "components", "Components of the runtime by state.", "state")
	restarts     = runtimeMetrics.define(counter, "actor_restarts_total", "Restarts of components by role; a supervised task has the role task/<name>.", "actor")
	warnings     = runtimeMetrics.define(gauge, "redis_warnings", "Number of unsafe Redis settings detected.")
	scrapeErrors = runtimeMetrics.define(gauge, "scrape_errors", "Reads of streams that have failed. Their series keep the values of the last read that succeeded.")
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
