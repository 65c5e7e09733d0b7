package runtime

import (
	"context"
	"fmt"
	"slices"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/engine/logreader"
)

// scheduledStreams returns the open streams whose entities have deadlines.
func (rt *Runtime) scheduledStreams() []*Stream {
	return slices.DeleteFunc(rt.Streams(), func(s *Stream) bool { return s.scheduler.Load() == nil })
}

// onClockAdvance does the work that becomes due when a test advances the clock.
func (rt *Runtime) onClockAdvance(ctx context.Context) error {
	for _, s := range rt.scheduledStreams() {
		s.activity.Touch() // a sleeping scheduler has set its alarm in real time
	}
	return rt.removeAgedRecords(ctx)
}

// drainDeadlines fires the deadlines that have passed. For each stream with deadlines, it returns the
// ID that was the newest before it fired that stream's deadlines.
func (rt *Runtime) drainDeadlines(ctx context.Context) (ends []evtlog.ID, err error) {
	for _, s := range rt.scheduledStreams() {
		end, err := s.drainDeadlines(ctx)
		if err != nil {
			return nil, fmt.Errorf("cannot drain the deadlines of %s: %w", s.name, err)
		}
		ends = append(ends, end)
	}
	return ends, nil
}

func (s *Stream) drainDeadlines(ctx context.Context) (end evtlog.ID, err error) {
	end, err = logreader.LastID(ctx, s.reader.ReadKey, "")
	if err != nil {
		return end, err
	}
	if s.archive != nil && !end.IsZero() { // the scheduler reads only archived records
		if err := s.WaitArchived(ctx, end); err != nil {
			return end, err
		}
	}
	return end, s.scheduler.Load().Drain(ctx)
}
