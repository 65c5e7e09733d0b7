package recovery

import (
	"testing"
	"time"

	"github.com/evtlog/evtlog/internal/redis/redislog"
)

func TestRollbacksRevealSecondRedis(t *testing.T) {
	type rollback struct {
		found    redislog.Phase
		restarts int64
	}
	const ready, checking, missing, diverged = redislog.Ready, redislog.Checking, redislog.Missing, redislog.Diverged
	for name, test := range map[string]struct {
		history []rollback
		want    bool
	}{
		"wipes with late writes":     {[]rollback{{missing, 1}, {ready, 1}, {missing, 1}, {ready, 1}}, false},
		"failovers with late writes": {[]rollback{{checking, 2}, {ready, 2}, {checking, 3}, {ready, 3}}, false},
		"an interrupted rollback":    {[]rollback{{ready, 1}, {diverged, 1}, {diverged, 1}}, false},
		"foreign records":            {[]rollback{{ready, 1}, {ready, 1}}, true},
		"foreign group positions":    {[]rollback{{missing, 1}, {checking, 1}, {checking, 1}}, true},
	} {
		var r rollbacks
		now := time.Now()
		for _, b := range test.history {
			r.add(b.found, b.restarts, now)
		}
		if got := r.revealSecondRedis(now); got != test.want {
			t.Errorf("%s: got %t, want %t", name, got, test.want)
		}
		if r.revealSecondRedis(now.Add(secondRedisTimeout)) {
			t.Errorf("%s: the report does not end", name)
		}
	}
}
