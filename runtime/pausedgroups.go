package runtime

import (
	"context"
	"slices"
	"time"

	"github.com/evtlog/evtlog/internal/supervise"
)

// pausedGroupsEvery is the time between two reads of the set of groups that are paused in
// every process.
const pausedGroupsEvery = time.Second

// pausedGroupsSpec is the component that pauses and resumes the members of this process as
// (*redislog.Log).SetPaused says. While Redis does not answer they stay as they are.
func (s *Stream) pausedGroupsSpec() supervise.Spec {
	return supervise.Periodic("pausedgroups", pausedGroupsEvery, func(ctx context.Context) error {
		s.pausing.Lock()
		defer s.pausing.Unlock()
		paused, err := s.redis.PausedGroups(ctx)
		for _, c := range s.rt.Consumers() {
			if err == nil && c.group.stream == s {
				c.change(func(r *pauseReasons) { r.paused = slices.Contains(paused, c.group.name) })
			}
		}
		return nil
	})
}
