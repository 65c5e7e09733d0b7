package main

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/runtime"
)

// restartActor has the supervisor restart a consumer in the middle of a batch. The consumer runs in
// this process, and reads the whole stream in a group of its own.
func (s *stage) restartActor(ctx context.Context, r *report) error {
	var handled []evtlog.ID
	var hung atomic.Bool
	group := s.work.Group("audit")
	cleo, err := group.Consume(ctx, func(ctx context.Context, d evtlog.Delivery) error {
		if len(handled) == batch/2 && !hung.Swap(true) {
			<-ctx.Done()
			return context.Cause(ctx)
		}
		handled = append(handled, d.ID)
		return nil
	}, runtime.ConsumerConfig{Name: "cleo", Count: batch})
	if err != nil {
		return err
	}
	if err := until(ctx, "cleo to hang", func() (bool, error) { return hung.Load(), nil }); err != nil {
		return err
	}
	before, err := group.Members(ctx)
	if err != nil {
		return err
	}
	s.say("cleo hangs with %d pending entries; her supervisor restarts her actor", before[0].Pending)
	cleo.Restart()
	if err := errors.Join(cleo.Drain(ctx), cleo.Stop(ctx)); err != nil {
		return err
	}
	after, err := group.Members(ctx)
	if err != nil {
		return err
	}
	r.ActorDrained, r.ActorExact = int(cleo.Stats().Drained), slices.Equal(handled, s.appended)
	s.say("  cleo  has drained the %d that she had not handled; %d are pending now", r.ActorDrained, after[0].Pending)
	return nil
}
