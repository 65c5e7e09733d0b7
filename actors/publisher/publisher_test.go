package publisher_test

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/actors/publisher"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/faultproxy"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
)

// With concurrent callers, every record is stored exactly once, the stream is in ID order, and each
// caller's records are in the order of its calls.
func TestConcurrentAppendsKeepOrder(t *testing.T) {
	t.Parallel()
	const callers, each = 64, 800
	b := startWithLongTimeout(t, redistest.Start(t), publisher.Config{Number: fixedNumber(7)})
	ctx := wait.Context(t)
	receipts := make([][]evtid.ID, callers)
	var wg sync.WaitGroup
	for c := range callers {
		wg.Go(func() {
			for n := range each {
				id, err := b.Append(ctx, evtlog.F("caller", fmt.Sprint(c)), evtlog.F("n", fmt.Sprint(n)))
				if err != nil {
					t.Errorf("caller %d: %v", c, err)
					return
				}
				receipts[c] = append(receipts[c], id)
			}
		})
	}
	wg.Wait()
	b.stop(t)
	next := make([]int, callers)
	records := stored(t, b.log)
	for i, r := range records {
		if i > 0 && !records[i-1].ID.Less(r.ID) {
			t.Fatalf("%s follows %s", r.ID, records[i-1].ID)
		}
		var c, n int
		fmt.Sscan(r.Fields[0].Value, &c)
		fmt.Sscan(r.Fields[1].Value, &n)
		if next[c] != n || receipts[c][n] != r.ID || r.ID.Node() != 7 || r.Unbranded {
			t.Fatalf("record %#v: caller %d expected its number %d under %s", r, c, next[c], receipts[c][n])
		}
		next[c]++
	}
	if len(records) != callers*each {
		t.Errorf("%d records, want %d", len(records), callers*each)
	}
	if s := b.Stats(); s.Appended != callers*each || s.Rejected != 0 || s.Uncertain != 0 || s.Queued != 0 || s.QueuedBytes != 0 || s.LastReply.IsZero() {
		t.Errorf("stats %+v", s)
	}
}

func TestAppendBatchIsContiguous(t *testing.T) {
	t.Parallel()
	const callers, rounds, size = 8, 10, 300
	b := startWithLongTimeout(t, redistest.Start(t), publisher.Config{})
	ctx := wait.Context(t)
	var wg sync.WaitGroup
	for c := range callers {
		wg.Go(func() {
			for round := range rounds {
				records := make([][]evtlog.Field, size)
				for i := range records {
					records[i] = []evtlog.Field{evtlog.F("k", fmt.Sprintf("%d.%d", c, round)), evtlog.F("i", fmt.Sprint(i))}
				}
				receipts, err := b.AppendBatch(ctx, records...)
				if err != nil || len(receipts) != size {
					t.Errorf("%d receipts, %v", len(receipts), err)
					return
				}
			}
		})
	}
	wg.Wait()
	records := stored(t, b.log)
	if len(records) != callers*rounds*size {
		t.Fatalf("%d records", len(records))
	}
	for i, r := range records {
		if want := fmt.Sprint(i % size); r.Fields[1].Value != want || r.Fields[0] != records[i-i%size].Fields[0] {
			t.Fatalf("record %d is %v; want number %s of one batch", i, r.Fields, want)
		}
	}
}

