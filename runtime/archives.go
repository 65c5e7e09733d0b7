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

// flushArchive archives the records and dead letters that are only in Redis. Later calls return the
// result of the first one.
func (s *Stream) flushArchive(ctx context.Context) error {
	if !s.archives() {
		return nil
	}
	if s.flushing.Swap(true) {
		select {
		case <-s.flushed:
			return s.flushErr
		case <-ctx.Done():
			return nil // the first call reports the result
		}
	}
	defer close(s.flushed)
	if err := sideBySide([]*Stream{s, s.Dead()}, func(s *Stream) error { return s.archiver.Flush(ctx) }); err != nil {
		s.flushErr = fmt.Errorf("runtime: stop: the newest records of %s may be only in redis; the next start archives them: %w", s.name, err)
	}
	return s.flushErr
}

// sideBySide calls do for all streams at once, and joins the errors.
func sideBySide(streams []*Stream, do func(*Stream) error) error {
	errs := make([]error, len(streams))
	var all sync.WaitGroup
	for i, s := range streams {
		all.Go(func() { errs[i] = do(s) })
	}
	all.Wait()
	return errors.Join(errs...)
}

// prepareEvery is the time between two checks whether Redis has restarted. They send no command.
const prepareEvery = time.Second

// prepareReads makes an empty read at the start and after each restart of Redis, until the runtime
// ends. The first read after a restart needs the archive, which may be away when a caller makes it.
func (s *Stream) prepareReads() {
	for prepared := int64(-1); s.ended.Err() == nil; _ = supervise.Wait(s.ended, prepareEvery) {
		if restarts := s.redis.Restarts(); restarts != prepared {
			prepared = restarts
			for _, err := range s.reader.Read(s.ended, evtlog.Window{After: evtid.Max}) {
				if err != nil {
					prepared = -1
				}
			}
		}
	}
}
