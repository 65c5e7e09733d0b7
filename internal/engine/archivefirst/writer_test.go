package archivefirst_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/internal/engine/archivefirst"
	"github.com/evtlog/evtlog/internal/engine/logreader"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/streamtest"
)

// fixture is a Writer whose archive runs a test's code around its next append.
type fixture struct {
	archive.Archive
	t      *testing.T
	stream *streamtest.Stream
	writer *archivefirst.Writer
	// around must call store for the records to be stored. Its result is that of the append.
	around   func(store func()) error
	probeErr error
}

func newFixture(t *testing.T) *fixture {
	f := &fixture{Archive: archivetest.NewMemory(), t: t}
	stream, cfg := streamtest.ArchiveFirst(t, f, func(context.Context) error { return f.probeErr })
	writer, err := archivefirst.NewWriter(t.Context(), cfg)
	f.must(err)
	t.Cleanup(func() { _ = writer.Close() })
	f.stream, f.writer = stream, writer
	return f
}

func (f *fixture) Append(ctx context.Context, stream evtlog.StreamName, prev evtid.ID, records []evtlog.Record) (watermark evtid.ID, err error) {
	around := f.around
	f.around = nil
	if around == nil {
		return f.Archive.Append(ctx, stream, prev, records)
	}
	err = around(func() {
		watermark, err = f.Archive.Append(ctx, stream, prev, records)
		f.must(err)
	})
	return watermark, err
}

