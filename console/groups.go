package console

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/runtime"
)

// groupKey names a group of a stream.
type groupKey struct {
	stream evtlog.StreamName
	group  string
}

// group is the JSON form of a consumer group's state. Times and durations are in milliseconds.
type group struct {
	Name string `json:"name"`
	// Lag counts the records that the group has not finished. It is valid only if Known is true,
	// and is a lower bound if Why is not empty.
	Lag   int64  `json:"lag"`
	Known bool   `json:"known"`
	Why   string `json:"why,omitempty"`
	// Oldest is when the oldest unfinished record became due, and Behind is how long ago that was.
	// Both are 0 if the lag is 0.
	Behind  int64 `json:"behind"`
	Oldest  int64 `json:"oldest"`
	Pending int64 `json:"pending"`
	Paused  bool  `json:"paused"`
	// Delay is the group's delivery delay. NotDue counts the records that are still delayed, and is
	// a lower bound if NotDueMore is true.
	Delay      int64 `json:"delay,omitzero"`
	NotDue     int64 `json:"notDue,omitzero"`
	NotDueMore bool  `json:"notDueMore,omitzero"`
	// Missed is true if the group has skipped records since its last seek; see [runtime.Lag].
	Missed bool `json:"missed,omitzero"`
	// Down is true if the group is not paused and has no responsive consumer.
	Down bool `json:"down"`
	// Dead counts the dead letters that were neither retried nor dropped. It is a lower bound
	// unless DeadExact is true.
	Dead      int  `json:"dead"`
	DeadExact bool `json:"deadExact"`
	// NewestDeadLetter lets the browser notice that a retried record failed again, which leaves
	// Dead unchanged.
	NewestDeadLetter evtid.ID `json:"newestLetter,omitzero"`
	// Rate (records per second) and Retries (total redeliveries) cover only the consumers in this
	// process. They are -1 if unknown.
	Rate      float64          `json:"rate"`
	Retries   int64            `json:"retries"`
	Consumers []consumerStatus `json:"members"`
	handled   int64
}

// groupOf combines the measurements of a group. c is valid if local is true, meaning that this
// process runs a consumer. before is the previous measurement and ago is its age, for computing the
// rate.
func groupOf(lag runtime.Lag, c localGroupStats, local bool, others []consumerStatus, before group, ago time.Duration) group {
	g := group{
		Name: lag.Group, Lag: lag.Records, Known: lag.Exact || lag.Records > 0, Why: lag.Why, Behind: lag.Behind.Milliseconds(),
		Pending: lag.Pending, Paused: lag.Paused, Rate: -1, Retries: -1, Consumers: mergeConsumers(allowHeartbeat(lag, c.consumers), allowHeartbeat(lag, others)),
		Missed: !lag.MissedTo.IsZero(), handled: c.handled, Delay: lag.Delay.Milliseconds(), NotDue: lag.NotDue, NotDueMore: lag.NotDueMore,
	}
	if !lag.Oldest.IsZero() {
		g.Oldest = lag.Oldest.Time().Add(lag.Delay).UnixMilli()
	}
	if local {
		g.Retries = c.retries
		if ago > 0 && before.Name != "" {
			g.Rate = float64(max(c.handled-before.handled, 0)) / ago.Seconds()
		}
	}
	g.Down = !g.Paused && !slices.ContainsFunc(g.Consumers, func(m consumerStatus) bool { return m.State != "silent" })
	return g
}

// allowHeartbeat returns a copy of the consumers in which those of a delayed group are "silent"
// only after delayedSilenceTimeout.
func allowHeartbeat(lag runtime.Lag, consumers []consumerStatus) []consumerStatus {
	consumers = slices.Clone(consumers)
	for i, m := range consumers {
		if lag.Delay > 0 && m.State == "silent" && m.Reply <= delayedSilenceTimeout.Milliseconds() {
			consumers[i].State = "working"
		}
	}
	return consumers
}

// mergeConsumers merges the consumers of this process (own) with those listed by Redis (others, nil
// if the query failed). States come from own where possible, and pending counts from Redis. A
// remote consumer that is silent and has no pending records is assumed to have left.
func mergeConsumers(own, others []consumerStatus) []consumerStatus {
	all := append([]consumerStatus{}, own...)
	if others == nil {
		return all
	}
	for i := range all {
		all[i].Pending = 0
	}
	for _, o := range others {
		known := slices.IndexFunc(own, func(m consumerStatus) bool { return m.Name == o.Name })
		switch {
		case known >= 0:
			all[known].Pending = o.Pending
			if own[known].Reply < 0 {
				all[known].Reply = o.Reply
			}
		case o.State != "silent" || o.Pending > 0:
			all = append(all, o)
		}
	}
	return all
}

