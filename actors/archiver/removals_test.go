package archiver

import (
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/actors/recovery"
	"github.com/evtlog/evtlog/internal/engine/logreader"
	"github.com/evtlog/evtlog/internal/engine/trimming"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/faultproxy"
	"github.com/evtlog/evtlog/internal/testing/long"
	"github.com/evtlog/evtlog/internal/testing/recoverytest"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/notice"
)

// countingGroup is a consumer group that counts the deliveries of each record.
type countingGroup struct {
	*fixture
	name string
	got  map[evtid.ID]int
}

func (w *fixture) must(err error) {
	w.t.Helper()
	if err != nil {
		w.t.Fatal(err)
	}
}

func (w *fixture) newCountingGroup(name string) countingGroup {
	_, err := recoverytest.New(w.log, w.arch, nil).Await(w.t.Context())
	w.must(err)
	_, err = w.log.Group(name).Create(w.t.Context(), redislog.Oldest())
	w.must(err)
	return countingGroup{w, name, map[evtid.ID]int{}}
}

// read acknowledges up to n records, and returns their number.
func (g countingGroup) read(n int) int {
	r, err := g.log.Group(g.name).NewReader(g.t.Context(), "m")
	g.must(err)
	defer r.Close()
	records, err := r.ReadNew(n, 0)
	g.must(err)
	for _, e := range records {
		g.got[e.ID]++
		r.Ack(e.ID)
	}
	g.must(r.FlushAcks())
	return len(records)
}

// missed reads to the end, and returns how many archived records the group did not get.
func (g countingGroup) missed() int {
	filler := trimming.Filler{CatchUp: g.log.CatchUp(), State: g.log.Epoch().State, Stream: feed, Archive: g.arch, OnLost: func(l notice.Lost) { g.observe(l) }}
	for more := true; more; {
		_, progress, err := filler.FillOnce(g.t.Context())
		g.must(err)
		more = g.read(1000) > 0 || progress
	}
	return len(slices.DeleteFunc(g.archived(), func(id evtid.ID) bool { return g.got[id] > 0 }))
}

// cycleOnce runs one full cycle in a new archiver, and releases the lease.
func (w *fixture) cycleOnce(cfg Config, log Log) {
	w.t.Helper()
	a := w.archiver(cfg, log)
	w.must(a.fullCycle(w.t.Context()))
	a.lease.Release(w.t.Context())
}

// Another client trims the stream at each step of a cycle in turn. One group immediately reads past
// the gap, and the other group is stopped.
func TestStoppedGroupMissesNoArchivedRecordAfterForeignTrim(t *testing.T) {
	long.SkipIfShort(t)
	t.Parallel()
	w := newFixture(t)
	for _, cfg := range []Config{{}, {Keep: evtlog.KeepLast(3)}} {
		for _, keep := range []string{"0", "5", "15"} {
			for at, steps := 0, 1; at < steps; at++ {
				w.reset()
				running, stopped := w.newCountingGroup("running"), w.newCountingGroup("stopped")
				w.append(30)
				running.read(10)
				w.cycleOnce(Config{}, nil)
				w.append(10)
				steps = 0
				w.cycleOnce(cfg, steppedLog{w.log, func() error {
					steps++
					if steps-1 == at {
						w.server.Do("XTRIM", feed.Key(), "MAXLEN", keep)
						running.read(1000)
					}
					return nil
				}})
				w.cycleOnce(cfg, nil)
				if r, s := running.missed(), stopped.missed(); s > 0 || running.got[id(10)] != 1 {
					t.Errorf("%+v, MAXLEN %s at step %d: the groups missed %d and %d records; record 10 came %d times", cfg.Keep, keep, at, r, s, running.got[id(10)])
				}
			}
		}
	}
}

// An operator trims while no process runs. A group that had finished must not get its history again.
func TestForeignTrimDoesNotRewindUpToDateGroup(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	g := w.newCountingGroup("g")
	w.server.Do("XGROUP", "CREATE", feed.Key(), "foreign", "0")
	w.append(500)
	g.read(500)
	w.cycleOnce(Config{}, nil)
	w.server.Do("XTRIM", feed.Key(), "MAXLEN", "100")
	w.server.Do("CONFIG", "SET", "maxmemory", "1")
	w.cycleOnce(Config{}, nil)
	w.cycleOnce(Config{}, nil)
	w.server.Do("CONFIG", "SET", "maxmemory", "0")
	if g.missed() > 0 || g.got[id(1)] != 1 || g.got[id(500)] != 1 {
		t.Errorf("the group was moved back: %+v", w.events)
	}
	if lost := events[notice.Lost](w); len(lost) > 0 {
		t.Errorf("reported %+v; want no report about archived records", lost)
	}
	if n := w.newCountingGroup("new").missed(); n > 0 {
		t.Errorf("a new group missed %d records", n)
	}
}

