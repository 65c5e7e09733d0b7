package integration

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/long"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
)

// The tests in this file share streams and groups with EchoMQ, the reference implementation of the
// Redis data format. "Ours" is an evtlog consumer, and "theirs" is a foreignConsumer, which sends
// the same commands as EchoMQ.

// recorder counts how often evtlog consumers and foreign consumers handled each entry.
type recorder struct {
	mu     sync.Mutex
	ours   map[string]int // by entry ID
	theirs map[string]int
	lost   []notice.Lost
}

func newRecorder() *recorder { return &recorder{ours: map[string]int{}, theirs: map[string]int{}} }

func (l *recorder) note(book map[string]int, entry string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	book[entry]++
}

func (l *recorder) observe(e notice.Notice) {
	if lost, ok := e.(notice.Lost); ok {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.lost = append(l.lost, lost)
	}
}

// check fails the test if one of the IDs was not handled, or a loss was reported.
func (l *recorder) check(t *testing.T, ids []evtid.ID) {
	t.Helper()
	l.mu.Lock()
	defer l.mu.Unlock()
	twice, missing := 0, 0
	for _, id := range ids {
		switch l.ours[id.Entry()] + l.theirs[id.Entry()] {
		case 0:
			missing++
		case 1:
		default:
			twice++
		}
	}
	if missing > 0 || len(l.lost) > 0 {
		t.Errorf("%d of %d entries were not handled; reported as lost: %+v", missing, len(ids), l.lost)
	}
	t.Logf("of %d entries ours handled %d, theirs %d, %d were handled more than once", len(ids), len(l.ours), len(l.theirs), twice)
}

// startForeignConsumer runs a foreignConsumer on q/s until stop is called.
func startForeignConsumer(t *testing.T, srv *redistest.Server, group, name string, minIdle time.Duration, handle func(foreignEntry)) (stop func()) {
	t.Helper()
	m := &foreignConsumer{
		rawClient: dialRawClient(t, srv.Addr), key: key, group: group, name: name, start: "0",
		beatMS: 200, minIdleMS: int(minIdle.Milliseconds()), count: 100, handle: handle,
	}
	if err := m.begin(); err != nil {
		t.Fatal(err)
	}
	var wg sync.WaitGroup
	ending := make(chan struct{})
	wg.Go(func() {
		for {
			select {
			case <-ending:
				return
			default:
			}
			if err := m.poll(); err != nil && !errors.Is(err, net.ErrClosed) {
				t.Errorf("foreign consumer %s: %v", name, err)
				return
			}
		}
	})
	return sync.OnceFunc(func() {
		close(ending)
		wg.Wait()
	})
}

// startTrimmedStream opens q/s with an archive and a retention of hot records.
func startTrimmedStream(t *testing.T, srv *redistest.Server, hot int64) (*runtime.Stream, archive.Archive) {
	t.Helper()
	store := openArchiveFile(t)
	_, log := startWithStream(t, srv, runtime.StreamConfig{Retention: evtlog.KeepLast(hot), Durability: runtime.Batch(1), Archive: store})
	return log, store
}

// archiveRepeatedly calls ArchiveAndTrim at the given interval until stop is called.
func archiveRepeatedly(t *testing.T, log *runtime.Stream, every time.Duration) (stop func()) {
	t.Helper()
	var wg sync.WaitGroup
	ending := make(chan struct{})
	wg.Go(func() {
		for {
			select {
			case <-ending:
				return
			case <-time.After(every):
			}
			if err := log.ArchiveAndTrim(context.WithoutCancel(t.Context())); err != nil {
				t.Errorf("ArchiveAndTrim: %v", err)
			}
		}
	})
	return sync.OnceFunc(func() {
		close(ending)
		wg.Wait()
	})
}

// appendSlowly appends n records in a hundred bursts, over about a second and a
// half. It may be called by any goroutine.
func appendSlowly(t *testing.T, log *runtime.Stream, n int) (ids []evtid.ID) {
	for len(ids) < n {
		id, err := log.Append(context.WithoutCancel(t.Context()), evtlog.F("v", fmt.Sprint(len(ids))))
		if err != nil {
			t.Errorf("append: %v", err)
			return ids
		}
		ids = append(ids, id)
		if len(ids)%(n/100) == 0 {
			wait.Pace(15 * time.Millisecond)
		}
	}
	return ids
}

