package redisconn

import (
	"cmp"
	"context"
	"os"
	"time"

	"github.com/gomodule/redigo/redis"
)

// pingInterval is how long a subscription may be silent before it sends a PING. After twice
// this time the connection counts as dead.
const pingInterval = 10 * time.Second

// Subscription receives the messages of one channel on a private connection. One goroutine uses
// it; any may call [Subscription.Close].
type Subscription struct {
	conn   *Conn
	pubsub redis.PubSubConn
}

// Subscribe returns once the server has confirmed the subscription. role is that of [Client.Dial].
func (c *Client) Subscribe(ctx context.Context, channel, role string) (*Subscription, error) {
	conn, err := c.Dial(ctx, channel, role)
	if err != nil {
		return nil, err
	}
	conn.Op = "SUBSCRIBE " + channel
	s := &Subscription{conn: conn, pubsub: redis.PubSubConn{Conn: conn}}
	err = conn.Within(ctx, func() error {
		_ = s.pubsub.Subscribe(channel) // Receive repeats the error
		switch reply := s.pubsub.Receive().(type) {
		case redis.Subscription:
			return nil
		case *ServerError:
			return reply
		}
		return conn.Fail(ProtocolError("the subscription was not confirmed"))
	})
	if err = cmp.Or(err, conn.err); err != nil {
		_ = conn.Close()
		return nil, err
	}
	return s, nil
}

// Receive returns the next payload, which belongs to the caller. The error is a [*ConnError], also
// if ctx has ended, and is final: subscribe again.
func (s *Subscription) Receive(ctx context.Context) (payload []byte, err error) {
	err = s.conn.Within(ctx, func() error {
		for {
			s.conn.pending = 1 // messages come without a command
			if s.silent() && s.pubsub.Ping("") == nil && s.silent() {
				return s.conn.Fail(os.ErrDeadlineExceeded)
			}
			s.conn.ResetDeadline()
			switch reply := s.pubsub.Receive().(type) {
			case redis.Message:
				payload = reply.Data
				return nil
			case error:
				return s.conn.Fail(reply)
			}
		}
	})
	return payload, err
}

func (s *Subscription) silent() bool { return len(s.conn.Peek(pingInterval)) == 0 }

// Close ends the subscription and unblocks [Subscription.Receive]. It may be called twice.
func (s *Subscription) Close() error { return s.conn.Close() }
