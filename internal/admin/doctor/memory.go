package doctor

import (
	"context"
	"errors"
	"fmt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
)

// checkMemory checks the in-process Redis. The check fails while appends are rejected for lack of memory.
func checkMemory(ctx context.Context, redis *redislog.Client, health runtime.Health) Diagnosis {
	const check = "memory"
	for _, c := range health.Components {
		if c.State == notice.Degraded && errors.Is(c.Err, evtlog.ErrOutOfMemory) {
			return failedWith(check, c.Err)
		}
	}
	memory, err := redis.Memory(ctx)
	if err != nil {
		return failedWith(check, err)
	}
	return Diagnosis{Check: check, State: OK, Detail: fmt.Sprintf("the in-process Redis uses %d of %d MiB", memory.Used>>20, memory.Limit>>20)}
}
