package publisher_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/actors/publisher"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/faultproxy"
	"github.com/evtlog/evtlog/internal/testing/long"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
)

// results records the IDs that appends returned, for comparison with the stream.
type results struct {
	mu        sync.Mutex
	committed map[string]evtid.ID
	told      int
}

// append appends a record with the given key, and fails the test unless the append succeeds.
func (l *results) append(t testing.TB, b *fixture, key string) {
	t.Helper()
	id, err := b.Append(wait.Context(t), evtlog.F("k", key))
	l.mu.Lock()
	defer l.mu.Unlock()
	l.told++
	if err != nil {
		t.Errorf("append of %s: %v", key, err)
		return
	}
	if l.committed == nil {
		l.committed = map[string]evtid.ID{}
	}
	l.committed[key] = id
}

// check compares the results with the stream: each committed record is there once, and no
// others.
func (l *results) check(t testing.TB, records []evtlog.Record) {
	t.Helper()
	found := map[string]int{}
	for i, r := range records {
		key, _ := r.Get("k")
		found[key]++
		if l.committed[key] != r.ID {
			t.Errorf("the stream has %s under %s; its caller got %s", key, r.ID, l.committed[key])
		}
		if i > 0 && !records[i-1].ID.Less(r.ID) {
			t.Errorf("%s follows %s", r.ID, records[i-1].ID)
		}
	}
	for key, n := range found {
		if n != 1 {
			t.Errorf("%s is %d times in the stream", key, n)
		}
	}
	if len(found) != len(l.committed) {
		t.Errorf("%d records in the stream, %d callers got a commit", len(found), len(l.committed))
	}
}

// A proxy drops the k-th reply. Every call must still succeed and write exactly one record.
func TestLostReplyCausesNoLossOrDuplicate(t *testing.T) {
	t.Parallel()
	const calls = 12
	server := redistest.Start(t)
	for k := range calls {
		t.Run(fmt.Sprint("reply ", k+1), func(t *testing.T) {
			server.Do("FLUSHALL")
			proxy := faultproxy.Start(t, server.Addr)
			b := start(t, proxy.URL(), publisher.Config{}, nil)
			proxy.Swallow(k, 1)
			var l results
			var wg sync.WaitGroup
			for i := range calls {
				wg.Go(func() { l.append(t, b, fmt.Sprint(i)) })
			}
			wg.Wait()
			b.stop(t)
			l.check(t, stored(t, client(t, server.URL()).Log(feedStream(t))))
			if l.told != calls {
				t.Errorf("%d verdicts for %d calls", l.told, calls)
			}
		})
	}
}

// The connection breaks after n bytes of the requests or of the replies.
func TestDisconnectAtAnyByteCausesNoLossOrDuplicate(t *testing.T) {
	long.SkipIfShort(t)
	t.Parallel()
	const calls = 6
	server := redistest.Start(t)
	for name, disconnect := range map[string]func(*faultproxy.Proxy, int){
		"requests": (*faultproxy.Proxy).CutRequests, "replies": (*faultproxy.Proxy).CutReplies,
	} {
		// Steps that share no factor with the length of a command or a reply.
		for n := 0; n < 400; n += 13 {
			t.Run(fmt.Sprint(name, " ", n), func(t *testing.T) {
				server.Do("FLUSHALL")
				proxy := faultproxy.Start(t, server.Addr)
				b := start(t, proxy.URL(), publisher.Config{}, nil)
				disconnect(proxy, n)
				var l results
				var wg sync.WaitGroup
				for i := range calls {
					wg.Go(func() { l.append(t, b, fmt.Sprint(i)) })
				}
				wg.Wait()
				b.stop(t)
				l.check(t, stored(t, client(t, server.URL()).Log(feedStream(t))))
			})
		}
	}
}

