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

// raftLogger returns raft's logger. All of its lines go to l at debug level: raft
// writes several a second for a peer that is down. What an operator needs is in
// the lines of peerWatch and in the alarms of the node.
func raftLogger(l *slog.Logger) hclog.Logger {
	return hclog.New(&hclog.LoggerOptions{
		Name: "raft", Level: hclog.Debug, DisableTime: true, Output: slog.NewLogLogger(l.Handler(), slog.LevelDebug).Writer(),
	})
}

// sparseHandler passes on one line in a period, with the number of lines that it
// has left out before.
type sparseHandler struct {
	slog.Handler
	every time.Duration

	mu   sync.Mutex
	next time.Time
	left int
}

// Handle implements slog.Handler.
func (h *sparseHandler) Handle(ctx context.Context, r slog.Record) error {
	h.mu.Lock()
	if r.Time.Before(h.next) {
		h.left++
		h.mu.Unlock()
		return nil
	}
	r.AddAttrs(slog.Int("left_out", h.left))
	h.next, h.left = r.Time.Add(h.every), 0
	h.mu.Unlock()
	return h.Handler.Handle(ctx, r)
}

// peerWatch records which peers do not reply to the leader, and counts elections. It logs one
// line for each change.
type peerWatch struct {
	silent    sync.Map // the member ids
	elections atomic.Uint64
}

// watchPeers observes the raft of a member until m.ctx ends.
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
				s.watched.see(o.Data, s.node.cfg.Logger)
			}
		}
	}()
}

func (w *peerWatch) see(event any, log *slog.Logger) {
	switch e := event.(type) {
	case raft.LeaderObservation:
		// Only the leader knows which nodes do not reply.
		w.silent.Clear()
		if e.LeaderID != "" {
			w.elections.Add(1)
			log.Info("the cluster has a leader", "leader", e.LeaderID)
		}
	case raft.FailedHeartbeatObservation:
		if _, known := w.silent.LoadOrStore(e.PeerID, true); !known {
			log.Warn("a member does not reply", "member", e.PeerID, "last_contact", e.LastContact)
		}
	case raft.ResumedHeartbeatObservation:
		if _, was := w.silent.LoadAndDelete(e.PeerID); was {
			log.Info("a member replies again", "member", e.PeerID)
		}
	}
}