func TestInvalidRecordsAreRejectedBeforeSending(t *testing.T) {
	t.Parallel()
	b := startWithLongTimeout(t, redistest.Start(t), publisher.Config{MaxQueuedBytes: 2 << 20})
	ctx := wait.Context(t)
	big := evtlog.F("k", string(make([]byte, evtlog.MaxRecordBytes)))
	announce := func(extra string) func() error {
		return func() error {
			_, err := b.Announce(ctx, "scored", evtlog.F("job", job), evtlog.F(extra, "x"))
			var field *evtlog.FieldError
			if errors.As(err, &field) && (field.Index != 1 || field.Name != extra) {
				t.Errorf("%s: the error names %d %s", extra, field.Index, field.Name)
			}
			return err
		}
	}
	for name, try := range map[string]func() error{
		"reserved name": func() error { _, err := b.Append(ctx, evtlog.F("id", "x")); return err },
		"too large":     func() error { _, err := b.Append(ctx, big); return err },
		"reserved in a batch": func() error {
			_, err := b.AppendBatch(ctx, [][]evtlog.Field{nil, {evtlog.F("id", "x")}}...)
			return err
		},
		"too large a batch": func() error { _, err := b.AppendBatch(ctx, make([][]evtlog.Field, 4000)...); return err },
		"too large announced": func() error {
			_, err := b.Announce(ctx, "scored", evtlog.F("job", job), evtlog.F("k", string(make([]byte, evtlog.MaxRecordBytes-20))))
			return err
		},
		"malformed job":        func() error { _, err := b.Announce(ctx, "scored", evtlog.F("job", "job-1")); return err },
		"no event":             func() error { _, err := b.Announce(ctx, ""); return err },
		"member evt":           announce("evt"),
		"member prev":          announce("prev"),
		"member event":         announce("event"),
		"member job":           announce("job"),
		"job out of the shape": func() error { _, err := b.Announce(ctx, "scored", evtlog.F("job", "JOB0KHTOWnGL}C")); return err },
	} {
		err := try()
		var parse *evtid.ParseError
		if !errors.Is(err, evtlog.ErrBadField) && !errors.Is(err, evtlog.ErrTooLarge) && !errors.As(err, &parse) {
			t.Errorf("%s: %v", name, err)
		}
	}
	ended, cancel := context.WithCancel(ctx)
	cancel()
	if _, err := b.Append(ended, evtlog.F("k", "v")); !errors.Is(err, evtlog.ErrOverloaded) || !errors.Is(err, context.Canceled) {
		t.Errorf("a caller whose context has ended: %v", err)
	}
	if receipts, err := b.AppendBatch(ctx); receipts != nil || err != nil {
		t.Errorf("an empty batch: %v, %v", receipts, err)
	}
	if last, err := b.log.Last(ctx); err != nil || !last.IsZero() {
		t.Errorf("something was written: %s, %v", last, err)
	}
}

func appendAll(t testing.TB, b *fixture, n int) (ids []evtid.ID) {
	t.Helper()
	for i := range n {
		id, err := b.Append(wait.Context(t), evtlog.F("n", fmt.Sprint(i)))
		if err != nil {
			t.Fatalf("append %d: %v", i, err)
		}
		if len(ids) > 0 && !ids[len(ids)-1].Less(id) {
			t.Fatalf("%s follows %s", id, ids[len(ids)-1])
		}
		ids = append(ids, id)
	}
	return ids
}

// Four publishers append single records and batches to one stream while their connections are
// broken repeatedly. No record may be rejected, lost, duplicated or reordered.
func TestCompetingPublishersWriteEachRecordOnceInOrder(t *testing.T) {
	t.Parallel()
	const writers, calls, size = 4, 400, 40
	server := redistest.Start(t)
	var wg sync.WaitGroup
	var told sync.Map // "caller.number" to id
	var all []*fixture
	for w := range writers {
		proxy := faultproxy.Start(t, server.Addr)
		b := start(t, proxy.URL(), publisher.Config{Number: fixedNumber(w + 1)}, nil)
		all = append(all, b)
		for c := range 3 {
			wg.Go(func() {
				caller := fmt.Sprintf("%d/%d", w, c)
				for n := range calls {
					if c == 0 && n%50 == 49 {
						proxy.CutAll()
					}
					id, err := b.Append(wait.Context(t), evtlog.F("caller", caller), evtlog.F("n", fmt.Sprint(n)))
					if err != nil {
						t.Errorf("%s: append %d: %v", caller, n, err)
					}
					told.Store(caller+"."+fmt.Sprint(n), id)
				}
			})
		}
		wg.Go(func() {
			caller := fmt.Sprintf("%d/batches", w)
			for n := 0; n < calls; n += size {
				records := make([][]evtlog.Field, size)
				for i := range records {
					records[i] = []evtlog.Field{evtlog.F("caller", caller), evtlog.F("n", fmt.Sprint(n+i))}
				}
				receipts, err := b.AppendBatch(wait.Context(t), records...)
				if err != nil {
					t.Errorf("%s: batch at %d: %v", caller, n, err)
				}
				for i, r := range receipts {
					told.Store(caller+"."+fmt.Sprint(n+i), r.ID)
				}
			}
		})
	}
	wg.Wait()
	records := stored(t, client(t, server.URL()).Log(feedStream(t)))
	if len(records) != writers*4*calls {
		t.Errorf("%d records, want %d", len(records), writers*4*calls)
	}
	next := map[string]int{}
	for _, r := range records {
		caller, _ := r.Get("caller")
		n, _ := r.Get("n")
		if n != fmt.Sprint(next[caller]) {
			t.Fatalf("%s of %s comes where %d is expected", n, caller, next[caller])
		}
		if id, _ := told.Load(caller + "." + n); id != r.ID {
			t.Errorf("%s of %s is under %s; its caller got %s", n, caller, r.ID, id)
		}
		next[caller]++
	}
	overtaken, reports := uint64(0), 0
	for _, b := range all {
		overtaken += b.Stats().Overtaken
		reports = max(reports, len(noticesOf[notice.SecondWriter](&b.journal)))
	}
	if overtaken == 0 || reports != 1 {
		t.Errorf("%d records were overtaken, and a writer reported the others %d times; want some, and once", overtaken, reports)
	}
}

