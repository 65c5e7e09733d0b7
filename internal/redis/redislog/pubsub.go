package redislog

import (
	"context"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog/internal/redis/redisconn"
	"github.com/evtlog/evtlog/keyspace"
)

// Publish announces a payload on the channel of a queue and returns how many
// subscribers the server had. Delivery is at most once. A bad queue name
// is a [*keyspace.NameError].
func (c *Client) Publish(ctx context.Context, queue string, payload []byte) (receivers int64, err error) {
	if err := keyspace.CheckQueue(queue); err != nil {
		return 0, err
	}
	err = c.with(ctx, keyspace.Events(queue), "PUBLISH "+queue, command{"PUBLISH", keyspace.Events(queue), payload}.then(func(reply any) (err error) {
		receivers, err = redis.Int64(reply, nil)
		return malformed(err)
	}))
	return receivers, err
}

// Subscription receives the announcements of one queue.
//
// The server drops announcements while the connection is down, and if the
// receiver is too slow. So a subscriber compares the Prev of each announcement with
// the last ID that it saw, and reads missed records from the log.
type Subscription = redisconn.Subscription

// Subscribe returns after the server has confirmed the subscription. It receives
// each later announcement.
func (c *Client) Subscribe(ctx context.Context, queue string) (*Subscription, error) {
	if err := keyspace.CheckQueue(queue); err != nil {
		return nil, err
	}
	return c.conns.Subscribe(ctx, keyspace.Events(queue), "feed:"+queue)
}

// RequestArchiving asks the stream's archiver, which may run in any process, to archive
// immediately.
func (l *Log) RequestArchiving(ctx context.Context) error {
	return l.exec(ctx, "request archiving of", command{"PUBLISH", keyspace.ArchiveChannel, string(l.stream)}, nil)
}

// ArchiveRequests calls f for each [Log.RequestArchiving], until the connection fails or ctx ends.
func (c *Client) ArchiveRequests(ctx context.Context, f func(keyspace.StreamName)) error {
	sub, err := c.conns.Subscribe(ctx, keyspace.ArchiveChannel, "archiverequests")
	if err != nil {
		return err
	}
	defer sub.Close()
	for {
		name, err := sub.Receive(ctx)
		if err != nil {
			return err
		}
		f(keyspace.StreamName(name))
	}
}
