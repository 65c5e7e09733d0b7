package replica

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// raftLogger forwards Raft's messages at debug level, because Raft logs several lines per second
// while a peer is down. peerWatch logs what operators need.
func raftLogger(l *slog.Logger) hclog.Logger {
	return hclog.New(&hclog.LoggerOptions{
		Name: "raft", Level: hclog.Debug, DisableTime: true, Output: slog.NewLogLogger(l.Handler(), slog.LevelDebug).Writer(),
	})
}

// rateLimitedHandler forwards at most one log record per interval, with the number of records that
// it suppressed.
type rateLimitedHandler struct {
	slog.Handler
	interval time.Duration

	mu         sync.Mutex
	next       time.Time
	suppressed int
}

// Handle implements slog.Handler.
func (h *rateLimitedHandler) Handle(ctx context.Context, r slog.Record) error {
	h.mu.Lock()
	if r.Time.Before(h.next) {
		h.suppressed++
		h.mu.Unlock()
		return nil
	}
	r.AddAttrs(slog.Int("suppressed", h.suppressed))
	h.next = r.Time.Add(h.interval)
	h.suppressed = 0
	h.mu.Unlock()
	return h.Handler.Handle(ctx, r)
}

// peerWatch records which peers do not reply to the leader, and counts elections. It logs one
// line for each change.
type peerWatch struct {
	unresponsive sync.Map // set of member IDs
	elections    atomic.Uint64
}

// watchPeers observes the Raft of a member until m.ctx ends.
func (s *server) watchPeers(m *member) {
	events := make(chan raft.Observation, 64)
	observer := raft.NewObserver(events, false, nil)
	m.raft.RegisterObserver(observer)
	go func() {
		defer m.raft.DeregisterObserver(observer)
		for {
			select {
			case <-m.ctx.Done():
				return
			case o := <-events:
				s.peerWatch.observe(o.Data, s.node.cfg.Logger)
			}
		}
	}()
}

func (w *peerWatch) observe(event any, log *slog.Logger) {
	switch e := event.(type) {
	case raft.LeaderObservation:
		// Only the leader knows which nodes do not reply.
		w.unresponsive.Clear()
		if e.LeaderID != "" {
			w.elections.Add(1)
			log.Info("archive leader elected", "leader", e.LeaderID)
		}
	case raft.FailedHeartbeatObservation:
		_, wasSilent := w.unresponsive.LoadOrStore(e.PeerID, true)
		if !wasSilent {
			log.Warn("Raft member is unreachable", "member", e.PeerID, "last_contact", e.LastContact)
		}
	case raft.ResumedHeartbeatObservation:
		_, wasSilent := w.unresponsive.LoadAndDelete(e.PeerID)
		if wasSilent {
			log.Info("Raft member is reachable again", "member", e.PeerID)
		}
	}
}
