package doctor

import (
	"context"

	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// checkEntities reports a key or view that any running process has failed to rebuild.
func checkEntities(ctx context.Context, log *redislog.Log) []Diagnosis {
	report, err := log.BrokenEntities(ctx)
	if err != nil {
		return nil // checkStream reports Redis errors
	}
	if report == "" {
		return nil
	}
	return []Diagnosis{{
		Check: "entities " + log.Stream().String(), State: Warning, Detail: report,
		Next: `see "An entity or view cannot be rebuilt" in docs/operate/monitoring.md`,
	}}
}
