package main

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"time"
)

// Faults overlap in two ways: an archive write can span a data loss, and a fault of Redis can be
// accompanied by a fault of another component.

// slowWriteFaults let a batch that was read before a data loss reach the archive after the recovery.
var slowWriteFaults = []fault{
	{slowAcrossWipe, hasServer, slowWriteAcrossWipe},
	{slowAcrossFailover, hasServer, slowWriteAcrossFailover},
}

const (
	slowAcrossWipe     = "a slow archive write spans a wipe"
	slowAcrossFailover = "a slow archive write spans a failover"
)

func slowWriteAcrossWipe(ctx context.Context, s *runner, e *entry) error {
	return s.withSlowWrites(ctx, func() error { return flushAll(ctx, s, e) })
}

func slowWriteAcrossFailover(ctx context.Context, s *runner, e *entry) error {
	replica, err := s.startReplica(ctx, e)
	if err != nil {
		return err
	}
	if err := replica.stopReplicating(ctx); err != nil { // so that the replica lacks the slow batches
		return err
	}
	pause(ctx, s.randomDuration(0, 200*time.Millisecond))
	return s.withSlowWrites(ctx, func() error { return s.promote(ctx, replica) })
}

// withSlowWrites holds the workers' archive writes from before lose until Redis has been recovered
// and has accepted further appends. Sometimes only one worker is slow, so that another can overtake it.
func (s *runner) withSlowWrites(ctx context.Context, lose func() error) error {
	slow := s.workers
	if s.random.IntN(4) == 0 {
		slow = []*member{s.lastArchiver()}
	}
	began := now()
	for _, w := range slow {
		w.tell(writeHeld)
		defer w.tell(writeReleased)
	}
	s.awaitBusyStreams(ctx, writeHeld, began, 1500*time.Millisecond)
	began = now()
	if err := lose(); err != nil {
		return err
	}
	s.awaitBusyStreams(ctx, recovered, began, 5*time.Second)
	pause(ctx, s.randomDuration(0, 2*time.Second))
	return nil
}

// awaitBusyStreams waits until each stream with constant appends has an entry of a kind after a moment.
// Another fault may prevent that, so reaching the limit is no error.
func (s *runner) awaitBusyStreams(ctx context.Context, what string, after int64, limit time.Duration) {
	_ = until(ctx, limit, what, func() bool {
		return !slices.ContainsFunc([]string{"", keyedStream, ledgerStream}, func(stream string) bool {
			newest := s.history.find(func(e entry) bool { return e.What == what && e.Stream == stream || e.Ended < after-second })
			return newest.Ended < after
		})
	})
}

// injectTogether injects a fault of Redis and one of the companionFaults concurrently. Either may
// begin first, so the companion can also hit the recovery.
func (s *runner) injectTogether(ctx context.Context, f, companion fault) error {
	other := *s // companions change no field of the runner, but need random numbers of their own
	other.random = rand.New(rand.NewPCG(s.random.Uint64(), 0))
	headStart := s.randomDuration(-time.Second, time.Second)
	done := make(chan error)
	go func() {
		pause(ctx, headStart)
		done <- other.injectAndRecord(ctx, companion)
	}()
	pause(ctx, -headStart)
	return errors.Join(s.injectAndRecord(ctx, f), <-done)
}
