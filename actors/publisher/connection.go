package publisher

import (
	"context"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redislog"
)

// conn is a connection for appends. *redislog.Writer implements it: commands are
// encoded, flushed together, and replied to in order.
type conn interface {
	Append(id evtid.ID, fields []evtlog.Field)
	AppendAtomic(a *redislog.Atomic, floor evtid.ID)
	Publish(payload []byte)
	Time()
	Wait(replicas int, timeout time.Duration)
	Flush() error
	Await(d time.Duration) bool
	ReceiveAppend(id evtid.ID) error
	ReceiveAtomic(a *redislog.Atomic) error
	ReceiveInt() (int64, error)
	ReceiveTime() (time.Time, error)
	Lookup(ids ...evtid.ID) (redislog.Lookup, error)
	Probe() error
	Token() string
	Void(token string) error
	Close() error
}

// dialer makes a connection for appends to one stream.
type dialer func(ctx context.Context) (conn, error)

func dialLog(log *redislog.Log) dialer {
	return func(ctx context.Context) (conn, error) {
		w, err := log.NewWriter(ctx)
		if err != nil {
			return nil, err
		}
		return w, nil
	}
}