func TestReadWithoutArchiveReportsForeignTrim(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.append(50)
	w.cycleOnce(Config{Keep: evtlog.KeepLast(40)}, nil)
	w.server.Do("XTRIM", feed.Key(), "MAXLEN", "10")
	w.cycleOnce(Config{}, nil)
	var last error
	for _, err := range logreader.New(feed, w.log, recovery.New(recovery.Config{Log: w.log}), nil).Read(t.Context(), evtlog.Window{After: id(20)}) {
		last = err
	}
	if e, ok := errors.AsType[*evtlog.UnreachableError](last); !ok || e.To != id(41).Prev() {
		t.Errorf("the read ended with %v; want the records up to 40 out of reach", last)
	}
}

// afterAppend is an archive that calls a function between storing records and its reply.
type afterAppend struct {
	archive.Archive
	then func()
}

func (a afterAppend) Append(ctx context.Context, stream evtlog.StreamName, prev evtid.ID, records []evtlog.Record) (evtid.ID, error) {
	defer a.then()
	return a.Archive.Append(ctx, stream, prev, records)
}

// A replica that lacks a batch becomes the primary while the archive is storing that batch.
func TestFailoverBeforeTheWatermarkIsPublished(t *testing.T) {
	t.Parallel()
	for name, args := range map[string][]string{"with INFO": nil, "without INFO": {"--rename-command", "INFO", ""}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := &fixture{t: t, server: redistest.Start(t, append(args, "--repl-diskless-sync-delay", "0")...)}
			replica, proxy := redistest.Start(t, args...), faultproxy.Start(t, w.server.Addr)
			client, err := redislog.Open(t.Context(), redislog.Config{URL: proxy.URL()})
			w.must(err)
			defer client.Close()
			w.log = client.ArchivedLog(feed)
			w.reset()
			w.append(5)
			w.cycleOnce(Config{}, nil)

			host, port, _ := net.SplitHostPort(w.server.Addr)
			replica.Do("REPLICAOF", host, port)
			for tick := time.Tick(10 * time.Millisecond); strings.TrimPrefix(replica.Do("XLEN", feed.Key()), ":") != "5"; {
				<-tick
			}
			replica.Do("REPLICAOF", "NO", "ONE")
			w.append(20)
			a := w.archiver(Config{}, nil)
			a.arch.Archive = afterAppend{w.arch, func() {
				proxy.Retarget(replica.Addr)
				proxy.CutAll()
			}}
			_ = a.fullCycle(t.Context()) // may fail because of the disconnect
			a.arch.Archive = w.arch
			w.append(5)
			w.must(a.fullCycle(t.Context()))
			if n := w.newCountingGroup("g").missed(); n > 0 || len(w.archived()) != 30 {
				t.Errorf("the group missed %d of %d archived records", n, len(w.archived()))
			}
		})
	}
}

// produce appends n records at one moment, as a plain client with a MAXLEN does.
func (w *fixture) produce(n int, maxLen string) {
	words := []string{"EVAL", "for i = 2, #ARGV do redis.call('XADD', KEYS[1], 'MAXLEN', ARGV[1], ARGV[i], 'k', 'v') end", "1", feed.Key(), maxLen}
	for range n {
		w.appended++
		words = append(words, id(w.appended).Entry())
	}
	w.server.Do(words...)
}

// unreported counts the records that are neither archived nor in a report.
func (w *fixture) unreported() (n int) {
	archived, lost := w.archived(), events[notice.Lost](w)
	for i := 1; i <= w.appended; i++ {
		named := slices.ContainsFunc(lost, func(l notice.Lost) bool {
			return l.Group == "" && l.After.Less(id(i)) && !l.To.Less(id(i))
		})
		if !named && !slices.Contains(archived, id(i)) {
			n++
		}
	}
	return n
}

// remove deletes a record that a worker has finished. It uses XACKDEL if the server has it.
func (w *fixture) remove(record evtid.ID) {
	w.server.Do("XGROUP", "CREATE", feed.Key(), "workers", "0")
	w.server.Do("XREADGROUP", "GROUP", "workers", "w", "STREAMS", feed.Key(), ">")
	reply := w.server.Do("XACKDEL", feed.Key(), "workers", "ACKED", "IDS", "1", record.Entry())
	if strings.Contains(reply, "unknown command") {
		w.server.Do("XDEL", feed.Key(), record.Entry())
	}
}