// startRecordedConsumer starts an evtlog consumer that reports its deliveries and losses to l. arch
// may be nil.
func startRecordedConsumer(t *testing.T, srv *redistest.Server, group string, arch archive.Archive, minIdle time.Duration, l *recorder, handle func(d evtlog.Delivery)) {
	t.Helper()
	cfg := consumerConfig(srv, "ours", func(_ context.Context, d evtlog.Delivery) error {
		handle(d)
		l.note(l.ours, d.ID.Entry())
		return nil
	})
	cfg.Consumers[0].Group, cfg.Consumers[0].MinIdle = group, minIdle
	if arch != nil {
		cfg.Streams = []runtime.StreamConfig{{Name: streamName, ReadOnly: true, Archive: arch}}
	}
	cfg.Observer = l.observe
	start(t, cfg)
}

// waitUntilCaughtUp waits until the group has acknowledged every record of the stream.
func waitUntilCaughtUp(t *testing.T, srv *redistest.Server, group string) {
	t.Helper()
	log := openRedisLog(t, srv)
	wait.For(t, "group "+group+" has finished the stream", func() bool {
		done, err := fixture.CaughtUp(testContext(t), log, group)
		if err != nil {
			t.Fatal(err)
		}
		return done
	})
	if n := srv.Do("XPENDING", key, group, "-", "+", "1"); n != nothingPending {
		t.Errorf("group %s has something pending: %s", group, n)
	}
}

// An evtlog consumer and a foreign consumer share a group while the stream is continuously trimmed.
// The foreign consumer once takes longer than MinIdle, and a third consumer disconnects with
// pending entries. Every record must still be handled.
func TestForeignConsumerSharesAGroup(t *testing.T) {
	long.SkipIfShort(t)
	t.Parallel()
	const minIdle = 400 * time.Millisecond
	srv := redistest.Start(t)
	rnd := random(t)
	log, store := startTrimmedStream(t, srv, 50)
	l := newRecorder()

	gone := dialRawClient(t, srv.Addr)
	first := appendN(t, log, 20)
	gone.must(t, "XGROUP", "CREATE", key, "g", "0")
	if got := ofOneStream(gone.must(t, "XREADGROUP", "GROUP", "g", "gone", "COUNT", "7", "STREAMS", key, ">")); len(got) != 7 {
		t.Fatalf("it was given %d entries", len(got))
	}
	_ = gone.conn.Close()

	slow := rnd.IntN(50) + 20
	handled := 0
	stop := startForeignConsumer(t, srv, "g", "theirs", minIdle, func(e foreignEntry) {
		pause := time.Duration(handled%3) * time.Millisecond
		handled++
		if handled == slow {
			pause = 2 * minIdle
		}
		wait.Pace(pause)
		l.note(l.theirs, e.id)
	})
	defer stop()
	startRecordedConsumer(t, srv, "g", store, minIdle, l, func(evtlog.Delivery) { wait.Pace(time.Millisecond) })

	rest := archiveRepeatedly(t, log, 10*time.Millisecond)
	defer rest()
	ids := append(first, appendSlowly(t, log, 2000)...)
	waitUntilCaughtUp(t, srv, "g")
	rest()
	stop()
	l.check(t, ids)
	if len(l.ours) == 0 || handled < slow {
		t.Errorf("ours handled %d; theirs %d, and was to be slow at the %dth", len(l.ours), handled, slow)
	}
	if n := len(collect(t, log, evtlog.Window{})); n != len(ids) {
		t.Errorf("%d records are readable of %d", n, len(ids))
	}
}

