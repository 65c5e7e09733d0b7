package redislog

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/gomodule/redigo/redis"
)

// brokenReportTTL is how long a report outlives its cause or its process.
const brokenReportTTL = 10 * time.Second

// ReportBrokenEntities stores why a key or view cannot be rebuilt, for tools that cannot ask this
// process. Repeat the call every second while the fault lasts.
func (l *Log) ReportBrokenEntities(ctx context.Context, report string) error {
	cmd := command{"SET", BrokenEntitiesKey(l.stream), fmt.Sprintf("%.2000s", report), "PX", millis(brokenReportTTL)}
	return l.exec(ctx, "report the broken entities of", cmd, nil)
}

// BrokenEntities returns the newest report of any process, or "".
func (l *Log) BrokenEntities(ctx context.Context) (string, error) {
	return query(ctx, l, "look for broken entities of", command{"GET", BrokenEntitiesKey(l.stream)}, func(reply any, err error) (string, error) {
		report, err := redis.String(reply, err)
		if errors.Is(err, redis.ErrNil) {
			return "", nil
		}
		return report, err
	})
}
