// Package archiverequests implements the actor "redis/archiverequests", through which other processes
// wake this process's archivers.
//
// Only one process archives a stream at a time. To wake that process, a caller that waits for the
// archive publishes the stream's name on a Pub/Sub channel. Pub/Sub can lose the request, so the
// caller sends it again at intervals (see package confirmation).
package archiverequests

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// Subscriber runs the actor for as long as this process archives at least one stream. Set the exported
// fields before the first use. It is safe for concurrent use.
type Subscriber struct {
	// Parent supervises the actor.
	Parent *supervise.Component
	Client *redislog.Client
	Logger *slog.Logger
	// OnRequest receives every request, including those for streams that have not joined.
	OnRequest func(evtlog.StreamName)

	mu      sync.Mutex
	streams []*supervise.Component
	actors  []*supervise.Component // none or one
}

// Join adds a stream, which is identified by its node in the supervision tree. The first stream starts the actor.
func (s *Subscriber) Join(ctx context.Context, stream *supervise.Component) (err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.streams = append(s.streams, stream)
	if len(s.actors) == 0 {
		s.actors, err = s.Parent.Start(context.WithoutCancel(ctx), s.spec())
	}
	return err
}

// Leave removes a stream, and stops the actor if that was the last stream. It does nothing for a stream
// that has not joined.
func (s *Subscriber) Leave(ctx context.Context, stream *supervise.Component) (err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.streams = slices.DeleteFunc(s.streams, func(other *supervise.Component) bool { return other == stream })
	if len(s.streams) == 0 {
		err = supervise.Abort(ctx, s.actors...)
		s.actors = nil
	}
	return err
}

func (s *Subscriber) spec() supervise.Spec {
	return supervise.Spec{Name: "redis/archiverequests", New: func(self *supervise.Self) actor.Actor {
		return actor.ReceiveFunc(func(c actor.Context) {
			if _, ok := c.Message().(*actor.Started); ok {
				self.Go(s.receive)
				self.Ready()
			}
		})
	}}
}

// receive handles requests until ctx ends. It resubscribes after a failure instead of returning it,
// because a missed request only delays archiving.
func (s *Subscriber) receive(ctx context.Context) error {
	var reconnect supervise.Reconnector
	for ctx.Err() == nil {
		began := time.Now()
		err := s.Client.ArchiveRequests(ctx, s.OnRequest)
		s.Logger.Debug("subscription to archiving requests ended", "err", err)
		_ = reconnect.Wait(ctx, time.Since(began))
	}
	return nil
}
