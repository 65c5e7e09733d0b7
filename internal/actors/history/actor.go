// Package history implements the actor "history", which decides when a stream's old records expire and
// when its archived records are uploaded. Packages lifecycle and archive/history do that work.
// The actor also finishes the erasures that a crash has interrupted.
//
// The actor runs a cycle when it starts, when the stream's first records are archived, and then
// periodically. It is separate from the archiver, so that a slow bucket does not delay archiving.
//
// A lease that lasts one interval keeps other processes from repeating the cycle. The first cycle
// ignores the lease, which may belong to a process that has crashed.
package history

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog/internal/engine/lifecycle"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/lease"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// name is the name of the actor, and of its lease.
const name = "history"

const (
	// maxDelay limits the time between attempts to take the lease, and the backoff after a failed cycle.
	maxDelay = 30 * time.Second
	// maxRedisBackoff limits the backoff while Redis is unavailable.
	maxRedisBackoff = 4 * time.Second
)

type historyActor struct {
	self               *supervise.Self
	stream             lifecycle.Stream
	deadStreams        func(context.Context) ([]lifecycle.Stream, error)
	policy             *lifecycle.Policy
	interval           time.Duration
	lease              *lease.Lease
	failures           int
	lastCycleSucceeded bool
}

type tick struct{}

// Specs returns the actor that expires and uploads a stream and its dead-letter streams, which it
// lists with deadStreams in each cycle. It returns none if Expire is zero and there is no bucket.
func Specs(policy *lifecycle.Policy, deadStreams func(context.Context) ([]lifecycle.Stream, error), first *FirstUpload) []supervise.Spec {
	stream, expire := policy.Stream, policy.Expire
	interval := lifecycle.ExpiryStep(expire)
	b, hasBucket := stream.Archive.(tier.BucketArchive)
	if hasBucket && (expire == 0 || b.UploadEvery() < interval) {
		interval = max(b.UploadEvery(), time.Millisecond)
	}
	if interval == 0 {
		return nil
	}
	cycleLease := lease.New(stream.Redis.Lease(name), lease.Config{TTL: interval})
	return []supervise.Spec{{Name: name, Stage: supervise.Archivers, New: func(self *supervise.Self) actor.Actor {
		if hasBucket {
			first.actor.Store(self.Component)
		}
		return &historyActor{self: self, stream: stream, deadStreams: deadStreams, policy: policy, interval: interval, lease: cycleLease}
	}}}
}

func (k *historyActor) Receive(c actor.Context) {
	switch c.Message().(type) {
	case *actor.Started, tick:
		k.self.Ready()
		delay, err := k.runCycle(k.self.Context())
		k.lastCycleSucceeded = err == nil
		k.self.Report(err)
		if err != nil {
			k.lease.Release(k.self.Context()) // another process may be able to reach the bucket
		}
		k.self.After(delay, tick{})
	case firstRecords:
		k.lastCycleSucceeded = false // Ignore the lease, which a cycle may have taken while the stream was still empty.
		k.self.Send(tick{})
	case *actor.Stopping:
		k.lease.Release(k.self.Context())
	}
}

// runCycle expires and uploads, and returns the delay until the next cycle.
func (k *historyActor) runCycle(ctx context.Context) (time.Duration, error) {
	held, err := k.lease.Acquire(ctx)
	if err != nil {
		return k.backOff(maxRedisBackoff), err
	}
	if !held && k.lastCycleSucceeded { // after a failure, retry even without the lease
		return min(k.interval, maxDelay), nil
	}
	dead, err := k.deadStreams(ctx)           // even after an error, process the streams that are known
	cutoff, undecided := k.policy.Cutoff(ctx) // after an error, nothing expires, but uploads continue
	for _, s := range append([]lifecycle.Stream{k.stream}, dead...) {
		failure := errors.Join(undecided, s.Expire(ctx, cutoff), s.Upload(ctx))
		if failure != nil && err == nil {
			err = fmt.Errorf("the archive of %s will keep growing: %w", s.Redis.Stream(), failure)
		}
		if unfinished := s.FinishErasures(ctx); err == nil {
			err = unfinished
		}
	}
	if err != nil {
		return k.backOff(maxDelay), err
	}
	k.failures = 0
	if k.policy.IsWaiting() {
		return min(k.interval, lifecycle.ProbationStep), nil
	}
	return k.interval, nil
}

// backOff counts a failure and returns the delay until the next cycle.
func (k *historyActor) backOff(limit time.Duration) time.Duration {
	k.failures++
	return min(k.interval, limit, time.Second<<min(k.failures-1, 5))
}
