package runtime

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/long"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
)

func TestConsumerWarnsIfAWritableStreamStaysEmpty(t *testing.T) {
	t.Parallel()
	log, err := os.Create(filepath.Join(t.TempDir(), "log"))
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	srv := redistest.Start(t)
	srv.Do("XADD", "orders", "*", "n", "1")
	rt, err := Start(t.Context(), Config{Redis: Redis{URL: srv.URL()}, Logger: slog.New(slog.NewTextHandler(log, nil))})
	if err != nil {
		t.Fatal(err)
	}
	defer rt.Stop(t.Context())
	rt.firstRecordTimeout = time.Millisecond
	for _, name := range []evtlog.StreamName{"orders", "order"} {
		s, err := rt.Open(t.Context(), StreamConfig{Name: name})
		if err == nil {
			_, err = s.Group("g").Consume(t.Context(), func(context.Context, evtlog.Delivery) error { return nil }, ConsumerConfig{})
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	warned := func(stream string) bool {
		text, _ := os.ReadFile(log.Name())
		return strings.Contains(string(text), `check its name" stream=`+stream+" ")
	}
	wait.For(t, "the warning", func() bool { return warned("order") })
	if warned("orders") {
		t.Error("a warning about a stream that has a record")
	}
}

// nthID returns the nth ID after the zero ID.
func nthID(n uint64) evtid.ID {
	var id evtid.ID
	for range n {
		id = id.Next()
	}
	return id
}

func TestFinished(t *testing.T) {
	for _, c := range []struct {
		top, delivered uint64
		pending        int64
		want           bool
	}{
		{0, 0, 0, true},
		{5, 5, 0, true},
		{5, 6, 0, true},
		{5, 4, 0, false},
		{5, 5, 1, false},
	} {
		if got := finished(nthID(c.top), nthID(c.delivered), c.pending); got != c.want {
			t.Errorf("%+v: %v", c, got)
		}
	}
}

func TestWorstState(t *testing.T) {
	for _, c := range []struct {
		states []notice.State
		want   notice.State
	}{
		{nil, notice.Ready},
		{[]notice.State{notice.Ready, notice.Starting}, notice.Starting},
		{[]notice.State{notice.Degraded, notice.Starting, notice.Ready}, notice.Degraded},
		{[]notice.State{notice.Degraded, notice.Stopped}, notice.Stopped},
		{[]notice.State{notice.Failed, notice.Degraded}, notice.Failed},
	} {
		var tree []supervise.Node
		for _, s := range c.states {
			tree = append(tree, supervise.Node{State: s})
		}
		if got := worst(tree); got != c.want {
			t.Errorf("%v: %s, want %s", c.states, got, c.want)
		}
	}
}

// The user's observer runs on the goroutines of the components, so its panic must not propagate.
func TestObserverPanicIsContained(t *testing.T) {
	var text strings.Builder
	observer := withoutPanics(slog.New(slog.NewTextHandler(&text, nil)), func(notice.Notice) { panic("of the program") })
	observer(notice.Drained{Member: "n"})
	if got := text.String(); !strings.Contains(got, "observer panicked") || !strings.Contains(got, "of the program") {
		t.Errorf("logged %q", got)
	}
}

// Every notice type must have its own log message rather than the fallback for unknown notices. The
// exceptions are three types that the components log themselves.
func TestEveryNoticeHasLogMessage(t *testing.T) {
	var text strings.Builder
	var passed int
	observer := withLogging(slog.New(slog.NewTextHandler(&text, &slog.HandlerOptions{Level: slog.LevelDebug})), nil, func(notice.Notice) { passed++ })
	notices := []notice.Notice{
		notice.SecondWriter{}, notice.StateChanged{}, notice.Restarted{}, notice.Archived{}, notice.Trimmed{}, notice.Lost{}, notice.Drained{},
		notice.Reclaimed{}, notice.HandlerFailed{}, notice.DeadLettered{}, notice.GroupRecreated{}, notice.Unbranded{},
		notice.ServerWarning{}, notice.ServerWarning{Cleared: true}, notice.GroupRestored{}, notice.PositionsNotStored{}, notice.GroupRepositioned{}, notice.GroupStartedAtEnd{}, notice.ForeignRecord{},
		notice.RecoveryStarted{}, notice.Recovered{},
	}
	kinds := map[string]bool{}
	for _, e := range notices {
		observer(e)
		kinds[fmt.Sprintf("%T", e)] = true
	}
	declared, err := os.ReadFile("../notice/notice.go")
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range regexp.MustCompile(`(?m)^func \((\w+)\) notice\(\)`).FindAllSubmatch(declared, -1) {
		if !kinds["notice."+string(m[1])] {
			t.Errorf("notice.%s is not in this test", m[1])
		}
	}
	if passed != len(notices) {
		t.Errorf("%d of %d notices were passed on", passed, len(notices))
	}
	if n := strings.Count(text.String(), "\n"); n != len(notices)-3 || strings.Contains(text.String(), "msg=notice") {
		t.Errorf("%d lines for %d notices:\n%s", n, len(notices), &text)
	}
}

func TestRecordsOfOtherProgramsStayOutOfTheDefaultLog(t *testing.T) {
	var text strings.Builder
	observer := withLogging(slog.New(slog.NewTextHandler(&text, nil)), nil, nil)
	observer(notice.Unbranded{})
	observer(notice.Unbranded{Stored: "order-1"})
	if text.Len() > 0 {
		t.Error(&text)
	}
}

// A search of the log for a record's ID finds its failures and its dead letter.
func TestDeadLetterLineHasTheID(t *testing.T) {
	t.Parallel()
	var text strings.Builder
	withLogging(slog.New(slog.NewTextHandler(&text, nil)), nil, nil)(notice.DeadLettered{ID: nthID(1)})
	if want := " id=" + nthID(1).String(); !strings.Contains(text.String(), want) {
		t.Errorf("%q lacks %q", &text, want)
	}
}

// The lag of a group counts pending and unread records. Without an archive, records that were
// trimmed no longer count.
func TestLagCountsPendingAndUnreadRecords(t *testing.T) {
	t.Parallel()
	ctx := wait.Context(t)
	failing := make(chan struct{}, 100)
	_, _, log := startWithStream(t, StreamConfig{Retention: evtlog.Keep{Last: 6, Exact: true}})
	if _, err := log.Group("stuck").Consume(ctx, func(context.Context, evtlog.Delivery) error {
		failing <- struct{}{}
		return errors.New("no")
	}, ConsumerConfig{Name: "m", FetchSize: 2, RetryMin: time.Hour, RetryMax: time.Hour}); err != nil {
		t.Fatal(err)
	}
	if _, err := log.redis.Group("late").Create(ctx, redislog.Oldest()); err != nil {
		t.Fatal(err)
	}
	var ids []evtid.ID
	for i := range 4 {
		id, err := log.Append(ctx, evtlog.F("n", fmt.Sprint(i)))
		if err != nil {
			t.Fatal(err)
		}
		ids = append(ids, id)
	}
	for range 4 {
		<-failing
	}
	wait.For(t, "the local clock to pass the first ID", func() bool { return time.Now().After(ids[0].Time()) })
	lags, err := log.Admin().Lags(ctx)
	if err != nil || len(lags) != 2 {
		t.Fatalf("lags = %+v, %v", lags, err)
	}
	lagging, stuck := lags[0], lags[1]
	if !lagging.Exact || lagging.Records != 4 || lagging.Oldest != ids[0] || lagging.Pending != 0 || lagging.Holder != "" {
		t.Errorf("late = %+v", lagging)
	}
	if !stuck.Exact || stuck.Records != 4 || stuck.Oldest != ids[0] || stuck.Pending != 4 || stuck.Holder != "m" || stuck.Behind <= 0 {
		t.Errorf("stuck = %+v", stuck)
	}
	for i := range 20 {
		if _, err := log.Append(ctx, evtlog.F("n", fmt.Sprint(i))); err != nil {
			t.Fatal(err)
		}
	}
	if err := log.ArchiveAndTrim(ctx); err != nil {
		t.Fatal(err)
	}
	lags, err = log.Admin().Lags(ctx)
	if err != nil {
		t.Fatal(err)
	}
	lagging = lags[0]
	if !lagging.Exact || lagging.Lagging || lagging.Records == 0 || lagging.Oldest == ids[0] {
		t.Errorf("late after a trim = %+v", lagging)
	}
}

// A group whose position is above the newest record would skip future records, so Lag must report
// the problem.
func TestLagIsInexactForGroupBeyondEnd(t *testing.T) {
	t.Parallel()
	srv, _, log := startWithStream(t, StreamConfig{})
	id := appendOne(t, log)
	if _, err := log.redis.Group("g").Create(t.Context(), redislog.Oldest()); err != nil {
		t.Fatal(err)
	}
	srv.Do("XGROUP", "SETID", "emq:{q}:stream:s", "g", id.Next().Entry())
	if lags, err := log.Admin().Lags(t.Context()); err != nil || len(lags) != 1 || lags[0].Exact || lags[0].Why == "" {
		t.Errorf("%+v, %v", lags, err)
	}
}

func TestLargeLagIsNotFetched(t *testing.T) {
	long.SkipIfShort(t)
	t.Parallel()
	srv := redistest.Start(t)
	const n, begin = 250_000, 1_750_000_000_000
	// The runtime starts after this script: a server that is busy with it rejects INFO, which counts as a restart.
	srv.Do("EVAL", "for i = 1, ARGV[1] do redis.call('XADD', KEYS[1], (ARGV[2] + i) .. '-0', 'v', i) end", "1", evtlog.StreamName("q/s").Key(), fmt.Sprint(n), fmt.Sprint(begin))
	log := startOnServer(t, srv, StreamConfig{ReadOnly: true}).Stream("q/s")
	srv.Do("XGROUP", "CREATE", log.name.Key(), "g", "0")
	for _, step := range []struct{ read, want int64 }{{10, 200_000}, {10, n - 10}, {1234, n - 1234}, {5, n - 5}, {0, n}} {
		srv.Do("XGROUP", "SETID", log.name.Key(), "g", fmt.Sprint(begin+step.read, "-0"))
		before := sentBytes(srv)
		lag, err := log.Group("g").Lag(t.Context())
		if err != nil || lag.Records != step.want || lag.Exact != (step.read+step.want == n) || lag.Oldest.UnixMilli() != begin+step.read+1 {
			t.Errorf("%+v: %+v, %v", step, lag, err)
		}
		if sent := sentBytes(srv) - before; sent > 100_000 {
			t.Errorf("%+v: redis has sent %d bytes", step, sent)
		}
	}
}

// An alert on the lag must not clear merely because the backlog was trimmed from Redis or the
// archive is unavailable.
func TestLagSurvivesTrimAndArchiveOutage(t *testing.T) {
	t.Parallel()
	store := archivetest.NewMemory()
	_, _, log := startWithStream(t, StreamConfig{Archive: store, Durability: Batch(10_000), Retention: evtlog.KeepLast(10)})
	newGroup(t, log)
	_, err := log.AppendBatch(t.Context(), make([][]evtlog.Field, 12_500)...)
	if err := errors.Join(err, log.ArchiveAndTrim(t.Context())); err != nil {
		t.Fatal(err)
	}
	for _, want := range []int64{10_010, 12_500, 12_010} {
		lag, err := log.Group("g").Lag(t.Context())
		if err != nil || lag.Records != want || lag.Exact != (want == 12_500) {
			t.Errorf("%+v, %v; want %d", lag, err, want)
		}
		if lag.Exact {
			makeUnavailable(store)
			defer store.SetHook(nil)
		}
	}
}
