package doctor

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/evtlog/evtlog"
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

// checkUnlessWaiting calls checkStream, unless that would run a recovery or wait for one. For such a
// stream, it reports what the stream is waiting for. fault is the stream's entry in recoveryFaults.
func (s Subject) checkUnlessWaiting(ctx context.Context, stream *runtime.Stream, fault error, required bool) ([]Diagnosis, error) {
	status, err := stream.Admin().RecoveryStatus(ctx)
	if err != nil {
		return nil, err
	}
	isWaiting := status.Reason != ""
	if isWaiting && status.Fault == nil {
		status.Fault = fault
	}
	loadsOnFirstUse := s.Redis.URL == redislog.InProcessURL
	if status.Fault != nil || isWaiting && !loadsOnFirstUse {
		return []Diagnosis{diagnoseRecovery(stream.Name().String(), status)}, nil
	}
	return checkStream(ctx, s.System, stream, required)
}

// diagnoseRecovery evaluates a stream that is waiting, or whose archive has a fault.
func diagnoseRecovery(name string, s runtime.RecoveryStatus) Diagnosis {
	check := "recovery " + name
	switch {
	case s.Reason == "":
		return failedWith("archived "+name, s.Fault)
	case s.Fault != nil:
		return failedWith(check, fmt.Errorf("the stream needs recovery (%s), which is blocked: %w", s.Reason, s.Fault))
	}
	return Diagnosis{
		Check: check, State: Warning,
		Detail: fmt.Sprintf("the stream needs recovery (%s), and is waiting for a process that has the archive", s.Reason),
		Next:   "check that the archive is available, and that a server or program has opened the stream for writing with it",
	}
}