// A foreign consumer must claim the entries of a crashed evtlog consumer, but not an entry that a
// running evtlog consumer is handling. It claims only entries whose idle time the test has set to
// an hour, so that a slow machine cannot cause a takeover.
func TestForeignConsumerClaimsOnlyAbandonedEntries(t *testing.T) {
	t.Parallel()
	const minIdle = 300 * time.Millisecond
	srv := redistest.Start(t)
	_, log := startWithStream(t, srv, runtime.StreamConfig{})
	ids := appendN(t, log, 5)
	l := newRecorder()

	// The first evtlog consumer crashes with three pending entries.
	redis := openRedisLog(t, srv)
	if _, err := redis.Group("g").Create(testContext(t), redislog.Oldest()); err != nil {
		t.Fatal(err)
	}
	reader, err := redis.Group("g").NewReader(testContext(t), "dies")
	if err != nil {
		t.Fatal(err)
	}
	if got, err := reader.ReadNew(3, 0); err != nil || len(got) != 3 {
		t.Fatalf("%d entries, %v", len(got), err)
	}
	_ = reader.Close()

	// The second evtlog consumer handles the fourth entry for much longer than MinIdle.
	begun, release := make(chan struct{}), make(chan struct{})
	var once sync.Once
	cfg := consumerConfig(srv, "ours", func(_ context.Context, d evtlog.Delivery) error {
		if d.ID == ids[3] {
			once.Do(func() { close(begun) })
			<-release
		}
		l.note(l.ours, d.ID.Entry())
		return nil
	})
	cfg.Consumers[0].MinIdle, cfg.Consumers[0].FetchSize = minIdle, 1
	start(t, cfg)
	finish := sync.OnceFunc(func() { close(release) })
	defer finish()
	wait.Receive(t, "the slow handler", begun)
	hour := fmt.Sprint(time.Hour.Milliseconds())
	age := func(owner string, id evtid.ID) {
		srv.Do("XCLAIM", key, "g", owner, "0", id.Entry(), "IDLE", hour, "JUSTID")
	}
	var aged time.Time
	inTime := 0
	wait.For(t, "six renewals that each come within MinIdle", func() bool {
		if srv.Do("XPENDING", key, "g", "IDLE", hour, "-", "+", "1", "ours") != nothingPending {
			return false
		}
		if time.Since(aged) < minIdle {
			inTime++
		}
		aged = time.Now()
		if inTime < 6 {
			age("ours", ids[3])
		}
		return inTime == 6
	})
	for _, id := range ids[:3] {
		age("dies", id)
	}
	stop := startForeignConsumer(t, srv, "g", "theirs", time.Hour, func(e foreignEntry) { l.note(l.theirs, e.id) })
	defer stop()
	wait.For(t, "theirs has taken over what the dead one had", func() bool {
		l.mu.Lock()
		defer l.mu.Unlock()
		return l.theirs[ids[0].Entry()] == 1 && l.theirs[ids[1].Entry()] == 1 && l.theirs[ids[2].Entry()] == 1
	})
	finish()
	waitUntilCaughtUp(t, srv, "g")
	stop()
	l.check(t, ids)
	if l.theirs[ids[3].Entry()] != 0 || l.ours[ids[3].Entry()] != 1 {
		t.Errorf("the entry that ours worked on was handled %d times by ours and %d times by theirs", l.ours[ids[3].Entry()], l.theirs[ids[3].Entry()])
	}
}

// startObservedStream is like startTrimmedStream, but also returns a function that lists the
// runtime's notices.
func startObservedStream(t *testing.T, srv *redistest.Server, hot int64) (*runtime.Stream, func() []notice.Notice) {
	t.Helper()
	var mu sync.Mutex
	var events []notice.Notice
	rt := start(t, fixture.Process{
		Redis:   runtime.Redis{URL: srv.URL()},
		Streams: []runtime.StreamConfig{{Name: streamName, Retention: evtlog.KeepLast(hot), Durability: runtime.Batch(1), Archive: openArchiveFile(t)}},
		Observer: func(e notice.Notice) {
			mu.Lock()
			defer mu.Unlock()
			events = append(events, e)
		},
	})
	return rt.Stream(streamName), func() []notice.Notice {
		mu.Lock()
		defer mu.Unlock()
		return slices.Clone(events)
	}
}