// At each step of a cycle in turn, another client appends records and immediately removes some, so
// that no loss detector can have seen them.
func TestUnseenRemovalAtAnyStepIsReported(t *testing.T) {
	long.SkipIfShort(t)
	t.Parallel()
	w := newFixture(t)
	removals := map[string]func(){
		"MAXLEN 5": func() { w.produce(20, "5") },
		"MAXLEN 0": func() { w.produce(20, "0") },
		"a worker deletes the newest": func() {
			w.produce(1, "100")
			w.remove(id(w.appended))
		},
		"a worker deletes one of evtlog's": func() {
			w.append(3)
			w.remove(id(w.appended - 1))
		},
	}
	for name, c := range map[string]struct {
		before int
		cfg    Config
	}{
		"nothing is archived": {},
		"archived":            {before: 5},
		"archived, then none": {before: 5, cfg: Config{Keep: evtlog.Keep{For: 1, Exact: true}}},
	} {
		for how, removal := range removals {
			for at, steps := 0, 1; at < steps; at++ {
				w.reset()
				w.must(w.log.Create(t.Context()))
				w.produce(c.before, "5")
				a := w.archiver(c.cfg, nil)
				w.must(a.fullCycle(t.Context()))
				steps = 0
				a.log = fixedClockLog{steppedLog{w.log, func() error {
					if steps == at {
						removal()
					}
					steps++
					return nil
				}}}
				w.must(a.fullCycle(t.Context()))
				w.must(a.fullCycle(t.Context()))
				a.log = fixedClockLog{w.log}
				w.must(a.fullCycle(t.Context()))
				if n := w.unreported(); n > 0 {
					t.Errorf("%s; %s at step %d: %d records are gone without a report", name, how, at, n)
				}
			}
		}
	}
}

// Neither the removals before the first cycle nor evtlog's own removals are a loss.
func TestHarmlessRemovalsAreNotReported(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.produce(20, "5")
	w.server.Do("XDEL", feed.Key(), id(18).Entry())
	a := w.archiver(Config{Keep: evtlog.Keep{For: 1, Exact: true}}, nil)
	for range 3 {
		w.must(a.fullCycle(t.Context()))
		w.produce(3, "5")
	}
	a.cfg.Keep = evtlog.Keep{}
	w.must(a.fullCycle(t.Context()))
	_, err := w.log.TrimErased(t.Context(), []evtid.ID{id(w.appended - 1)}, id(w.appended))
	w.must(err)
	w.must(a.fullCycle(t.Context()))
	w.server.Do("DEL", feed.Key())
	w.produce(1, "5")
	w.must(a.fullCycle(t.Context()))
	if lost := events[notice.Lost](w); len(lost) > 0 {
		t.Errorf("reported %+v", lost)
	}
}

// MAXLEN removes ten archived and five unarchived records, which are all pending.
func TestOnlyUnarchivedRecordsAreLostToMaxLen(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.newCountingGroup("g")
	w.append(10)
	w.cycleOnce(Config{}, nil)
	w.append(5)
	w.server.Do("XREADGROUP", "GROUP", "g", "m", "STREAMS", feed.Key(), ">")
	w.produce(25, "25")
	w.cycleOnce(Config{}, nil)
	pending, err := w.log.Group("g").PeekPending(t.Context(), redislog.Span{To: evtid.Max}, 100)
	w.must(err)
	if len(pending) != 10 || slices.ContainsFunc(pending, func(e redislog.PeekedEntry) bool { return e.Missing }) {
		t.Errorf("pending: %+v; want the ten archived records", pending)
	}
	lost := events[notice.Lost](w)
	if len(lost) != 2 || lost[0].After != id(10) || lost[1].Group != "g" || lost[1].After != id(11).Prev() || lost[1].To != id(15) {
		t.Errorf("reported %+v; want records 11 to 15, for the stream and for the group", lost)
	}
}

func TestGroupCatchesUpWithAProducerThatKeepsTrimming(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	g := w.newCountingGroup("g")
	w.append(100)
	w.cycleOnce(Config{}, nil)
	filler := trimming.Filler{CatchUp: w.log.CatchUp(), State: w.log.Epoch().State, Stream: feed, Archive: w.arch}
	for range 5 {
		w.produce(1, "50")
		_, _, err := filler.FillOnce(t.Context())
		w.must(err)
		g.read(1000)
	}
	if len(g.got) != w.appended {
		t.Errorf("the group received %d records, want %d", len(g.got), w.appended)
	}
}