// Redis syncs every write to disk, and is killed repeatedly under load.
func TestAppendsSurviveRedisCrashes(t *testing.T) {
	t.Parallel()
	const callers, kills = 16, 4
	server := redistest.Start(t, "--appendonly", "yes", "--appendfsync", "always")
	b := startWithLongTimeout(t, server, publisher.Config{})
	var l results
	var done atomic.Bool
	var wg sync.WaitGroup
	for c := range callers {
		wg.Go(func() {
			for n := 0; !done.Load(); n++ {
				l.append(t, b, fmt.Sprintf("%d.%d", c, n))
			}
		})
	}
	for range kills {
		before := b.Stats().Appended
		wait.For(t, "appends continue", func() bool { return b.Stats().Appended > before+500 })
		server.Kill()
		server.Restart()
	}
	before := b.Stats().Appended
	wait.For(t, "appends continue", func() bool { return b.Stats().Appended > before+500 })
	done.Store(true)
	wg.Wait()
	b.stop(t)
	l.check(t, stored(t, client(t, server.URL()).Log(feedStream(t))))
	if lost := noticesOf[notice.Lost](&b.journal); len(lost) != 0 {
		t.Errorf("losses were reported: %+v", lost)
	}
	if s := b.Stats(); s.Reconnects < kills || s.Unresolved != 0 {
		t.Errorf("stats %+v", s)
	}
	var states []notice.State
	for _, e := range noticesOf[notice.StateChanged](&b.journal) {
		if e.Component == "publisher" {
			states = append(states, e.State)
		}
	}
	if len(states) < 3 || states[2] != notice.Degraded {
		t.Errorf("states %v; want ready, degraded, ready, …", states)
	}
}

// At the server's memory limit appends are rejected with a typed error. They succeed again, in
// order, once there is memory.
func TestOutOfMemoryAndRecovery(t *testing.T) {
	server := redistest.Start(t)
	b := startWithLongTimeout(t, server, publisher.Config{})
	var l results
	l.append(t, b, "before")
	server.Do("CONFIG", "SET", "maxmemory", "1")
	for range 3 {
		_, err := b.Append(wait.Context(t), evtlog.F("k", "rejected"))
		var rejected *evtlog.RejectedError
		if !errors.Is(err, evtlog.ErrOutOfMemory) || !errors.As(err, &rejected) || rejected.ID.IsZero() {
			t.Errorf("append at the memory limit: %v", err)
		}
	}
	wait.For(t, "it is reported as degraded", func() bool {
		nodes := b.system.Tree()
		return nodes[0].State == notice.Degraded && errors.Is(nodes[0].Err, evtlog.ErrOutOfMemory)
	})
	server.Do("CONFIG", "SET", "maxmemory", "0")
	l.append(t, b, "after")
	wait.For(t, "it is ready again", func() bool { return b.system.Tree()[0].State == notice.Ready })
	l.check(t, stored(t, b.log))
	if s := b.Stats(); s.Appended != 2 || s.Rejected != 3 {
		t.Errorf("stats %+v", s)
	}
}

// A rejection does not abort the flush, so each later record receives its own reply.
func TestEachRejectedRecordHasItsOwnReceipt(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	b := startWithLongTimeout(t, server, publisher.Config{})
	server.Do("SET", feedStream(t).Key(), "not a stream")
	receipts, err := b.AppendBatch(wait.Context(t), [][]evtlog.Field{{evtlog.F("k", "1")}, {evtlog.F("k", "2")}}...)
	if !errors.Is(err, evtlog.ErrWrongType) || !strings.Contains(err.Error(), "2 of 2") {
		t.Errorf("batch on a string: %v", err)
	}
	for _, r := range receipts {
		if !errors.Is(r.Err, evtlog.ErrWrongType) || r.ID.IsZero() {
			t.Errorf("receipt %+v", r)
		}
	}
	server.Do("DEL", feedStream(t).Key())
	if _, err := b.Append(wait.Context(t), evtlog.F("k", "3")); err != nil {
		t.Errorf("append after the key was removed: %v", err)
	}
}

func TestWrongKeyTypeFailsStartWithoutRetry(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	server.Do("SET", feedStream(t).Key(), "not a stream")
	p := publisher.New(publisher.Config{}, client(t, server.URL()).Log(feedStream(t)), nil)
	system := supervise.NewSystem(supervise.Config{})
	err := system.Start(wait.Context(t), p.Spec())
	var failed *supervise.FailedError
	if !errors.As(err, &failed) || failed.Restarts != 0 || !errors.Is(err, evtlog.ErrWrongType) {
		t.Errorf("start on a string: %v", err)
	}
	if _, err := p.Append(wait.Context(t), evtlog.F("k", "v")); !errors.Is(err, evtlog.ErrWrongType) {
		t.Errorf("append to a failed publisher: %v", err)
	}
	if err := system.Stop(wait.Context(t)); err != nil {
		t.Error(err)
	}
}

// The primary is demoted to a replica, and later promoted again.
func TestAppendFailsWhileServerIsReplica(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	b := startWithLongTimeout(t, server, publisher.Config{})
	var l results
	l.append(t, b, "before")
	server.Do("REPLICAOF", "127.0.0.1", "1")
	if _, err := b.Append(wait.Context(t), evtlog.F("k", "rejected")); !errors.Is(err, evtlog.ErrReadOnlyReplica) {
		t.Errorf("append to a replica: %v", err)
	}
	server.Do("REPLICAOF", "NO", "ONE")
	l.append(t, b, "after")
}