// The error contains the stream's highest ID, and the next append succeeds.
func TestStrictRejectsOvertakenRecord(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	b := startWithLongTimeout(t, server, publisher.Config{Number: fixedNumber(3), Strict: true})
	appendAll(t, b, 1)
	other, err := evtid.Make(time.Now().Add(30*time.Second).UnixMilli(), 9, 0)
	if err != nil {
		t.Fatal(err)
	}
	server.Do("XADD", feedStream(t).Key(), other.Entry(), "id", other.String(), "k", "v")
	var rejected *evtlog.NonMonotonicError
	if _, err := b.Append(wait.Context(t), evtlog.F("k", "rejected")); !errors.As(err, &rejected) || rejected.Top != other || rejected.ID.IsZero() {
		t.Errorf("the append that met the other writer: %v", err)
	}
	if id := appendAll(t, b, 2)[0]; !other.Less(id) {
		t.Errorf("%s is not above %s", id, other)
	}
	if got := stored(t, b.log); len(got) != 4 {
		t.Errorf("%d records, want 4", len(got))
	}
}

// Appends continue if the stream's highest ID is hours ahead of the clock.
func TestAppendsContinueAboveAFutureID(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	b := startWithLongTimeout(t, server, publisher.Config{})
	ahead, err := evtid.Make(time.Now().Add(2*time.Hour).UnixMilli(), 9, 0)
	if err != nil {
		t.Fatal(err)
	}
	server.Do("XADD", feedStream(t).Key(), ahead.Entry(), "id", ahead.String(), "k", "v")
	if id := appendAll(t, b, 5)[0]; !ahead.Less(id) || id.UnixMilli() > ahead.UnixMilli()+100 {
		t.Errorf("%s follows the top %s", id.Entry(), ahead.Entry())
	}
}

// Redis closes a connection that exceeds its query buffer limit. Only the oversized record fails.
func TestRecordThatBreaksConnectionDoesNotBlockOthers(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t, "--client-query-buffer-limit", "1mb")
	b := startWithLongTimeout(t, server, publisher.Config{})
	big := evtlog.F("k", strings.Repeat("x", evtlog.MaxRecordBytes-1))
	receipts, err := b.AppendBatch(wait.Context(t), [][]evtlog.Field{{evtlog.F("k", "1")}, {big}, {evtlog.F("k", "3")}}...)
	if len(receipts) != 3 || receipts[0].Err != nil || receipts[2].Err != nil {
		t.Fatalf("%+v, %v", receipts, err)
	}
	var uncertain *evtlog.UncertainError
	if !errors.As(receipts[1].Err, &uncertain) || !strings.Contains(err.Error(), "size limit of Redis or a proxy") {
		t.Fatalf("the record over the limit: %v", receipts[1].Err)
	}
	var rejected *evtlog.RejectedError
	if err := b.Resolve(wait.Context(t), uncertain.ID); !errors.As(err, &rejected) {
		t.Errorf("once a later record is there: %v", err)
	}
	appendAll(t, b, 2)
	if got := stored(t, b.log); len(got) != 4 {
		t.Errorf("%d records, want 4", len(got))
	}
}

