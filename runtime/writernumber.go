package runtime

import (
	"context"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog/internal/redislog"
	"github.com/evtlog/evtlog/internal/supervise"
)

// renewEvery is the time between two renewals of the writer number, a third of its term.
const renewEvery = 10 * time.Second

// writerNumber returns the writer number of the process. The first writer takes it, so that a
// process that only reads changes nothing in Redis.
func (rt *Runtime) writerNumber(ctx context.Context) (number *redislog.WriterNumber, err error) {
	rt.numbering.Lock()
	defer rt.numbering.Unlock()
	if rt.number != nil {
		return rt.number, nil
	}
	if number, err = rt.client.TakeWriterNumber(ctx, rt.cfg.Node); err != nil {
		return nil, err
	}
	rt.number = number
	return number, rt.system.Start(ctx, numberSpec(number))
}

// numberSpec renews the writer number of the process, and releases it at the end. A writer
// that finds it expired renews it too, so a failed renewal stops nothing by itself.
func numberSpec(number *redislog.WriterNumber) supervise.Spec {
	type renew struct{}
	return supervise.Spec{Name: "redis/writernumber", New: func(self *supervise.Self) actor.Actor {
		return actor.ReceiveFunc(func(c actor.Context) {
			switch c.Message().(type) {
			case *actor.Started:
				self.Ready()
				self.After(renewEvery, renew{})
			case renew:
				self.Repeat(renewEvery, renew{}, number.Renew(self.Context()))
			case *actor.Stopping: // after all writers
				ctx, cancel := context.WithTimeout(context.Background(), time.Second)
				defer cancel()
				_ = number.Release(ctx) // or it is free after its term
			}
		})
	}}
}
