package console

import (
	"context"
	"errors"
	"iter"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

func idOf(n uint64) evtid.ID {
	id, _ := evtid.FromSnowflake(n)
	return id
}

// evenIDs is an endless log with a record at each even ID.
func evenIDs(budget *int) reverseReader {
	return func(after, to evtid.ID) iter.Seq2[evtlog.Record, error] {
		return func(yield func(evtlog.Record, error) bool) {
			for n := to.Snowflake() &^ 1; n > after.Snowflake(); n -= 2 {
				if *budget == 0 {
					yield(evtlog.Record{}, errBudget)
					return
				}
				*budget--
				if !yield(evtlog.Record{ID: idOf(n)}, nil) {
					return
				}
			}
		}
	}
}

func TestSpanCountsAreExactOrMarkedAsLowerBounds(t *testing.T) {
	rnd, spans := rand.New(rand.NewPCG(1, 2)), spanCache{}
	for range 300 {
		boundaries := make([]evtid.ID, 2+rnd.IntN(6))
		for i := range boundaries {
			boundaries[i] = idOf(rnd.Uint64N(100_000))
		}
		slices.SortFunc(boundaries, evtid.ID.Compare)
		budget := rnd.IntN(3000)
		err := spans.fill(evenIDs(&budget).countHole, boundaries, boundaries[0], boundaries[len(boundaries)-1], rnd.Int64N(80_000))
		for i, to := range boundaries[1:] {
			got, want := spans.sum(boundaries[i], to), int64(to.Snowflake()/2-boundaries[i].Snowflake()/2)
			if got.N > want || got.Exact && got.N != want || err == nil && !got.Exact {
				t.Fatalf("%+v of %d records, %v", got, want, err)
			}
		}
	}
}

func TestCountOfABillionStopsAtItsLimitAndReadsNothingTwice(t *testing.T) {
	spans, boundaries, budget := spanCache{}, []evtid.ID{{}, idOf(2e9)}, countLimit+1
	for range 3 {
		if err := spans.fill(evenIDs(&budget).countHole, boundaries, boundaries[0], boundaries[1], countLimit); !errors.Is(err, errLimit) || spans.sum(boundaries[0], boundaries[1]) != (count{N: countLimit}) {
			t.Fatalf("%+v, %v", spans.sum(boundaries[0], boundaries[1]), err)
		}
	}
}

func TestShrinkKeepsTheSum(t *testing.T) {
	var spans spanCache
	for i := range uint64(2 * maxSpans) {
		spans = append(spans, span{idOf(i), idOf(i + 1), spanRecords})
	}
	spans.shrink()
	if len(spans) > maxSpans/2 || spans.sum(idOf(0), idOf(2*maxSpans)) != (count{2 * maxSpans * spanRecords, true}) {
		t.Errorf("%d spans are left", len(spans))
	}
}

// wantCounts waits for the totals of a stream.
func (s site) wantCounts(after, stream string, archived, live int64) {
	s.t.Helper()
	wait.For(s.t, "the counts after "+after, func() bool {
		var got totals
		s.get("counts?stream="+stream, &got)
		return got.State == "done" && got.Archived.N == archived && got.Unarchived == count{live, true} && got.Total == count{archived + live, true}
	})
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestCountsFollowExpiryAndLoss(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{}, acknowledge)
	s.wantCounts("the start", "cm/feed", 0, 0)
	ids := s.append(100)
	must(t, s.feed.ArchiveAndTrim(t.Context()))
	s.wantCounts("archiving", "cm/feed", 100, 0)
	must(t, s.feed.Admin().Archive().Drop(t.Context(), "cm/feed", archive.Floor{Deleted: ids[9]}))
	s.wantCounts("an expiry", "cm/feed", 90, 0)
	s.redis.Do("FLUSHALL")
	s.wantCounts("a wipe", "cm/feed", 90, 0)
	s.redis.Kill()
	var got totals
	s.get("counts?stream=cm/feed", &got)
	if got.Unarchived.Exact || got.Archived.N != 90 || got.Total != (count{N: 90}) || got.State != "failed" {
		t.Errorf("without Redis: %+v", got)
	}
}

func TestUnarchivedRecordsAreCountedAfterRestart(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{}, acknowledge)
	store := s.feed.Admin().Archive()
	s.append(50)
	must(t, errors.Join(s.feed.ArchiveAndTrim(t.Context()), s.feed.Close(t.Context())))
	s.feed = evtlogtest.Open(t, s.rt, runtime.StreamConfig{Name: "cm/feed", ExternalArchive: true})
	s.append(23)
	var got totals
	s.get("counts?stream=cm/feed", &got)
	if got.Total.Exact {
		t.Errorf("without access to the archive, the total %+v must be a lower bound", got.Total)
	}
	must(t, s.feed.Close(t.Context()))
	evtlogtest.Open(t, s.rt, runtime.StreamConfig{Name: "cm/feed", Archive: store, ReadOnly: true})
	s.wantCounts("a restart", "cm/feed", 50, 23)
}