// A caller that writes directly can still be cancelled while Redis is stalled. The delayed reply
// then resolves the record.
func TestCancelledDirectWriteIsUncertain(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	b := startWithLongTimeout(t, server, publisher.Config{})
	if _, err := b.Append(wait.Context(t), evtlog.F("k", "0")); err != nil {
		t.Fatal(err)
	}
	server.Pause()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	result := make(chan error, 1)
	go func() { _, err := b.Append(ctx, evtlog.F("k", "1")); result <- err }()
	wait.For(t, "the record is sent", func() bool { return b.Stats().Flushes == 2 })
	cancel()
	err := wait.Receive(t, "the caller leaves", result)
	var uncertainErr *evtlog.UncertainError
	if !errors.As(err, &uncertainErr) || !errors.Is(err, context.Canceled) {
		t.Fatalf("the caller got %v", err)
	}
	server.Resume()
	if err := b.Resolve(wait.Context(t), uncertainErr.ID); err != nil {
		t.Errorf("resolve: %v", err)
	}
	if s := b.Stats(); s.Reconnects != 0 {
		t.Errorf("the connection was given up: %+v", s)
	}
	if got := stored(t, b.log); len(got) != 2 || got[1].ID != uncertainErr.ID {
		t.Errorf("the stream holds %v", got)
	}
}

// If a caller's context ends while the server is stalled, its error says whether the record
// was sent. If it was, it is resolved later.
func TestCancelledAppendIsUncertainOnlyIfSent(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	b := startWithLongTimeout(t, server, publisher.Config{})
	server.Pause()
	ctx, leave := context.WithCancel(t.Context())
	defer leave()
	const calls = 2000
	fields := []evtlog.Field{evtlog.F("k", "v")}
	errs := make([]error, calls+2)
	var wg sync.WaitGroup
	for i := range calls {
		wg.Go(func() { _, errs[i] = b.Append(ctx, fields...) })
	}
	wg.Go(func() { copy(errs[calls:], receiptErrors(b.AppendBatch(ctx, fields, fields))) })
	wait.For(t, "some are sent, and the others queued", func() bool {
		s := b.Stats()
		return s.Flushes > 0 && s.QueuedBytes == len(errs)*(evtlog.Size(fields)+publisher.PerRecord+publisher.PerField)
	})
	leave()
	wg.Wait()
	uncertain, withdrawn := 0, 0
	var open []evtid.ID
	for _, err := range errs {
		var uncertainErr *evtlog.UncertainError
		switch {
		case errors.As(err, &uncertainErr):
			uncertain++
			open = append(open, uncertainErr.ID)
		case errors.Is(err, evtlog.ErrOverloaded) && errors.Is(err, context.Canceled):
			withdrawn++
		default:
			t.Errorf("got %v", err)
		}
	}
	if uncertain == 0 || withdrawn == 0 || uncertain > 4*256 {
		t.Fatalf("%d uncertain and %d withdrawn; at most four flushes of 256 records were sent", uncertain, withdrawn)
	}
	short, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	var uncertainErr *evtlog.UncertainError
	if err := b.Resolve(short, open[0]); !errors.As(err, &uncertainErr) {
		t.Errorf("resolve while stalled: %v", err)
	}
	server.Resume()
	for _, id := range open {
		if err := b.Resolve(wait.Context(t), id); err != nil {
			t.Errorf("resolve: %v", err)
		}
	}
	if got := stored(t, b.log); len(got) != uncertain {
		t.Errorf("%d records in the stream, want the %d that were sent", len(got), uncertain)
	}
	wait.For(t, "all room is free", func() bool { s := b.Stats(); return s.QueuedBytes == 0 && s.Queued == 0 })
}

func receiptErrors(receipts []evtlog.Receipt, err error) []error {
	if receipts == nil {
		return []error{err, err}
	}
	return []error{receipts[0].Err, receipts[1].Err}
}

