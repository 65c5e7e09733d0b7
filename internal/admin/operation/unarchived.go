package operation

import (
	"context"
	"fmt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/runtime"
)

// NeverArchived returns the accessible streams that have records in Redis, but that no process has
// ever archived. It skips the streams for which isKnown returns true.
func (sys *System) NeverArchived(ctx context.Context, isKnown func(evtlog.StreamName) bool) (found []evtlog.StreamName, _ error) {
	rt, err := sys.Runtime(ctx)
	if err != nil {
		return nil, err
	}
	names, err := rt.List(ctx, "")
	if err != nil {
		return nil, err
	}
	for _, name := range names {
		if isKnown(name) || !sys.CanAccess(name) {
			continue
		}
		info, err := withStream(ctx, sys, name, func(s *runtime.Stream) (runtime.StreamInfo, error) { return s.Admin().Info(ctx) })
		if err != nil {
			return found, err
		}
		if info.Length > 0 && info.Archived.IsZero() {
			found = append(found, name)
		}
	}
	return found, nil
}

// NeverArchivedWarning explains why a backup omits a result of [System.NeverArchived].
func NeverArchivedWarning(name evtlog.StreamName) string {
	return fmt.Sprintf("stream %s exists only in Redis, because it has never been archived; serve or open the stream with this archive, and take another backup", name)
}
