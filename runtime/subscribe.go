package runtime

import (
	"context"
	"fmt"
	"iter"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// Subscribe returns the announcements that are published on a queue from now on, each at most once.
// A queue is the first part of a stream name, such as "shop" in "shop/orders". Redis has confirmed
// the subscription when Subscribe returns. Range over the sequence only once. Its connection stays
// open until you leave the loop, ctx ends or the runtime stops.
//
// An error does not end the sequence, so keep iterating. If the connection is lost, the error wraps
// [evtlog.ErrUnavailable], and announcements are missed until Subscribe has reconnected. If Redis
// rejects the new subscription, that error is yielded too. A message that is not a flat JSON object
// of strings is yielded as an error, together with an announcement in which at most Event is set.
//
// If you must not miss a record, use [Stream.Follow] instead.
func (rt *Runtime) Subscribe(ctx context.Context, queue string) (iter.Seq2[evtlog.Announcement, error], error) {
	sub, err := rt.client.Subscribe(ctx, queue)
	if err != nil {
		return nil, err
	}
	ctx, cancel := supervise.MergeCancel(ctx, rt.ended)
	first := sub
	keepFirst := context.AfterFunc(ctx, func() { _ = first.Close() })
	return func(yield func(evtlog.Announcement, error) bool) {
		defer cancel()
		defer func() {
			if sub != nil {
				_ = sub.Close()
			}
		}()
		keepFirst() // the loop closes it from now on
		var reconnect supervise.Reconnector
		for ctx.Err() == nil {
			began := time.Now()
			if sub != nil {
				more := receive(ctx, sub, yield)
				_ = sub.Close()
				if !more {
					return
				}
			}
			if err := reconnect.Wait(ctx, time.Since(began)); err != nil {
				return
			}
			sub, err = rt.client.Subscribe(ctx, queue)
			if redislog.Classify(err) == redislog.Terminal && !yield(evtlog.Announcement{}, err) {
				return
			}
		}
	}, nil
}

// receive yields announcements until the subscription breaks. It reports
// whether the receiver wants more.
func receive(ctx context.Context, sub *redislog.Subscription, yield func(evtlog.Announcement, error) bool) bool {
	for {
		payload, err := sub.Receive(ctx)
		if err != nil {
			return ctx.Err() == nil && yield(evtlog.Announcement{}, err)
		}
		if !yield(wire.DecodeAnnouncement(payload)) {
			return false
		}
	}
}

// Publish sends an announcement to the current subscribers of a queue without storing anything, and
// returns the number of subscribers that Redis sent it to. Delivery is at most once. To store a
// record and announce it, use [Stream.Announce].
//
// a.Job must pass [evtid.ValidBranded], and a.Prev may be set only together with a.ID. Otherwise
// Publish returns an error and sends nothing.
func (rt *Runtime) Publish(ctx context.Context, queue string, a evtlog.Announcement) (receivers int64, err error) {
	if err := evtid.ValidBranded(a.Job); err != nil {
		return 0, fmt.Errorf("cannot publish to queue %s: %w; set Job to an ID with a three-letter prefix, such as a record's ID", queue, err)
	}
	if a.ID.IsZero() && !a.Prev.IsZero() {
		return 0, &evtlog.FieldError{Name: wire.AnnouncementPrevField, Reason: "Prev requires an ID; set ID, or leave Prev zero"}
	}
	return rt.client.Publish(ctx, queue, wire.AppendAnnouncement(nil, a))
}
