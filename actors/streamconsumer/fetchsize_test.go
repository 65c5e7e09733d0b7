package streamconsumer

import (
	"context"
	"strings"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// sizeCheckingReader fails the test if a read returns more than fetchBytes.
type sizeCheckingReader struct {
	groupReader
	t *testing.T
}

func (r sizeCheckingReader) check(records []redislog.Entry, err error) ([]redislog.Entry, error) {
	if size := sizeOfRecords(records); size > fetchBytes {
		r.t.Errorf("a read returned %d records of %d bytes, want at most %d bytes", len(records), size, fetchBytes)
	}
	return records, err
}

func (r sizeCheckingReader) Receive() ([]redislog.Entry, error) {
	return r.check(r.groupReader.Receive())
}

func (r sizeCheckingReader) ReadPending(catchUp bool, after evtid.ID, count int) ([]redislog.Entry, error) {
	return r.check(r.groupReader.ReadPending(catchUp, after, count))
}

func TestLargeRecordsAreFetchedInSmallReads(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	value := evtlog.F("v", strings.Repeat("x", 500_000))
	ids := make([]evtid.ID, 20)
	for i := range ids {
		ids[i] = w.mint()
		w.put(w.log, ids[i], value)
	}
	w.abandon("a", len(ids)/2)
	var handled journal
	w.start("a", handled.handle, func(_ *Config, p *ports) {
		dial := p.dial
		p.dial = func(ctx context.Context, name string) (groupReader, error) {
			reader, err := dial(ctx, name)
			return sizeCheckingReader{reader, t}, err
		}
	})
	wait.For(t, "the pending and the new records", func() bool { return handled.len() >= len(ids) })
	equalIDs(t, "handled", handled.ids(), ids)
}

func TestFetchSizeFollowsTheLastRead(t *testing.T) {
	t.Parallel()
	var estimate sizeEstimate
	for _, c := range []struct{ recordBytes, want int }{{500_000, 4}, {100, 100}, {2 * fetchBytes, 1}, {0, 100}} {
		record := evtlog.Record{Fields: []evtlog.Field{{Value: strings.Repeat("x", c.recordBytes)}}}
		estimate.observe([]redislog.Entry{{Record: record}, {Record: record}})
		if got := estimate.limit(100, fetchBytes); got != c.want {
			t.Errorf("after records of %d bytes, a read asks for %d, want %d", c.recordBytes, got, c.want)
		}
	}
}
