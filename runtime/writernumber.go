package runtime

import (
	"context"
	"log/slog"
	"time"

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
	return number, rt.system.Start(ctx, numberSpec(number, rt.cfg.Logger))
}

// numberSpec renews the writer number of the process, and releases it at the end. A writer
// that finds it expired renews it too, so a failed renewal stops nothing by itself.
func numberSpec(number *redislog.WriterNumber, log *slog.Logger) supervise.Spec {
	return supervise.Spec{Name: "redis/writernumber", Run: func(ctx context.Context, ready func()) error {
		ready()
		for supervise.Wait(ctx, renewEvery) == nil {
			err := number.Renew(ctx)
			if err != nil && ctx.Err() == nil {
				log.Warn("the writer number was not renewed", "number", number.Number(), "error", err)
			}
			supervise.Report(ctx, err)
		}
		// All writers have stopped. If this fails, the number is free after its term.
		release, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
		defer cancel()
		_ = number.Release(release)
		return nil
	}}
}
