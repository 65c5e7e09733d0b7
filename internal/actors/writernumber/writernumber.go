// Package writernumber implements the actor "redis/writernumber", which holds this process's writer number.
//
// Every ID contains the number of its writer, so that two processes do not generate the same ID. A
// process leases its number from Redis, renews the lease while it runs, and releases the lease on shutdown.
package writernumber

import (
	"context"
	"sync"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// Holder holds the number of one runtime. Set the exported fields before the first use. It is safe for
// concurrent use.
type Holder struct {
	Client *redislog.Client
	System *supervise.System
	// Node is the argument of [redislog.Client.TakeWriterNumber].
	Node int

	mu     sync.Mutex
	number *redislog.WriterNumber // nil until Get has succeeded
}

// Get returns the number that makes this process's IDs unique. The number is leased on
// first use, so that a process that only reads changes nothing in Redis.
func (h *Holder) Get(ctx context.Context) (*redislog.WriterNumber, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.number != nil {
		return h.number, nil
	}
	number, err := h.Client.TakeWriterNumber(ctx, h.Node)
	if err != nil {
		return nil, err
	}
	h.number = number
	return number, h.System.Start(ctx, spec(number))
}

// spec returns the actor that renews the lease of the writer number and releases it on
// shutdown. A failed renewal is not fatal, because a publisher renews an expired lease itself.
func spec(number *redislog.WriterNumber) supervise.Spec {
	type renew struct{}
	return supervise.Spec{Name: "redis/writernumber", New: func(self *supervise.Self) actor.Actor {
		return actor.ReceiveFunc(func(c actor.Context) {
			switch c.Message().(type) {
			case *actor.Started:
				self.Ready()
				self.After(number.Lease.RenewInterval(), renew{})
			case renew:
				self.Repeat(number.Lease.RenewInterval(), renew{}, number.Renew(self.Context()))
			case *actor.Stopping: // after all writers
				number.Lease.Release(self.Context())
			}
		})
	}}
}
