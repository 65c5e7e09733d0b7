package lossdetector_test

import (
	"context"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/actors/lossdetector"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// racingLog simulates one append between the two round trips of Info, so that the counts are newer
// than Newest.
type racingLog struct {
	*redislog.Log
	append func()
}

func (s *racingLog) Info(ctx context.Context) (redislog.StreamInfo, error) {
	before, err := s.Log.Info(ctx)
	if err != nil || s.append == nil {
		return before, err
	}
	s.append()
	s.append = nil
	info, err := s.Log.Info(ctx)
	info.Newest = before.Newest
	return info, err
}

func TestAnAppendDuringACheckIsNoLoss(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	stream := &racingLog{Log: w.log}
	d := lossdetector.New(feed, stream, nil, w.observe)
	write := func(n int) {
		w.write(n, n+1)
		d.Committed(w.records[n].ID)
	}
	stream.append = func() { write(10) }
	if err := d.Check(t.Context()); err != nil {
		t.Fatal(err)
	}
	write(11)
	if _, err := w.log.TrimThrough(t.Context(), w.records[10].ID, evtid.ID{}); err != nil {
		t.Fatal(err)
	}
	if err := d.Check(t.Context()); err != nil || len(w.lost) > 0 {
		t.Errorf("reported %+v after a trim; error: %v", w.lost, err)
	}
}

// pagedLog calls beforePage before it reads each page.
type pagedLog struct {
	stubbedLog
	beforePage func(after evtid.ID)
}

func (p pagedLog) Page(ctx context.Context, after, to evtid.ID, n int) ([]evtlog.Record, evtid.ID, error) {
	p.beforePage(after)
	return p.stubbedLog.Page(ctx, after, to, n)
}

func TestAFailoverDuringTheSearchHidesNoLoss(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	failOverOnce := func(after evtid.ID) {
		if w.detector.Postponed() && w.failovers == 0 && w.records[9].ID.Less(after) {
			w.server.Do("DEL", feed.Key())
			w.write(0, 10)
			w.failovers++
		}
	}
	w.detector = lossdetector.New(feed, pagedLog{stubbedLog{w.log, w}, failOverOnce}, w.arch, w.observe)
	w.check()
	w.write(10, 25)
	w.detector.Committed(w.records[29].ID) // this record is missing, which starts the search
	w.check()
	w.check()
	if len(w.lost) != 1 || w.lost[0].After != w.records[9].ID {
		t.Errorf("reported %+v; want one loss after %s", w.lost, w.records[9].ID)
	}
}