func TestCountsAndTiersFollowAnErasure(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{}, acknowledge)
	store, err := history.New(archivetest.NewMemory(), history.Config{Bucket: t.TempDir()})
	must(t, err)
	log := evtlogtest.Open(t, s.rt, runtime.StreamConfig{Name: "orders", Archive: store, Durability: runtime.Batch(10_000)})
	for _, key := range []string{"ada", "bob", "eve", "ada"} {
		_, err := log.Append(t.Context(), evtlog.F("key", key))
		must(t, err)
	}
	s.wantCounts("the appends", "orders", 4, 0)
	for i, key := range []string{"ada", "bob"} { // bob is only in the bucket by then
		_, err = log.Erase(t.Context(), key)
		must(t, err)
		s.wantCounts("erasing "+key, "orders", int64(2-i), 0)
	}
	var got struct{ Streams []streamTiers }
	_, text := s.get("tiers?stream=orders", &got)
	if of := got.Streams[0]; of.Bucket.Bytes <= 0 || of.Redis.Bytes <= 0 || of.Archive.Bytes != -1 {
		t.Errorf("the tiers are %s", text)
	}
}

func TestCountsFollowTrimsWithoutArchive(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{}, acknowledge)
	s.feed = evtlogtest.Open(t, s.rt, runtime.StreamConfig{Name: "cm/plain"})
	s.append(20)
	for _, keep := range []int64{20, 5, 0} {
		s.redis.Do("XTRIM", s.feed.Name().Key(), "MAXLEN", strconv.FormatInt(keep, 10))
		var got totals
		s.get("counts?stream=cm/plain&from=1h&to=2090-01-01T00:00:00Z", &got)
		if got.Range != (count{keep, true}) || got.Unarchived != got.Range || got.Total != got.Range {
			t.Errorf("with %d records: %+v", keep, got)
		}
	}
}

func TestSearchSaysHowFarItHasRead(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{}, acknowledge)
	ids := s.append(30)
	p, err := readPage(t.Context(), &scan{log: s.feed, records: 10, bytes: scanBytes}, evtlog.Window{}, "n=19")
	if err != nil || len(p.Records) != 0 || p.Read != 10 || p.Reached != ids[20].UnixMilli() {
		t.Fatalf("%+v, %v", p, err)
	}
	s.get("records?stream=cm/feed&find=n%3D19&before="+p.Next, &p)
	if len(p.Records) != 1 || p.Read != 20 || p.Next != "" {
		t.Errorf("the rest is %+v", p)
	}
}

func TestRangeWithinABarLeavesTheBarCounted(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{}, acknowledge)
	ids := s.append(20)
	q := countQuery{boundaries: []evtid.ID{{}, evtid.Max}, window: evtlog.Window{After: ids[4], To: ids[9]}, limit: countLimit}
	if got := new(counter).count(t.Context(), s.feed, q); got.Bars[0] != 20 || got.Range != (count{5, true}) || !got.Unarchived.Exact {
		t.Errorf("%+v", got)
	}
}

// readCountingArchive is an archive that counts its reads.
type readCountingArchive struct {
	archive.Archive
	reads atomic.Int64
}

func (a *readCountingArchive) Read(ctx context.Context, stream evtlog.StreamName, r archive.Range) iter.Seq2[evtlog.Record, error] {
	a.reads.Add(1)
	return a.Archive.Read(ctx, stream, r)
}

func TestArchivedRecordsAreCountedWithoutARead(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{}, acknowledge)
	store := &readCountingArchive{Archive: archivetest.NewMemory()}
	_, err := store.Append(t.Context(), "cm/old", evtid.ID{}, archivetest.Records(1, 5000))
	must(t, err)
	log := evtlogtest.Open(t, s.rt, runtime.StreamConfig{Name: "cm/old", Archive: store, ReadOnly: true})
	q := countQuery{boundaries: []evtid.ID{{}, archivetest.ID(10), evtid.Max}, window: evtlog.Window{After: archivetest.ID(4), To: archivetest.ID(4000)}, limit: 3 * spanRecords}
	got := new(counter).count(t.Context(), log, q)
	if got.State != "done" || !slices.Equal(got.Bars, []int64{10, 4990}) || got.Range != (count{3996, true}) || got.Archived != (count{5000, true}) || store.reads.Load() > 0 {
		t.Errorf("%+v after %d reads", got, store.reads.Load())
	}
}

// unwritableArchive is an archive that rejects appends until writable is set.
type unwritableArchive struct {
	archive.Archive
	writable atomic.Bool
}

func (a *unwritableArchive) Append(ctx context.Context, stream evtlog.StreamName, prev evtid.ID, records []evtlog.Record) (evtid.ID, error) {
	if !a.writable.Load() {
		return evtid.ID{}, errors.New("the disk is full")
	}
	return a.Archive.Append(ctx, stream, prev, records)
}

func TestRecordHiddenByCommitIsCountedOnceArchived(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{}, acknowledge)
	store := &unwritableArchive{Archive: archivetest.NewMemory()}
	log := evtlogtest.Open(t, s.rt, runtime.StreamConfig{Name: "cm/committed", Archive: store, Durability: runtime.Commit})
	s.redis.Do("XADD", log.Name().Key(), "*", "n", "1")
	var c counter
	if got := c.count(t.Context(), log, countQuery{boundaries: []evtid.ID{{}}, limit: spanRecords}); got.Unarchived.Exact {
		t.Errorf("before the record is archived: %+v", got)
	}
	store.writable.Store(true)
	wait.For(t, "the archiver", func() bool { return log.ArchiveAndTrim(t.Context()) == nil })
	if got := c.count(t.Context(), log, countQuery{boundaries: []evtid.ID{{}}, limit: spanRecords}); got.Archived != (count{1, true}) {
		t.Errorf("after the record is archived: %+v", got)
	}
}
