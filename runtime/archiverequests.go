package runtime

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/supervise"
)

// A caller that waits for the archive publishes the stream's name on one channel, to which each
// archiving process subscribes. If that request is lost, the caller repeats it.

// requestArchiving asks the archiver to work at once, in whichever process it runs.
func (s *Stream) requestArchiving(ctx context.Context) {
	s.archiveSoon()
	if !s.archiver.Active() {
		_ = s.redis.RequestArchiving(ctx)
	}
}

func (s *Stream) archiveSoon() {
	if s.archives() {
		s.activity.Touch()
		s.archiver.Hurry()
	}
}

// archiveRequests has the actor that receives the requests, while this process archives a stream.
type archiveRequests struct {
	mu      sync.Mutex
	streams []*Stream
	actors  []*supervise.Component // none or one
}

func (r *archiveRequests) join(ctx context.Context, s *Stream) (err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.streams = append(r.streams, s)
	if len(r.actors) == 0 {
		r.actors, err = s.rt.system.Root().Start(context.WithoutCancel(ctx), s.rt.archiveRequestsSpec())
	}
	return err
}

// leave may be called twice, and without join.
func (r *archiveRequests) leave(ctx context.Context, s *Stream) (err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.streams = slices.DeleteFunc(r.streams, func(other *Stream) bool { return other == s })
	if len(r.streams) == 0 {
		err = abort(ctx, r.actors...)
		r.actors = nil
	}
	return err
}

func (rt *Runtime) archiveRequestsSpec() supervise.Spec {
	return supervise.Spec{Name: "redis/archiverequests", New: func(self *supervise.Self) actor.Actor {
		return actor.ReceiveFunc(func(c actor.Context) {
			if _, ok := c.Message().(*actor.Started); ok {
				self.Go(rt.receiveArchiveRequests)
				self.Ready()
			}
		})
	}}
}

// receiveArchiveRequests subscribes again after each failure, which only delays the waiting callers.
func (rt *Runtime) receiveArchiveRequests(ctx context.Context) error {
	var pause time.Duration
	for attempt := -1; supervise.Wait(ctx, pause) == nil; {
		began := time.Now()
		err := rt.client.ArchiveRequests(ctx, func(name evtlog.StreamName) {
			if s := rt.Stream(name); s != nil {
				s.archiveSoon()
			}
		})
		rt.cfg.Logger.Debug("the subscription to requests for archiving has ended", "error", err)
		attempt = nextAttempt(attempt, pause, time.Since(began))
		pause = reconnect.Delay(attempt, rand.Float64())
	}
	return nil
}
