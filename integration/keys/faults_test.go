package keys_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/admin/backup"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/storage/block"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/faultproxy"
	"github.com/evtlog/evtlog/internal/testing/long"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/keyspace"
	"github.com/evtlog/evtlog/runtime"
)

// race runs writers that compete for three keys with IfLast. Each atomic append writes two records,
// which contain the name of the request and the expected previous ID of the key.
type race struct {
	wins     atomic.Int64
	requests sync.Map // maps each acknowledged request to its ID
	over     atomic.Bool
	writers  sync.WaitGroup
}

func startRace(t *testing.T, streams ...*runtime.Stream) *race {
	r, ctx := &race{}, wait.Context(t)
	t.Cleanup(r.stop)
	for i := range 6 * len(streams) {
		r.writers.Go(func() { r.write(ctx, t, streams[i/6].Key(fmt.Sprint(i%3)), i) })
	}
	return r
}

func (r *race) stop() {
	r.over.Store(true)
	r.writers.Wait()
}

func (r *race) write(ctx context.Context, t *testing.T, key *runtime.Key, writer int) {
	var last evtlog.ID
	for n := 0; !r.over.Load() && ctx.Err() == nil; n++ {
		request, precondition := fmt.Sprint(writer, "/", n), evtlog.Precondition{IfLast: &last}
		if n%2 == 0 {
			precondition.IdempotencyKey = request
		}
		record := []evtlog.Field{evtlog.F("request", request), evtlog.F("after", last.String())}
		id, _, err := key.AppendAtomic(ctx, precondition, record, record)
		if conflict, ok := errors.AsType[*evtlog.ConflictError](err); ok {
			last = conflict.Last
		}
		if id.IsZero() {
			continue // verify checks that nothing was written
		}
		if again, _, err := key.AppendAtomic(ctx, precondition, record, record); err == nil && again != id || n%2 == 0 && errors.Is(err, evtlog.ErrConflict) {
			t.Errorf("the retry of %s returns %s, %v", id, again, err)
		}
		r.requests.Store(request, id)
		r.wins.Add(1)
		last = id
	}
}

func (r *race) progress(t *testing.T) {
	t.Helper()
	goal := r.wins.Load() + 15
	wait.For(t, "more appends", func() bool { return r.wins.Load() >= goal })
}

// verify checks that the log contains exactly the acknowledged pairs, and that each pair directly
// follows the record of its key that the writer expected.
func (r *race) verify(t *testing.T, s *runtime.Stream) {
	t.Helper()
	r.progress(t)
	r.stop()
	var all []evtlog.Record
	for rec, err := range s.Read(wait.Context(t), evtlog.Window{}) {
		check(t, err)
		if rec.Key() != "" {
			all = append(all, rec)
		}
	}
	if len(all) != 2*int(r.wins.Load()) {
		t.Fatalf("%d records for %d appends", len(all), r.wins.Load())
	}
	last := map[string]evtlog.ID{}
	for pair := range slices.Chunk(all, 2) {
		request, _ := pair[0].Get("request")
		expected, _ := pair[0].Get("after")
		if id, _ := r.requests.Load(request); id != pair[1].ID || expected != last[pair[0].Key()].String() {
			t.Fatalf("%v was acknowledged as %v, and comes after %s", pair, id, last[pair[0].Key()])
		}
		last[pair[0].Key()] = pair[1].ID
	}
}

func TestRacingProcessesNeverForkAKey(t *testing.T) {
	t.Parallel()
	onBothServers(t, func(t *testing.T, url string) {
		s := open(t, url, runtime.StreamConfig{})
		r := startRace(t, s, open(t, url, runtime.StreamConfig{}))
		for range 20 {
			add(t, s, 3) // plain appends share the flushes
		}
		r.verify(t, s)
	})
}

func TestIfLastHoldsAcrossDisconnectsAndTrims(t *testing.T) {
	long.SkipIfShort(t)
	t.Parallel()
	ctx, srv := wait.Context(t), redistest.Start(t)
	proxy := faultproxy.Start(t, srv.Addr)
	cfg := runtime.StreamConfig{Archive: archivetest.NewMemory(), Durability: runtime.Batch(10_000), Retention: evtlog.Keep{Last: 3, Exact: true}}
	s := open(t, srv.URL(), cfg)
	r := startRace(t, open(t, proxy.URL(), cfg), open(t, proxy.URL(), cfg))
	// The archiver trims once a second. Inject faults until the oldest record has changed twice.
	for firsts := map[evtlog.ID]bool{}; len(firsts) < 3; {
		for _, fault := range []func(){
			func() { proxy.CutReplies(rand.N(100)) },
			func() { proxy.CutRequests(rand.N(2000)) },
			proxy.CutAll,
			func() { srv.Do("DEL", redislog.IndexKey(name)); srv.Do("SCRIPT", "FLUSH") },
			func() { srv.Do("XADD", name.Key(), "*", "n", "1") },
		} {
			r.progress(t)
			fault()
		}
		info, err := s.Admin().Info(ctx)
		check(t, err)
		firsts[info.First] = true
	}
	r.verify(t, s)
}

func TestIfLastHoldsAcrossSlotMoveAndFailover(t *testing.T) {
	t.Parallel()
	t.Run("no archive", func(t *testing.T) { raceAcrossSlotMoveAndFailover(t, runtime.StreamConfig{}) })
	t.Run("archive", func(t *testing.T) { raceAcrossSlotMoveAndFailover(t, archivedIn(archivetest.NewMemory())) })
}