func (f *fixture) must(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

// id returns the nth ID. The IDs lie in the future, so that their idempotency windows are open.
func id(n int) evtid.ID {
	if n == 0 {
		return evtid.ID{}
	}
	id, _ := evtid.Before(time.Date(2090, 1, 1, 0, 0, n, 0, time.UTC))
	return id
}

// request returns the append of record n to one key, whose last record must be ifLast.
func request(n, ifLast int, idempotencyKey string) *redislog.AtomicRequest {
	a := &redislog.AtomicRequest{
		Precondition: evtlog.Precondition{IfLast: new(id(ifLast)), IdempotencyKey: idempotencyKey}, Key: "a", Window: time.Hour,
		Records: []evtlog.Record{{ID: id(n), Fields: []evtlog.Field{evtlog.F(evtlog.KeyField, "a")}}},
	}
	if idempotencyKey != "" {
		a.Tag = wire.NewIdempotencyTag(a.Key, idempotencyKey, a.Records)
		a.Records[0].Fields = append(a.Records[0].Fields, a.Tag.Field())
	}
	return a
}

const rejected, uncertain redislog.Outcome = "rejected", "uncertain"

// flush sends the requests in one flush, and checks that each has the wanted outcome.
func (f *fixture) flush(want redislog.Outcome, requests ...*redislog.AtomicRequest) {
	f.t.Helper()
	for _, a := range requests {
		f.writer.AppendAtomic(a, redislog.Verification{}, evtid.ID{})
	}
	f.must(f.writer.Flush())
	for i, a := range requests {
		reply, err := f.writer.ReceiveAtomic(a)
		switch {
		case errors.As(err, new(*evtlog.RejectedError)):
			reply.Outcome = rejected
		case errors.As(err, new(*evtlog.UncertainError)):
			reply.Outcome = uncertain
		}
		if reply.Outcome != want {
			f.t.Fatalf("append %d of the flush: got %s (%v), want %s", i, reply.Outcome, err, want)
		}
	}
}

func (f *fixture) expectInRedis(want ...evtid.ID) {
	f.t.Helper()
	page, _, err := f.stream.Redis.Page(f.t.Context(), evtid.ID{}, evtid.Max, 10)
	f.must(err)
	if !slices.EqualFunc(page, want, func(r evtlog.Record, id evtid.ID) bool { return r.ID == id }) {
		f.t.Fatalf("Redis contains %v, want %v", page, want)
	}
}

func TestRedisReceivesARecordOnlyAfterTheArchive(t *testing.T) {
	f := newFixture(t)
	f.around = func(store func()) error {
		store()
		f.expectInRedis()
		return nil
	}
	f.flush(redislog.Written, request(1, 0, ""))
	f.expectInRedis(id(1))
	if published := f.stream.State().Published; published != id(1) {
		t.Errorf("the published watermark is %q", published)
	}
}

func TestReadersSeeAFlushOnlyOnceRedisHasIt(t *testing.T) {
	f := newFixture(t)
	expectEnd := func(want evtid.ID) {
		last, err := logreader.LastID(t.Context(), f.stream.Reader.ReadVisible, "")
		f.must(err)
		end, _, err := f.stream.Reader.VisibleEnd(t.Context())
		f.must(err)
		if last != want || end != want {
			t.Errorf("the last record is %q and the end is %q, want %q", last, end, want)
		}
	}
	f.flush(redislog.Written, request(1, 0, ""))
	f.around = func(store func()) error {
		store()
		expectEnd(id(1))
		return nil
	}
	f.flush(redislog.Written, request(2, 1, ""))
	expectEnd(id(2))
}

func TestRecoveryWaitsForAFlush(t *testing.T) {
	f := newFixture(t)
	before := f.stream.State()
	f.around = func(store func()) error {
		store()
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		defer cancel()
		if _, err := f.stream.Recovery.Sync(ctx); err == nil {
			t.Error("a recovery ran in the middle of the flush")
		}
		return nil
	}
	f.flush(redislog.Written, request(1, 0, ""))
	if !f.stream.State().Continues(before) {
		t.Error("Redis was rolled back")
	}
}

func TestFullDiskRejectsTheWholeFlush(t *testing.T) {
	f := newFixture(t)
	f.around = func(func()) error { return evtlog.ErrNoSpace }
	duplicate, conflicting := request(2, 0, "k"), request(3, 0, "")
	f.flush(rejected, request(1, 0, "k"), duplicate, conflicting)
	f.expectInRedis()
	f.flush(redislog.Written, request(4, 0, "k"))
}

func TestUncertainFlushThatWasStoredCountsAfterwards(t *testing.T) {
	f := newFixture(t)
	f.flush(redislog.Written, request(1, 0, ""))
	f.around = func(store func()) error {
		store()
		f.probeErr = errors.New("sync failed")
		return f.probeErr
	}
	f.flush(uncertain, request(2, 1, "k"))
	f.flush(rejected, request(3, 1, "k"))
	f.probeErr = nil
	f.flush(redislog.Duplicate, request(4, 1, "k"))
	f.flush(redislog.Verify, request(5, 1, ""))
}

func TestAppendSucceedsIfOnlyRedisMissesIt(t *testing.T) {
	f := newFixture(t)
	f.around = func(store func()) error {
		store()
		return f.stream.Redis.Epoch().End(t.Context())
	}
	f.flush(redislog.Written, request(1, 0, "k"))
	f.expectInRedis()
	f.flush(redislog.Duplicate, request(2, 0, "k"))
	f.flush(redislog.Conflict, request(3, 0, ""))
	f.flush(redislog.Written, request(4, 1, ""))
}

func TestDroppedRecordIsNeverTrustedAsTheLast(t *testing.T) {
	f := newFixture(t)
	f.flush(redislog.Written, request(1, 0, ""))
	f.must(f.Drop(t.Context(), streamtest.Name, archive.Floor{Deleted: id(1)}))
	loadedBeforeTheDrop := request(3, 1, "")
	loadedBeforeTheDrop.ReadThrough = id(1)
	f.flush(redislog.Verify, request(2, 1, ""), loadedBeforeTheDrop)
	loadedAfterTheDrop := request(4, 0, "")
	loadedAfterTheDrop.ReadThrough = id(1)
	f.flush(redislog.Written, loadedAfterTheDrop)
}