// appendWithLostReply appends three records, and then a fourth whose reply is dropped. It calls
// meanwhile before the publisher can reconnect, and returns the result of the fourth append.
func appendWithLostReply(t *testing.T, arch archive.Archive, meanwhile func(t *testing.T, server *redistest.Server, b *fixture)) (*fixture, evtid.ID, error) {
	t.Helper()
	server := redistest.Start(t)
	proxy := faultproxy.Start(t, server.Addr)
	b := start(t, proxy.URL(), publisher.Config{}, arch)
	appendAll(t, b, 3)
	direct := &fixture{Publisher: b.Publisher, log: client(t, server.URL()).Log(feedStream(t))}
	proxy.Swallow(0, 1)
	verdict := make(chan error, 1)
	var id evtid.ID
	go func() {
		var err error
		id, err = b.Append(wait.Context(t), evtlog.F("k", "in doubt"))
		verdict <- err
	}()
	wait.For(t, "the reply was swallowed", func() bool { return proxy.Swallowing() == 0 })
	proxy.Refuse(true)
	wait.For(t, "the connection was given up", func() bool { return b.Stats().Unresolved == 1 })
	meanwhile(t, server, direct)
	proxy.Refuse(false)
	err := <-verdict
	return direct, id, err
}

// archiveAll archives all records that are in Redis.
func archiveAll(t *testing.T, arch archive.Archive, b *fixture) []evtlog.Record {
	t.Helper()
	records := stored(t, b.log)
	name := evtlog.StreamName("cm/feed")
	if _, err := arch.Append(wait.Context(t), name, evtid.ID{}, records); err != nil {
		t.Fatal(err)
	}
	return records
}

func TestUnresolvedRecordIsFoundInArchive(t *testing.T) {
	t.Parallel()
	arch := archivetest.NewMemory()
	var records []evtlog.Record
	_, id, err := appendWithLostReply(t, arch, func(t *testing.T, server *redistest.Server, b *fixture) {
		records = archiveAll(t, arch, b)
		server.Do("XTRIM", feedStream(t).Key(), "MAXLEN", "=", "0")
	})
	if err != nil || len(records) != 4 || records[3].ID != id {
		t.Errorf("got %s, %v; archived %#v", id, err, records)
	}
}

// The stream has advanced past the ID, so no delayed command can write it, and a retry with a new
// ID is safe.
func TestAbsentRecordIsRetriedWithNewID(t *testing.T) {
	t.Parallel()
	var lost evtid.ID
	b, id, err := appendWithLostReply(t, archivetest.NewMemory(), func(t *testing.T, server *redistest.Server, b *fixture) {
		lost = stored(t, b.log)[3].ID
		server.Do("XDEL", feedStream(t).Key(), lost.Entry())
	})
	if err != nil || !lost.Less(id) {
		t.Errorf("the record of the lost id %s: %s, %v", lost, id, err)
	}
	if got := stored(t, b.log); len(got) != 4 || got[3].ID != id {
		t.Errorf("the stream holds %#v", got)
	}
}

// An archiver may have read the record before the wipe. No archiver runs here, so no proof arrives.
func TestAbsentRecordGetsNoNewIDInAnotherEpoch(t *testing.T) {
	t.Parallel()
	arch := archivetest.NewMemory()
	var inTransit []evtlog.Record
	b, _, err := appendWithLostReply(t, arch, func(t *testing.T, server *redistest.Server, b *fixture) {
		inTransit = stored(t, b.log)
		server.Do("FLUSHALL")
		server.Do("XADD", feedStream(t).Key(), inTransit[3].ID.Next().Entry(), "other", "writer")
	})
	if !errors.As(err, new(*evtlog.UncertainError)) {
		t.Fatalf("got %v, want an uncertain outcome", err)
	}
	appendAll(t, b, 1) // although the stream is not ready
	if _, err := arch.Append(wait.Context(t), feedStream(t), evtid.ID{}, inTransit); err != nil {
		t.Fatal(err)
	}
	if err := b.Resolve(wait.Context(t), inTransit[3].ID); err != nil {
		t.Errorf("Resolve after the record has reached the archive: %v", err)
	}
}

func TestTrimmedRecordWithoutArchiveStaysUncertain(t *testing.T) {
	t.Parallel()
	b, _, err := appendWithLostReply(t, nil, func(t *testing.T, server *redistest.Server, _ *fixture) {
		server.Do("XTRIM", feedStream(t).Key(), "MAXLEN", "=", "0")
	})
	var uncertainErr *evtlog.UncertainError
	if !errors.As(err, &uncertainErr) {
		t.Errorf("trimmed meanwhile: %v", err)
	}
	appendAll(t, b, 1)
}

