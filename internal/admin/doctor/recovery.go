package doctor

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/engine/bridge"
	"github.com/evtlog/evtlog/internal/engine/recovery"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
)

// recoveryFaults returns the faults that currently block recoveries in a server or program.
func recoveryFaults(health runtime.Health) map[evtlog.StreamName]error {
	faults := map[evtlog.StreamName]error{}
	for _, c := range health.Components {
		name, isRecovery := strings.CutSuffix(strings.TrimPrefix(c.Path, "stream/"), "/recovery")
		blocked, isBlocked := errors.AsType[*supervise.BlockedRecoveryError](c.Err)
		if isRecovery && isBlocked && c.State == notice.Recovering {
			faults[evtlog.StreamName(name)] = blocked.Fault
		}
	}
	return faults
}

// checkRecovery returns a diagnosis unless the stream is usable. fault is the stream's entry in
// recoveryFaults. The check changes nothing.
func (s Subject) checkRecovery(ctx context.Context, stream *runtime.Stream, fault error) (d Diagnosis, usable bool) {
	name := stream.Name().String()
	status, err := bridge.RecoveryStatus(ctx, stream)
	if err != nil {
		return failedWith("stream "+name, err), false
	}
	if status.Reason != "" && status.Fault == nil {
		status.Fault = fault
	}
	if s.Redis.URL == redislog.InProcessURL && status.Fault == nil { // this Redis loads each stream on first use
		return Diagnosis{}, true
	}
	return diagnoseRecovery(name, status)
}

func diagnoseRecovery(name string, s recovery.Status) (d Diagnosis, usable bool) {
	check := "recovery " + name
	switch {
	case s.Reason == "" && s.Fault == nil:
		return Diagnosis{}, true
	case s.Reason == "":
		return failedWith("archived "+name, s.Fault), false
	case s.Fault != nil:
		return failedWith(check, fmt.Errorf("the stream needs recovery (%s), which is blocked: %w", s.Reason, s.Fault)), false
	}
	return Diagnosis{
		Check: check, State: Warning,
		Detail: fmt.Sprintf("the stream needs recovery (%s), and is waiting for a process that has the archive", s.Reason),
		Next:   "check that the archive is available, and that a server or program has opened the stream for writing with it",
	}, false
}
