package monitor

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

const (
	// checksPerCycle is the number of checks after which the actors of an idle stream run one cycle
	// anyway. That cycle detects problems that are invisible in Redis, such as an unavailable
	// archive.
	checksPerCycle = 60
	// cyclesPerCheck limits how many streams are woken for such a cycle per check. The remaining
	// streams wait for their turn.
	cyclesPerCheck = 5
)

// IdleMonitor is the actor that checks all idle streams of a runtime once a second, with pipelined
// commands. If a stream has changed or cannot be read, IdleMonitor wakes that stream's actors,
// which then report any error. Its methods are safe for concurrent use.
type IdleMonitor struct {
	Client *redislog.Client

	mu sync.Mutex
	// streams is ordered by the time of the last periodic wake-up, oldest first.
	streams []*watchedStream
}

type watchedStream struct {
	*Monitor
	open context.Context
	// checks counts the checks since the last periodic wake-up. Only the actor uses it.
	checks int
}

// Spec returns the actor, called "redis/idlemonitor".
func (m *IdleMonitor) Spec() supervise.Spec {
	return supervise.Periodic("redis/idlemonitor", time.Second, func(ctx context.Context) error {
		m.check(ctx)
		return nil
	})
}

// maxActiveAtOpen is the number of open streams from which new streams start in the idle state. An
// active stream takes five seconds and several hundred Redis commands to become idle, which is too
// expensive for thousands of streams.
const maxActiveAtOpen = 100

// Begin registers a stream until the context open ends. Call it before the stream's actors start.
// deadEmpty is true if the stream starts idle and has no dead-letter stream in Redis.
func (m *IdleMonitor) Begin(ctx, open context.Context, stream *Monitor) (deadEmpty bool) {
	if m.count() < maxActiveAtOpen {
		stream.Tracker.Touch()
	} else {
		deadEmpty = stream.beginIdle(ctx)
	}
	m.add(open, stream)
	return deadEmpty
}

// add registers a stream. The stream is unregistered when the context open ends.
func (m *IdleMonitor) add(open context.Context, stream *Monitor) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.streams = append(m.streams, &watchedStream{Monitor: stream, open: open})
}

// count returns the number of registered streams. A closed stream is counted until the next
// check.
func (m *IdleMonitor) count() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return len(m.streams)
}

func (m *IdleMonitor) check(ctx context.Context) {
	idle, due := m.planCheck()
	logs := make([]*redislog.Log, len(idle))
	for i, s := range idle {
		logs[i] = s.Log
	}
	for i, result := range m.Client.Summaries(ctx, logs) {
		s := idle[i]
		unchanged := result.Err == nil && !s.hasChanged(result.Summary)
		if !unchanged {
			s.Tracker.Touch()
		}
	}
	for _, s := range due {
		s.Tracker.Wake()
	}
}

// planCheck divides the idle streams into those to check and those that are due for their periodic
// wake-up. It moves the due streams to the end of the list, and removes closed streams.
func (m *IdleMonitor) planCheck() (idle, due []*watchedStream) {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := time.Now()
	others := m.streams[:0]
	idle = make([]*watchedStream, 0, len(m.streams))
	for _, s := range m.streams {
		if s.open.Err() != nil {
			continue
		}
		s.checks++
		isIdle := s.Tracker.IsIdle(now)
		if isIdle && s.checks >= checksPerCycle && len(due) < cyclesPerCheck {
			s.checks = 0
			due = append(due, s)
			continue
		}
		others = append(others, s)
		if isIdle {
			idle = append(idle, s)
		}
	}
	others = append(others, due...)
	m.streams = slices.Delete(m.streams, len(others), len(m.streams))
	return idle, due
}
