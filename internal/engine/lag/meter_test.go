package lag

import (
	"testing"

	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/streamtest"
)

func TestLagIncludesTrimmedRecordsButNoUnarchivedOnes(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	s := streamtest.Committed(t, srv)
	read, oldest := s.Append(), s.Append()
	s.Append()
	s.Write()
	srv.Do("XGROUP", "CREATE", streamtest.Name.Key(), "g", read.Entry())
	srv.Do("XTRIM", streamtest.Name.Key(), "MAXLEN", "1")
	meter := Meter{Redis: s.Redis, Reader: s.Reader, Recovery: s.Recovery, HasArchive: true}
	lags, err := meter.Measure(t.Context())
	if err != nil || len(lags) != 1 {
		t.Fatalf("got %+v, %v; want one group", lags, err)
	}
	if got := lags[0]; got.Records != 2 || got.Oldest != oldest || !got.Exact {
		t.Errorf("got %+v, want exactly 2 records from %s", got, oldest)
	}
}