func TestResolveLooksUpUntrackedIDs(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	b := startWithLongTimeout(t, server, publisher.Config{})
	ids := appendAll(t, b, 2)
	for ids[0].UnixMilli() == ids[len(ids)-1].UnixMilli() {
		ids = append(ids, appendAll(t, b, 1)...)
	}
	last := ids[len(ids)-1]
	never, err := evtid.Make(ids[0].UnixMilli(), 999, 0)
	if err != nil {
		t.Fatal(err)
	}
	var rejected *evtlog.RejectedError
	var uncertainErr *evtlog.UncertainError
	if err := b.Resolve(wait.Context(t), evtid.ID{}); err == nil {
		t.Error("the zero id was resolved")
	}
	if err := b.Resolve(wait.Context(t), ids[1]); err != nil {
		t.Errorf("a committed id: %v", err)
	}
	if err := b.Resolve(wait.Context(t), never); !errors.As(err, &rejected) {
		t.Errorf("an id that was never appended: %v", err)
	}
	if err := b.Resolve(wait.Context(t), last.Next()); !errors.As(err, &uncertainErr) {
		t.Errorf("an id above the top: %v", err)
	}
	// The record was trimmed, and there is no archive: its outcome can no longer be found out.
	server.Do("XTRIM", feedStream(t).Key(), "MAXLEN", "=", "0")
	if err := b.Resolve(wait.Context(t), ids[1]); !errors.As(err, &uncertainErr) {
		t.Errorf("a trimmed id: %v", err)
	}
	b.stop(t)
	if err := b.Resolve(wait.Context(t), ids[1]); !errors.As(err, &uncertainErr) {
		t.Errorf("after the stop: %v", err)
	}
}

// An append allocates nothing of its own, because its batch is used again.
func TestAppendAllocations(t *testing.T) {
	b := startWithLongTimeout(t, redistest.Start(t), publisher.Config{})
	fields, ctx := benchFields(), t.Context()
	got := testing.AllocsPerRun(500, func() {
		if _, err := b.Append(ctx, fields[0], fields[1], fields[2]); err != nil {
			t.Error(err)
		}
	})
	if got > 3 {
		t.Errorf("%v allocations per append, want at most 3", got)
	}
}

// AppendBatch reuses pooled storage. The limit allows for the race detector, under which sync.Pool
// drops a quarter of its items.
func TestAppendBatchAllocations(t *testing.T) {
	p := startWithLongTimeout(t, redistest.Start(t), publisher.Config{})
	records := make([][]evtlog.Field, 256)
	for i := range records {
		records[i] = benchFields()
	}
	got := testing.AllocsPerRun(100, func() {
		if _, err := p.AppendBatch(t.Context(), records...); err != nil {
			t.Error(err)
		}
	})
	if got > 4 {
		t.Errorf("%v allocations per batch, want at most 4", got)
	}
}

func benchFields() []evtlog.Field {
	return []evtlog.Field{evtlog.F("event", "scored"), evtlog.F("game", "4242424242"), evtlog.F("body", "xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx")}
}

func BenchmarkAppend(b *testing.B) {
	for _, callers := range []int{1, 64, 1024} {
		b.Run("callers="+strconv.Itoa(callers), func(b *testing.B) {
			p := startWithLongTimeout(b, redistest.Start(b), publisher.Config{})
			fields := benchFields()
			ctx := b.Context()
			b.ReportAllocs()
			b.ResetTimer()
			spread(b, callers, func(n int) {
				for range n {
					if _, err := p.Append(ctx, fields[0], fields[1], fields[2]); err != nil {
						b.Error(err)
						return
					}
				}
			})
			b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "appends/s")
		})
	}
}

func BenchmarkAnnounce(b *testing.B) {
	for _, callers := range []int{1, 1024} {
		b.Run("callers="+strconv.Itoa(callers), func(b *testing.B) {
			p := startWithLongTimeout(b, redistest.Start(b), publisher.Config{})
			fields := benchFields()
			ctx := b.Context()
			b.ReportAllocs()
			b.ResetTimer()
			spread(b, callers, func(n int) {
				for range n {
					if _, err := p.Announce(ctx, "scored", fields[1], fields[2]); err != nil {
						b.Error(err)
						return
					}
				}
			})
			b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "announces/s")
		})
	}
}

func BenchmarkAppendBatch(b *testing.B) {
	p := startWithLongTimeout(b, redistest.Start(b), publisher.Config{})
	records := make([][]evtlog.Field, 256)
	for i := range records {
		records[i] = benchFields()
	}
	ctx := context.Background()
	b.ReportAllocs()
	b.ResetTimer()
	for range b.N {
		if _, err := p.AppendBatch(ctx, records...); err != nil {
			b.Fatal(err)
		}
	}
	b.ReportMetric(float64(256*b.N)/b.Elapsed().Seconds(), "records/s")
}

// spread divides b.N calls among the callers.
func spread(b *testing.B, callers int, work func(n int)) {
	var wg sync.WaitGroup
	for i := range callers {
		n := b.N / callers
		if i < b.N%callers {
			n++
		}
		if n > 0 {
			wg.Go(func() { work(n) })
		}
	}
	wg.Wait()
}
