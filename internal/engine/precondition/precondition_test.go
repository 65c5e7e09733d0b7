package precondition

import (
	"errors"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/streamtest"
)

func TestTrimmedRecordsCountOnlyIfTheyAreArchived(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	s := streamtest.Committed(t, srv)
	archived, unarchived := s.Append(), s.Write().ID
	srv.Do("XTRIM", streamtest.Name.Key(), "MAXLEN", "0")
	stream := Stream{Redis: s.Redis, Archive: s.Archive, Reader: s.Reader, Recovery: s.Recovery}
	log := stream.LogFor(&redislog.AtomicRequest{})

	last, err := log.Last(t.Context(), evtlog.ID{}, evtlog.Record{})
	if err != nil || last.ID != archived {
		t.Errorf("the last record is %s, %v; want %s", last.ID, err, archived)
	}
	for id, want := range map[evtlog.ID]bool{archived: false, unarchived: true} {
		lost, err := log.Lost(t.Context(), id, s.State().Epoch)
		if err != nil || lost != want {
			t.Errorf("Lost(%s) = %t, %v; want %t", id, lost, err, want)
		}
	}
	if _, err := log.Lost(t.Context(), archived, "an earlier epoch"); !errors.Is(err, evtlog.ErrRecovering) {
		t.Errorf("in another epoch: %v, want ErrRecovering", err)
	}
}
