package runtime

import (
	"context"
	"slices"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/redislog"
	"github.com/evtlog/evtlog/internal/supervise"
)

// pausedGroupsEvery is the time between two reads of the set of groups that are paused in
// every process.
const pausedGroupsEvery = time.Second

// pausedGroupsSpec is the component that pauses and resumes the members of this process as
// (*redislog.Log).SetPaused says. While Redis does not answer they stay as they are.
func (rt *Runtime) pausedGroupsSpec() supervise.Spec {
	logs := map[evtlog.StreamName]*redislog.Log{}
	for _, m := range rt.consumers {
		logs[m.plan.Stream] = m.redis
	}
	return supervise.Spec{Name: "redis/pausedgroups", Run: func(ctx context.Context, ready func()) error {
		ready()
		for supervise.Wait(ctx, pausedGroupsEvery) == nil {
			for stream, log := range logs {
				if groups, err := log.PausedGroups(ctx); err == nil {
					rt.followPauses(stream, groups)
				}
			}
		}
		return nil
	}}
}

// followPauses pauses the members of the paused groups of a stream, and resumes all other members.
func (rt *Runtime) followPauses(stream evtlog.StreamName, paused []string) {
	for _, m := range rt.consumers {
		if m.plan.Stream == stream {
			m.change(func(r *pauseReasons) { r.everywhere = slices.Contains(paused, m.plan.Group) })
		}
	}
}