func raceAcrossSlotMoveAndFailover(t *testing.T, cfg runtime.StreamConfig) {
	// Only the planned failover is allowed: any other may lose records.
	cluster, slot := redistest.StartCluster(t, 3, "--cluster-replica-no-failover", "yes"), int(keyspace.Slot(name.Key()))
	s := open(t, cluster.URL(), cfg)
	r := startRace(t, s, open(t, cluster.URL(), cfg))
	r.progress(t)
	owner, _ := cluster.Owner(t, slot)
	next := (slices.Index(cluster.Masters, owner) + 1) % 3
	cluster.MoveSlot(t, slot, cluster.Masters[next], func() {})
	r.progress(t)
	replica := cluster.Replicas[next]
	replica.Do("CLUSTER", "FAILOVER")
	wait.For(t, "the failover", func() bool { return replica.List("ROLE")[0] == "master" })
	r.verify(t, s)
}

// The test holds the archiver's lease, so that no archiver can record the loss in Redis.
func TestIfLastHoldsAfterRedisForgetsArchivedRecords(t *testing.T) {
	t.Parallel()
	for fault, forget := range map[string]func(*redistest.Server){
		"snapshot": func(srv *redistest.Server) { srv.Kill(); srv.Restart() },
		"flush":    func(srv *redistest.Server) { srv.Do("FLUSHALL") },
	} {
		t.Run(fault, func(t *testing.T) {
			t.Parallel()
			ctx, srv, cfg := wait.Context(t), redistest.Start(t), runtime.StreamConfig{Archive: archivetest.NewMemory(), Durability: runtime.Batch(10_000)}
			s := open(t, srv.URL(), cfg)
			old := appendAfter(t, s.Key("a"), appendAfter(t, s.Key("a"), none))
			srv.Do("SAVE")
			last := appendAfter(t, s.Key("a"), old)
			check(t, s.Close(ctx))
			forget(srv)
			srv.Do("SET", redislog.LeaseKey(name, "archive"), "another process")
			a := open(t, srv.URL(), cfg).Key("a")
			wantConflict(t, a, old, last)
			wantConflict(t, a, none, last)
			appendAfter(t, a, last)
			srv.Do("DEL", redislog.LeaseKey(name, "archive"))
		})
	}
}

func TestIfLastDoesNotGuessWithoutTheArchive(t *testing.T) {
	t.Parallel()
	ctx, url := wait.Context(t), redistest.Start(t).URL()
	s := open(t, url, runtime.StreamConfig{Archive: archivetest.NewMemory(), Durability: runtime.Batch(10_000), Retention: evtlog.Keep{Last: 1, Exact: true}})
	trimmed, live := appendAfter(t, s.Key("a"), none), appendAfter(t, s.Key("b"), none)
	check(t, s.ArchiveAndTrim(ctx))
	without := open(t, url, runtime.StreamConfig{ExternalArchive: true})
	_, _, err := without.Key("a").AppendAtomic(ctx, evtlog.Precondition{IfLast: &none}, event)
	wantError(t, err, evtlog.ErrUnreachable)
	wantRecords(t, s, trimmed, live, appendAfter(t, without.Key("b"), live))
}

// blockEndRecorder is an archive that stores the last ID of each block. After a crash, or in a
// backup, an archive can end at any of these IDs.
type blockEndRecorder struct {
	archive.Archive
	ends sync.Map
}

func (a *blockEndRecorder) Append(ctx context.Context, stream evtlog.StreamName, prev evtlog.ID, records []evtlog.Record) (evtlog.ID, error) {
	blocks, err := block.Encode(stream, prev, records)
	if err != nil {
		return none, err
	}
	for _, c := range blocks {
		if err := c.Check(); err != nil {
			return none, err
		}
		if stream == name {
			a.ends.Store(c.Last, true)
		}
	}
	return a.Archive.Append(ctx, stream, prev, records)
}

func TestArchiveNeverEndsInsideAnAtomicAppend(t *testing.T) {
	t.Parallel()
	onBothServers(t, func(t *testing.T, url string) {
		ctx, writer := wait.Context(t), open(t, url, runtime.StreamConfig{})
		array := slices.Repeat([][]evtlog.Field{{evtlog.F("data", strings.Repeat("x", 1500))}}, 300)
		var whole sync.Map
		var clients sync.WaitGroup
		for range 6 { // enough data for more than one batch of the archiver
			clients.Go(func() {
				id, _, err := writer.AppendAtomic(ctx, evtlog.Precondition{}, array...)
				wantError(t, err, nil)
				whole.Store(id, true)
			})
		}
		clients.Wait()
		last, err := writer.Last(ctx)
		check(t, err)

		original, copied := &blockEndRecorder{Archive: archivetest.NewMemory()}, &blockEndRecorder{Archive: archivetest.NewMemory()}
		check(t, open(t, url, runtime.StreamConfig{Archive: original, Durability: runtime.Batch(10_000)}).WaitArchived(ctx, last))
		plan, err := backup.Plan(ctx, backup.Store{Archive: copied}, backup.Store{Archive: original}, name)
		check(t, err)
		_, _, err = plan.Run(ctx)
		check(t, err)
		for which, a := range map[string]*blockEndRecorder{"archive": original, "copy": copied} {
			if _, ok := a.ends.Load(last); !ok {
				t.Errorf("the %s does not reach %s", which, last)
			}
			for end := range a.ends.Range {
				if _, ok := whole.Load(end); !ok {
					t.Errorf("the %s has ended at %s, inside an atomic append", which, end)
				}
			}
		}
	})
}