// A group with only foreign consumers cannot read the archive, so trimming waits for it.
func TestLaggingForeignGroupReceivesEveryRecord(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	log, events := startObservedStream(t, srv, 20)
	dialRawClient(t, srv.Addr).must(t, "XGROUP", "CREATE", key, "late", "0", "MKSTREAM")
	appendN(t, log, 300)
	if err := log.ArchiveAndTrim(testContext(t)); err != nil {
		t.Fatal(err)
	}
	if n := srv.Do("XLEN", key); n != ":300" {
		t.Fatalf("Redis has %s records, want 300", n)
	}
	l := newRecorder()
	stop := startForeignConsumer(t, srv, "late", "theirs", time.Second, func(e foreignEntry) { l.note(l.theirs, e.id) })
	defer stop()
	wait.For(t, "theirs has handled what is in Redis", func() bool {
		l.mu.Lock()
		defer l.mu.Unlock()
		return len(l.theirs) == 300
	})
	wait.For(t, "the trim", func() bool { return srv.Do("XLEN", key) == ":20" })
	for _, e := range events() {
		if lost, ok := e.(notice.Lost); ok {
			t.Errorf("reported %+v", lost)
		}
	}
}

// A foreign consumer gives up on an entry with XNACK FATAL, which sets the maximum delivery count.
// On servers without XNACK, the test sets that count with XCLAIM.
func TestFatalEntryBecomesADeadLetter(t *testing.T) {
	t.Parallel()
	redistest.Needs(t, redistest.Administration)
	for name, keep := range map[string]int64{"live": 3, "trimmed": 2} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			srv, ctx := redistest.Start(t), testContext(t)
			rt, log := startWithStream(t, srv, runtime.StreamConfig{Retention: evtlog.Keep{Last: keep, Exact: true}})
			if _, err := openRedisLog(t, srv).Group("g").Create(ctx, redislog.Oldest()); err != nil {
				t.Fatal(err)
			}
			fatal := appendN(t, log, 1)[0]
			srv.Do("XREADGROUP", "GROUP", "g", "theirs", "STREAMS", key, ">")
			if reply := srv.Do("XNACK", key, "g", "FATAL", "IDS", "1", fatal.Entry()); strings.Contains(reply, "unknown command") {
				srv.Do("XCLAIM", key, "g", "theirs", "0", fatal.Entry(), "TIME", "1", "RETRYCOUNT", "9223372036854775807", "JUSTID")
			}
			appendN(t, log, 2)
			if err := log.ArchiveAndTrim(ctx); err != nil {
				t.Fatal(err)
			}
			consumer, err := log.Group("g").Consume(ctx, func(_ context.Context, d evtlog.Delivery) error {
				if d.ID == fatal {
					t.Errorf("the handler got the entry, with %d attempts", d.Attempts)
				}
				return nil
			}, runtime.ConsumerConfig{})
			if err == nil {
				err = consumer.Drain(ctx)
			}
			if err != nil {
				t.Fatal(err)
			}
			if origins := deadOrigins(t, rt); len(origins) != 1 || !origins[fatal] {
				t.Errorf("dead letters of %v, want one of %s", origins, fatal)
			}
		})
	}
}