func TestRecordIsRetriedIfAnotherRecordTookItsID(t *testing.T) {
	t.Parallel()
	for name, arch := range map[string]archive.Archive{"in Redis": nil, "archived": archivetest.NewMemory()} {
		t.Run(name, func(t *testing.T) {
			var taken evtid.ID
			b, id, err := appendWithLostReply(t, arch, func(t *testing.T, server *redistest.Server, b *fixture) {
				records := stored(t, b.log)
				taken = records[3].ID
				server.Do("DEL", feedStream(t).Key())
				for _, r := range records[:3] {
					server.Do("XADD", feedStream(t).Key(), r.ID.Entry(), "id", r.ID.String(), "n", "0")
				}
				server.Do("XADD", feedStream(t).Key(), taken.Entry(), "id", taken.String(), "k", "of another")
				if arch != nil {
					archiveAll(t, arch, b)
					server.Do("XTRIM", feedStream(t).Key(), "MAXLEN", "=", "0")
				}
			})
			if err != nil || !taken.Less(id) {
				t.Errorf("%s, %v; another record has %s", id, err, taken)
			}
			appendAll(t, b, 1)
		})
	}
}

// After the stream is deleted from Redis, the archive alone determines whether an ID was written.
func TestResolveOfAnArchivedIDWithoutAStream(t *testing.T) {
	t.Parallel()
	arch := archivetest.NewMemory()
	server := redistest.Start(t)
	b := newFixture(t, client(t, server.URL()), publisher.Config{}, arch)
	b.run(t, b.Spec())
	ids := appendAll(t, b, 2)
	archiveAll(t, arch, b)
	server.Do("DEL", feedStream(t).Key())
	if err := b.Resolve(wait.Context(t), ids[1]); err != nil {
		t.Errorf("resolve of an archived record: %v", err)
	}
	if err := b.Resolve(wait.Context(t), ids[0].Prev()); !errors.As(err, new(*evtlog.RejectedError)) {
		t.Errorf("resolve of an id that the archive has passed: %v", err)
	}
	if err := b.Resolve(wait.Context(t), ids[1].Next()); !errors.As(err, new(*evtlog.UncertainError)) {
		t.Errorf("resolve of an id that may still come: %v", err)
	}
}

// A new publisher generates IDs above the newest archived ID, even if the clock is behind that ID.
func TestTheFirstIDIsAboveTheArchive(t *testing.T) {
	t.Parallel()
	arch := archivetest.NewMemory()
	server := redistest.Start(t)
	later, err := evtid.Make(time.Now().Add(30*time.Second).UnixMilli(), 9, 0)
	if err != nil {
		t.Fatal(err)
	}
	name := evtlog.StreamName("cm/feed")
	if _, err := arch.Append(wait.Context(t), name, evtid.ID{}, []evtlog.Record{{ID: later}}); err != nil {
		t.Fatal(err)
	}
	b := newFixture(t, client(t, server.URL()), publisher.Config{}, arch)
	b.run(t, b.Spec())
	if id := appendAll(t, b, 1)[0]; !later.Less(id) {
		t.Errorf("%s is not above the archived %s", id, later)
	}
}

// Appends continue during an archive outage, even in a process that starts during the outage. A
// record is uncertain only if the archive is needed to find it.
func TestAppendsContinueDuringArchiveOutage(t *testing.T) {
	t.Parallel()
	arch := archivetest.NewMemory()
	down := func(context.Context, archivetest.Step) error { return errors.New("archive is down") }
	b, _, err := appendWithLostReply(t, arch, func(t *testing.T, server *redistest.Server, b *fixture) {
		archiveAll(t, arch, b)
		server.Do("XTRIM", feedStream(t).Key(), "MAXLEN", "=", "0")
		arch.SetHook(down)
	})
	var uncertain *evtlog.UncertainError
	if !errors.As(err, &uncertain) {
		t.Fatalf("a trimmed record in doubt: %v", err)
	}
	appendAll(t, b, 1)
	late := publisher.New(publisher.Config{}, b.log, arch)
	system := supervise.NewSystem(supervise.Config{})
	if err := system.Start(wait.Context(t), late.Spec()); err != nil {
		t.Errorf("start without the archive: %v", err)
	}
	if _, err := late.Append(wait.Context(t), evtlog.F("k", "v")); err != nil {
		t.Errorf("append without the archive: %v", err)
	}
	arch.SetHook(nil)
	wait.For(t, "a reply of Redis within the short timeout", func() bool {
		err = b.Resolve(wait.Context(t), uncertain.ID)
		return !errors.Is(err, os.ErrDeadlineExceeded)
	})
	if err != nil {
		t.Errorf("resolve once the archive is back: %v", err)
	}
	if err := system.Stop(wait.Context(t)); err != nil {
		t.Error(err)
	}
}
