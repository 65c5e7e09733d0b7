package runtime

import (
	"context"
	"fmt"
	"iter"
	"math/rand/v2"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/feed"
	"github.com/evtlog/evtlog/internal/redislog"
	"github.com/evtlog/evtlog/internal/supervise"
)

// reconnect is the back-off after a connection was lost that subscribes or follows.
var reconnect = supervise.Backoff{Min: 100 * time.Millisecond, Max: 4 * time.Second}

// heldFor is how long a connection must last, and longer than twice the pause before it,
// for the back-off to begin again. So a server that accepts connections and closes them
// at once is not flooded with them.
const heldFor = 250 * time.Millisecond

// nextAttempt returns the number of the next attempt in a row to connect, from 0. The last
// connection was made after pause and lasted for held.
func nextAttempt(attempt int, pause, held time.Duration) int {
	if held > max(heldFor, 2*pause) {
		return 0
	}
	return attempt + 1
}

// Subscribe yields the announcements on a queue from now on, each at most once.
// The subscription is confirmed by the server before Subscribe returns.
//
// Errors do not end the sequence: continue the loop. A payload that is not a
// flat JSON object of strings is yielded as an error, together with an announcement
// that has only its Event, if a scan of the text finds one. If the connection is
// lost, the error wraps [evtlog.ErrUnavailable], and announcements are missed until
// the next one is made. If Redis rejects that one, the error says why.
// The sequence ends without an error if ctx ends or the
// runtime stops. Range over it once; until then it keeps a connection open.
//
// To miss nothing, use [Stream.Follow]. The announcement of a record carries its id
// and the id before it.
func (rt *Runtime) Subscribe(ctx context.Context, queue string) (iter.Seq2[evtlog.Announcement, error], error) {
	sub, err := rt.client.Subscribe(ctx, queue)
	if err != nil {
		return nil, err
	}
	ctx, cancel := withEnd(ctx, rt.ended)
	first := sub
	ranged := context.AfterFunc(ctx, func() { _ = first.Close() })
	return func(yield func(evtlog.Announcement, error) bool) {
		defer cancel()
		defer func() {
			if sub != nil {
				_ = sub.Close()
			}
		}()
		ranged()
		var pause time.Duration
		for attempt := -1; ctx.Err() == nil; {
			began := time.Now()
			if sub != nil {
				more := receive(ctx, sub, yield)
				_ = sub.Close()
				if !more {
					return
				}
			}
			attempt = nextAttempt(attempt, pause, time.Since(began))
			pause = reconnect.Delay(attempt, rand.Float64())
			if supervise.Wait(ctx, pause) != nil {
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
		if !yield(feed.Decode(payload)) {
			return false
		}
	}
}

// Publish announces something that is not a record of a stream, live and
// at-most-once. job is a branded id of any kind; a malformed one is rejected
// before anything is sent, and so is a Prev without an ID. It returns how many
// subscribers the server passed it to.
func (rt *Runtime) Publish(ctx context.Context, queue string, a evtlog.Announcement) (receivers int64, err error) {
	if err := evtid.ValidBranded(a.Job); err != nil {
		return 0, fmt.Errorf("runtime: publish in %s: %w; set Job to a branded id, such as that of a record", queue, err)
	}
	if a.ID.IsZero() && !a.Prev.IsZero() {
		return 0, &evtlog.FieldError{Name: feed.PrevName, Reason: "it is sent only with an ID; set ID, or leave Prev zero"}
	}
	return rt.client.Publish(ctx, queue, feed.AppendTo(nil, a))
}