// Another client writes entries in EchoMQ's format and in irregular forms: with a missing, wrong or
// misplaced "id" field, with binary values, and with the lowest and highest sequence numbers.
// evtlog must archive, trim, deliver and read back all of them unchanged.
func TestForeignEntriesAreReadBackUnchanged(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	ops, _ := golden(t)
	binary := ops["append_id, binary-unsafe bytes"].Commands[0][5:]
	log, store := startTrimmedStream(t, srv, 30)
	writer := dialRawClient(t, srv.Addr)
	l, theirs := newRecorder(), newRecorder()
	var mu sync.Mutex
	delivered := map[evtid.ID]evtlog.Record{}
	startRecordedConsumer(t, srv, "g", store, time.Hour, l, func(d evtlog.Delivery) {
		mu.Lock()
		defer mu.Unlock()
		delivered[d.ID] = d.Record
	})
	stop := startForeignConsumer(t, srv, "f", "theirs", time.Second, func(e foreignEntry) { theirs.note(theirs.theirs, e.id) })
	defer stop()

	base := time.Now().Add(-time.Minute).UnixMilli()
	var ids []evtid.ID
	want := map[evtid.ID]expectedRecord{}
	for n := range 300 {
		low := []int64{0, 1 << 12, 4194303}[n%3]
		id, err := evtid.ParseEntry(fmt.Sprintf("%d-%d", base+int64(n), low))
		if err != nil {
			t.Fatal(err)
		}
		w := expectedRecord{unbranded: true}
		switch n % 6 {
		case 0: // EchoMQ's format
			w.fields, w.unbranded = []string{"n", fmt.Sprint(n)}, false
		case 1:
			w.fields = []string{"n", fmt.Sprint(n)}
		case 2:
			w.fields = []string{"id", ids[0].String(), "n", fmt.Sprint(n)}
		case 3:
			w.fields = []string{"n", fmt.Sprint(n), "id", id.String(), "n", ""}
		case 4:
			w.fields, w.unbranded = binary, false
		case 5:
			w.fields = []string{"id", "nonsense\r\n"}
		}
		stored := w.fields
		if !w.unbranded {
			stored = slices.Concat([]string{"id", id.String()}, w.fields)
		}
		writer.must(t, slices.Concat([]string{"XADD", key, id.Entry()}, stored)...)
		ids, want[id] = append(ids, id), w
	}
	waitUntilCaughtUp(t, srv, "f") // the trim waits for this group
	waitUntilCaughtUp(t, srv, "g")
	if err := log.ArchiveAndTrim(testContext(t)); err != nil {
		t.Fatal(err)
	}
	waitUntilCaughtUp(t, srv, "g")
	l.check(t, ids)
	checkForeign(t, want, collect(t, log, evtlog.Window{}), "read back")
	mu.Lock()
	checkForeign(t, want, slices.Collect(maps.Values(delivered)), "delivered")
	mu.Unlock()
	if w := srv.Do("GET", key+":archived"); w != ids[299].String() || srv.Do("XLEN", key) != ":30" {
		t.Errorf("the watermark is %s, %s are in Redis", w, srv.Do("XLEN", key))
	}
	stop()

	// evtlog's next ID must be above those of the foreign writer.
	id, err := log.Append(testContext(t), evtlog.F("n", "300"))
	if err != nil || !ids[299].Less(id) {
		t.Errorf("append behind a foreign writer: %s, %v", id, err)
	}
}

// expectedRecord is the result of reading a foreign entry. It contains all fields except a leading
// "id" field that matches the entry ID.
type expectedRecord struct {
	fields    []string
	unbranded bool
}

func checkForeign(t *testing.T, want map[evtid.ID]expectedRecord, got []evtlog.Record, where string) {
	t.Helper()
	if len(got) != len(want) {
		t.Errorf("%s: %d records, want %d", where, len(got), len(want))
	}
	for _, rec := range got {
		var fields []string
		for _, f := range rec.Fields {
			fields = append(fields, f.Name, f.Value)
		}
		if w := want[rec.ID]; !slices.Equal(fields, w.fields) || rec.Unbranded != w.unbranded {
			t.Errorf("%s: %s holds %q (unbranded %v), written was %+v", where, rec.ID.Entry(), fields, rec.Unbranded, w)
		}
	}
}

// Another client can choose an entry ID that has no corresponding record ID. Such an entry is
// reported with its fields, and blocks neither archiving nor trimming.
func TestEntryWithUnsupportedIDIsReportedAndSkipped(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	dialRawClient(t, srv.Addr).must(t, "XADD", key, "5-5", "k", "v")
	log, events := startObservedStream(t, srv, 10)
	ids := appendN(t, log, 50)
	if err := log.ArchiveAndTrim(testContext(t)); err != nil {
		t.Error(err)
	}
	if got := collect(t, log, evtlog.Window{}); len(got) != len(ids) || srv.Do("XLEN", key) != ":10" {
		t.Errorf("%d records can be read, %s are in Redis", len(got), srv.Do("XLEN", key))
	}
	reported := 0
	for _, e := range events() {
		if f, ok := e.(notice.ForeignRecord); ok && f.Entry == "5-5" && len(f.Fields) == 1 {
			reported++
		}
	}
	if reported != 1 {
		t.Errorf("reported %d times", reported)
	}
}

