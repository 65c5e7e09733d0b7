// Package exclusive implements the actor "redis/exclusive", which is degraded while a second Redis writes
// to one of the runtime's archives.
//
// Busy streams notice a second Redis by themselves. To cover the others at a constant cost, each cycle
// compares one stream with its archive.
package exclusive

import (
	"context"
	"time"

	"github.com/evtlog/evtlog/internal/engine/supervise"
)

// interval is the time between two cycles.
const interval = 2 * time.Second

// Stream compares one stream with its archive. Package recovery implements it, and documents the methods.
type Stream interface {
	CheckWatermark(context.Context) error
	SecondRedisErr() error
}

// Spec returns the specification of the actor. list must return the streams in a stable order.
func Spec(list func() []Stream) supervise.Spec {
	turn := 0
	return supervise.Periodic("redis/exclusive", interval, func(ctx context.Context) error {
		turn++
		return check(ctx, list(), turn)
	})
}

func check(ctx context.Context, streams []Stream, turn int) error {
	if len(streams) == 0 {
		return nil
	}
	_ = streams[turn%len(streams)].CheckWatermark(ctx) // other components report an outage
	for _, s := range streams {
		if err := s.SecondRedisErr(); err != nil {
			return err
		}
	}
	return nil
}
