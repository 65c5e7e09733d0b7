package runtime

import (
	"context"
	"slices"
	"time"

	"github.com/evtlog/evtlog/internal/engine/supervise"
)

// secondRedisInterval is the time between two cycles of the actor "redis/exclusive".
const secondRedisInterval = 2 * time.Second

// secondRedisSpec returns the actor that is degraded while another Redis writes to one of the runtime's
// archives. Busy streams notice that by themselves. To cover the others at a constant cost, each cycle
// compares one stream with its archive.
func (rt *Runtime) secondRedisSpec() supervise.Spec {
	turn := 0
	return supervise.Periodic("redis/exclusive", secondRedisInterval, func(ctx context.Context) error {
		streams := slices.DeleteFunc(rt.Streams(), func(s *Stream) bool { return !s.mayShareArchive() })
		if len(streams) == 0 {
			return nil
		}
		turn++
		_ = streams[turn%len(streams)].recovery.CheckWatermark(ctx) // other components report an outage
		for _, s := range streams {
			if err := s.recovery.SecondRedisErr(); err != nil {
				return err
			}
		}
		return nil
	})
}

// mayShareArchive reports whether the stream has an archive that can also receive records from another
// Redis, or from this Redis after a data loss. Neither can happen to the archive of a data directory
// with the in-process Redis.
func (s *Stream) mayShareArchive() bool {
	isPrivate := s.rt.inProcess() && s.archive == s.rt.cfg.Archive
	return s.archive != nil && !isPrivate
}