// Another client reads the watermark that evtlog publishes in Redis. At all times, the records up
// to that watermark must be archived, and no record above it may be trimmed.
func TestForeignReaderCanRelyOnPublishedWatermark(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	ops, _ := golden(t)
	log, store := startTrimmedStream(t, srv, 20)
	foreignReader := dialRawClient(t, srv.Addr)
	watermark := func() evtid.ID {
		text, _ := foreignReader.must(t, "GET", key+":archived").(string)
		if text == "" {
			return evtid.ID{}
		}
		id, err := evtid.Parse(text)
		if err != nil {
			t.Fatalf("the watermark %q is no ID: %v", text, err)
		}
		return id
	}
	rest := archiveRepeatedly(t, log, 10*time.Millisecond)
	defer rest()
	var appended []evtid.ID
	var states atomic.Int64
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for ctx := testContext(t); ctx.Err() == nil && !t.Failed() && states.Load() < 10; {
			appended = append(appended, appendSlowly(t, log, 1000)...)
		}
	}()
	type sample struct{ oldest, then evtid.ID }
	var samples []sample
	for looking := true; looking; {
		select {
		case <-ended:
			looking = false
		default:
		}
		published := watermark()
		if w, err := store.Watermark(testContext(t), streamName); err != nil || w.Less(published) {
			t.Fatalf("the published watermark is %s, archived is %s, %v", published, w, err)
		}
		if first := entriesOf(foreignReader.must(t, "XRANGE", key, "-", "+", "COUNT", "1")); len(first) == 1 {
			oldest, err := evtid.ParseEntry(first[0].id)
			if err != nil {
				t.Fatal(err)
			}
			if len(samples) == 0 || samples[len(samples)-1].oldest != oldest {
				states.Add(1)
			}
			samples = append(samples, sample{oldest, watermark()})
		}
	}
	rest()
	for _, s := range samples {
		for _, id := range appended {
			if id.Less(s.oldest) && s.then.Less(id) {
				t.Fatalf("%s was trimmed, and the published watermark was %s", id, s.then)
			}
		}
	}
	if n := states.Load(); n < 10 {
		t.Errorf("only %d states of the stream were seen", n)
	}
	if err := log.ArchiveAndTrim(testContext(t)); err != nil {
		t.Fatal(err)
	}
	// Read as EchoMQ does: the archive up to the watermark, and then Redis.
	w := watermark()
	var joined []evtid.ID
	for rec, err := range store.Read(testContext(t), streamName, archive.Range{To: w}) {
		if err != nil {
			t.Fatal(err)
		}
		joined = append(joined, rec.ID)
	}
	words := slices.Clone(ops["merge_read"].Commands[0])
	words[1], words[2] = key, "("+w.Entry()
	for _, e := range entriesOf(foreignReader.must(t, words...)) {
		id, err := evtid.ParseEntry(e.id)
		if err != nil || !slices.Equal(e.fields[:2], []string{"id", id.String()}) {
			t.Fatalf("entry %s holds %q, %v", e.id, e.fields, err)
		}
		joined = append(joined, id)
	}
	if !slices.Equal(joined, appended) {
		t.Errorf("a foreign reader joins %d records, appended were %d", len(joined), len(appended))
	}
}

