package redislog

import (
	"cmp"
	"context"
	"errors"
	"os"
	"time"

	"github.com/evtlog/evtlog/keyspace"
)

// PingEvery is how long a subscription may receive nothing before it sends a PING. After
// twice this time without an answer, the connection counts as dead.
const PingEvery = 10 * time.Second

// Publish announces a payload on the channel of a queue and returns how many
// subscribers the server had for it. Delivery is at most once. A bad queue name
// is a *keyspace.NameError.
func (c *Client) Publish(ctx context.Context, queue string, payload []byte) (receivers int64, err error) {
	if err := keyspace.CheckQueue(queue); err != nil {
		return 0, err
	}
	err = c.ask(ctx, keyspace.Events(queue), "PUBLISH "+queue, command{"PUBLISH", keyspace.Events(queue), payload}, func(reply any) (err error) {
		receivers, err = integer(reply)
		return err
	})
	return receivers, err
}

// Subscription receives the announcements of one queue on a connection of its
// own. One goroutine calls Receive; Close may be called by any and unblocks it.
//
// The server drops announcements while the connection is down, and if the
// receiver is too slow. So a subscriber compares the Prev of each announcement with
// the last id that it saw, and reads missed records from the log.
type Subscription struct {
	w       *wire
	channel string
	op      string
	every   time.Duration
	// pinged is true while a ping is not answered.
	pinged bool
}

// Subscribe returns after the server has confirmed the subscription: what is
// published from then on is received.
func (c *Client) Subscribe(ctx context.Context, queue string) (*Subscription, error) {
	if err := keyspace.CheckQueue(queue); err != nil {
		return nil, err
	}
	w, err := c.own(ctx, keyspace.Events(queue), "feed:"+queue)
	if err != nil {
		return nil, err
	}
	s := &Subscription{w: w, channel: keyspace.Events(queue), op: "subscribe " + queue, every: PingEvery}
	err = w.within(ctx, s.op, s.confirm)
	if err = cmp.Or(err, w.err); err != nil {
		_ = w.close()
		return nil, err
	}
	return s, nil
}

func (s *Subscription) confirm() error {
	s.w.encode("SUBSCRIBE", s.channel)
	if err := s.w.flush(s.op, 0); err != nil {
		return err
	}
	v, err := s.w.value(s.op)
	if err != nil {
		return err
	}
	kind, _, ok := message(v)
	if !ok || kind != "subscribe" {
		return s.w.fail(s.op, protocolError("the subscription was not confirmed"))
	}
	return nil
}

// Receive returns the next payload, which belongs to the receiver. After an error, a *ConnError,
// the subscription is unusable, also if ctx has ended: subscribe again, and read the missed
// records from the log.
func (s *Subscription) Receive(ctx context.Context) (payload []byte, err error) {
	err = s.w.within(ctx, s.op, func() error {
		for kind := ""; kind != "message"; {
			if err := s.await(); err != nil {
				return err
			}
			v, err := s.w.value(s.op)
			if err != nil {
				return s.w.fail(s.op, err)
			}
			var ok bool
			if kind, payload, ok = message(v); !ok {
				return s.w.fail(s.op, protocolError("not a message of a subscription"))
			}
		}
		return nil
	})
	return payload, err
}

// await waits until a whole message is buffered. It sends a PING if nothing was received for
// PingEvery, and fails if that is not answered.
func (s *Subscription) await() error {
	for s.w.err == nil {
		err := s.w.conn.SetReadDeadline(time.Now().Add(s.every))
		if err == nil {
			_, err = s.w.in.whole()
		}
		switch {
		case err == nil:
			s.pinged, s.w.unanswered = false, 1
			return nil
		case s.pinged || !errors.Is(err, os.ErrDeadlineExceeded):
			return s.w.fail(s.op, err)
		}
		s.pinged = true
		s.w.encode("PING")
		_ = s.w.flush(s.op, 0)
	}
	return s.w.err
}

// message takes an answer of a subscribed connection apart. A pong has no
// channel.
func message(v any) (kind string, payload []byte, ok bool) {
	if s, isStatus := v.(string); isStatus {
		return s, nil, true
	}
	parts, _ := v.([]any)
	if len(parts) < 2 {
		return "", nil, false
	}
	first, _ := parts[0].([]byte)
	payload, _ = parts[len(parts)-1].([]byte)
	return string(first), payload, true
}

// Close ends the subscription. It may be called twice, and by any goroutine.
func (s *Subscription) Close() error { return s.w.close() }
