package runtime

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/supervise"
)

// flushArchives archives the records that are only in Redis, for all streams side by side. Later
// calls return the result of the first one.
func (rt *Runtime) flushArchives(ctx context.Context) error {
	if rt.flushing.Swap(true) {
		select {
		case <-rt.flushed:
			return rt.flushErr
		case <-ctx.Done():
			return nil // the first call reports the result
		}
	}
	defer close(rt.flushed)
	errs := make([]error, len(rt.archived))
	var all sync.WaitGroup
	for i, l := range rt.archived {
		if l.flush == nil {
			continue
		}
		all.Go(func() {
			if err := l.flush(ctx); err != nil {
				errs[i] = fmt.Errorf("runtime: stop: the newest records of %s may be only in redis; the next start archives them: %w", l.name, err)
			}
		})
	}
	all.Wait()
	rt.flushErr = errors.Join(errs...)
	return rt.flushErr
}

// prepareEvery is the time between two checks whether Redis has restarted. They send no command.
const prepareEvery = time.Second

// prepareReads makes an empty read at the start and after each restart of Redis, until the runtime
// ends. The first read after a restart needs the archive, which may be away when a caller makes it.
func (l *Log) prepareReads() {
	for prepared := int64(-1); l.ended.Err() == nil; _ = supervise.Wait(l.ended, prepareEvery) {
		if restarts := l.redis.Restarts(); restarts != prepared {
			prepared = restarts
			for _, err := range l.reader.Read(l.ended, evtlog.Window{After: evtid.Max}) {
				if err != nil {
					prepared = -1
				}
			}
		}
	}
}
