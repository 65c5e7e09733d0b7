package archiver

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// busyLog is the Log of a stream in which another record is archived and published before each read of a batch.
type busyLog struct {
	Log
	fixture *fixture
	other   *worker
}

func (l busyLog) ReadBatch(ctx context.Context, after evtid.ID, n int) (redislog.Batch, error) {
	if l.fixture.appended > 100 {
		return redislog.Batch{}, errors.New("the cycle keeps starting again")
	}
	for range 2 { // the archive would accept a single batch again, as a retry
		l.fixture.append(1)
		if err := l.other.archiveRest(ctx, id(l.fixture.appended)); err != nil {
			return redislog.Batch{}, err
		}
	}
	return l.Log.ReadBatch(ctx, after, n)
}

func TestCycleTrimsWhileThePublisherKeepsArchiving(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.append(10)
	a := w.archiver(Config{Keep: evtlog.Keep{Last: 1, Exact: true}}, busyLog{Log: w.log, fixture: w, other: w.archiver(Config{}, nil)})
	if err := a.regularCycle(t.Context()); err != nil {
		t.Fatal(err)
	}
	if oldest := w.inRedis()[0]; oldest.Less(id(10)) {
		t.Errorf("Redis still contains %s", oldest)
	}
}

func TestBytesThatThePublisherStoredBringTheTrimForward(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	a := w.archiver(Config{Keep: evtlog.Keep{Last: 1, Exact: true}, Interval: time.Hour}, nil)
	run(t, a)
	if err := a.ArchiveAndTrim(t.Context()); err != nil { // waits for the first cycle to end
		t.Fatal(err)
	}
	w.append(10)
	large := evtlog.Record{ID: id(10), Fields: []evtlog.Field{evtlog.F("pad", strings.Repeat("x", maxCycleBytes))}}
	a.NoteStored(id(9), []evtlog.Record{large}, time.Millisecond)
	wait.For(t, "the trim", func() bool { return len(w.inRedis()) == 1 })
}