// evtlog must publish announcements in EchoMQ's exact format, and parse those that EchoMQ
// publishes.
func TestAnnouncementsAreCompatibleWithEchoMQ(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	ops, _ := golden(t)
	rt, log := startWithStream(t, srv, runtime.StreamConfig{})
	channel := "emq:{" + queue + "}:events"
	subscriber := dialRawClient(t, srv.Addr)
	subscriber.must(t, "SUBSCRIBE", channel)
	received := func() string {
		_ = subscriber.conn.SetReadDeadline(time.Now().Add(10 * time.Second))
		reply, err := subscriber.read()
		if err != nil {
			t.Fatal(err)
		}
		return reply.([]any)[2].(string)
	}

	in := ops["publish event"]
	var extra []evtlog.Field
	for _, e := range in.Input.Extra {
		value, _, _ := strings.Cut(e[1], " ") // "1 (integer)"
		extra = append(extra, evtlog.F(e[0], value))
	}
	if n, err := rt.Publish(testContext(t), queue, evtlog.Announcement{Event: in.Input.Event, Job: in.Input.Job, Extra: extra}); err != nil || n != 1 {
		t.Fatalf("%d subscribers, %v", n, err)
	}
	if got, want := received(), in.Commands[0][2]; got != want {
		t.Errorf("published %q, the reference publishes %q", got, want)
	}

	prev, err := log.Append(testContext(t), evtlog.F("n", "0"))
	if err != nil {
		t.Fatal(err)
	}
	id, err := log.Announce(testContext(t), "scored", evtlog.F("job", "JOB0KHTOWnGLuC"), evtlog.F("pct", "83"))
	if err != nil {
		t.Fatal(err)
	}
	want := fmt.Sprintf(`{"event":"scored","job":"JOB0KHTOWnGLuC","evt":"%s","prev":"%s","pct":"83"}`, id, prev)
	if got := received(); got != want {
		t.Errorf("announced %q, want %q", got, want)
	}

	raw, err := os.ReadFile("testdata/events.json")
	if err != nil {
		t.Fatal(err)
	}
	var vectors struct {
		Encode []struct {
			Payload string `json:"payload_b64"`
			Note    string
		}
	}
	if err := json.Unmarshal(raw, &vectors); err != nil || len(vectors.Encode) < 30 {
		t.Fatalf("%d vectors, %v", len(vectors.Encode), err)
	}
	ctx, cancel := context.WithCancel(testContext(t))
	defer cancel()
	announcements, err := rt.Subscribe(ctx, queue)
	if err != nil {
		t.Fatal(err)
	}
	publisher := dialRawClient(t, srv.Addr)
	for _, v := range vectors.Encode {
		publisher.must(t, "PUBLISH", channel, decoded(t, v.Payload))
	}
	n := 0
	for a, err := range announcements {
		payload := decoded(t, vectors.Encode[n].Payload)
		if err != nil || string(wire.AppendAnnouncement(nil, a)) != payload {
			t.Errorf("%s: %q was read as %+v, %v", vectors.Encode[n].Note, payload, a, err)
		}
		n++
		if n == len(vectors.Encode) {
			break
		}
	}
	if n != len(vectors.Encode) {
		t.Errorf("%d of %d announcements came", n, len(vectors.Encode))
	}
}

// evtlog must accept EchoMQ's format version key, write the same value on an empty server, and
// reject a different version.
func TestFormatVersionIsSharedWithEchoMQ(t *testing.T) {
	t.Parallel()
	_, fence := golden(t)
	srv := redistest.Start(t)
	srv.Do("SET", fence[0], fence[1], "NX")
	startWithStream(t, srv, runtime.StreamConfig{})
	fresh := redistest.Start(t)
	startWithStream(t, fresh, runtime.StreamConfig{})
	if got := fresh.Do("GET", fence[0]); got != fence[1] {
		t.Errorf("the fence is %q, the reference looks for %q", got, fence[1])
	}
	fresh.Do("SET", fence[0], "echomq:4")
	if _, err := fixture.StartForTest(testContext(t), fixture.Process{Redis: runtime.Redis{URL: fresh.URL()}}); !errors.Is(err, evtlog.ErrForeignFormat) {
		t.Errorf("another format gets %v", err)
	}
}

func TestForeignConsumerResumesEvtlogGroup(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	_, log := startWithStream(t, srv, runtime.StreamConfig{})
	ids := appendN(t, log, 10)
	l := newRecorder()
	cfg := consumerConfig(srv, "ours", func(_ context.Context, d evtlog.Delivery) error {
		l.note(l.ours, d.ID.Entry())
		return nil
	})
	rt := start(t, cfg)
	waitUntilCaughtUp(t, srv, "g")
	stop(t, rt)
	ids = append(ids, appendN(t, log, 10)...)
	end := startForeignConsumer(t, srv, "g", "theirs", time.Second, func(e foreignEntry) { l.note(l.theirs, e.id) })
	defer end()
	waitUntilCaughtUp(t, srv, "g")
	end()
	l.check(t, ids)
	if len(l.ours) != 10 || len(l.theirs) != 10 {
		t.Errorf("ours handled %d, theirs %d", len(l.ours), len(l.theirs))
	}
}