// worstGroup returns a slice with only the least healthy group, or groups itself if it is empty.
func worstGroup(groups []group) []group {
	if len(groups) == 0 {
		return groups
	}
	return []group{slices.MaxFunc(groups, func(a, b group) int {
		return cmp.Or(cmp.Compare(a.severity(), b.severity()), cmp.Compare(a.Behind, b.Behind))
	})}
}

// severity ranks a group from 0 (healthy) to 3 (unknown lag).
func (g group) severity() int {
	switch {
	case !g.Known:
		return 3
	case g.Down:
		return 2
	case g.Paused || g.Dead > 0 || g.Behind > 10_000:
		return 1
	}
	return 0
}

// source extends the runtime with the queries that the console needs.
type source struct{ *runtime.Runtime }

func (s source) isOpen(name evtlog.StreamName) bool { return s.Stream(name) != nil }

// readOpenDeadLetters returns the newest open dead letters. all is false if there may be more.
func readOpenDeadLetters(ctx context.Context, log *runtime.Stream) (letters []runtime.DeadLetter, all bool, err error) {
	read := 0
	for l, err := range log.Admin().DeadLetters(ctx) {
		read++
		if errors.Is(err, evtlog.ErrGap) || errors.Is(err, evtlog.ErrUnreachable) || len(letters) == maxDeadLettersCounted || read > maxDeadLettersScanned {
			return letters, false, nil
		}
		if err != nil {
			return nil, false, err
		}
		if !l.Done() {
			letters = append(letters, copyForDisplay(l))
		}
	}
	return letters, true, nil
}

// copyForDisplay copies the displayed parts of a dead letter, so that caching them does not keep
// the whole record in memory.
func copyForDisplay(l runtime.DeadLetter) runtime.DeadLetter {
	key := evtlog.F(evtlog.KeyField, strings.Clone(evtlog.Record{Fields: l.Fields}.Key()))
	return runtime.DeadLetter{
		ID: l.ID, Origin: l.Origin, Attempts: l.Attempts, Group: strings.Clone(l.Group), Reason: strings.Clone(l.Reason), Fields: []evtlog.Field{key},
	}
}

// consumerStatus is the JSON form of one consumer, which may run in any process.
type consumerStatus struct {
	Name string `json:"name"`
	// State is "working", "paused" or "silent".
	State string `json:"state"`
	// Pending counts the consumer's unacknowledged records, or is -1 if unknown.
	Pending int64 `json:"pending"`
	// Reply is the time since its last command to Redis, in milliseconds, or -1 if it never
	// sent one.
	Reply int64 `json:"reply"`
}

// localGroupStats are the counters of this process's consumers in one group.
type localGroupStats struct {
	handled, retries int64
	consumers        []consumerStatus
}

// localStats returns the counters of each group that has a consumer in this process.
func (s source) localStats(now time.Time) map[groupKey]localGroupStats {
	all := map[groupKey]localGroupStats{}
	for _, consumer := range s.Consumers() {
		c, key := consumer.Stats(), groupKey{consumer.Group().Stream().Name(), consumer.Group().Name()}
		g := all[key]
		m := consumerStatus{Name: c.Member, State: "working", Pending: -1, Reply: -1}
		if !c.LastReply.IsZero() {
			m.Reply = now.Sub(c.LastReply).Milliseconds()
		}
		switch {
		case c.Paused:
			m.State = "paused"
		case c.Running == 0 && m.Reply > silenceTimeout.Milliseconds():
			m.State = "silent"
		}
		g.handled += c.Delivered
		g.retries += c.Redelivered
		g.consumers = append(g.consumers, m)
		all[key] = g
	}
	return all
}

// consumersInRedis returns the consumers of a group as listed by Redis.
func consumersInRedis(ctx context.Context, g *runtime.Group) ([]consumerStatus, error) {
	infos, err := g.Members(ctx)
	if err != nil {
		return nil, err
	}
	consumers := make([]consumerStatus, 0, len(infos))
	for _, i := range infos {
		m := consumerStatus{Name: i.Name, State: "working", Pending: i.Pending, Reply: -1}
		if i.Idle >= 0 {
			m.Reply = i.Idle.Milliseconds()
		}
		if i.Idle > silenceTimeout {
			m.State = "silent"
		}
		consumers = append(consumers, m)
	}
	return consumers, nil
}
