package integration

import (
	"context"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive/replica"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/long"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

const (
	// appendsPerSecond is the load of the tests, and recordsInRedis is the stream's retention.
	appendsPerSecond = 5000
	recordsInRedis   = 1000
	// killTestMinIdle is the time after which the entries of a killed consumer can be claimed.
	killTestMinIdle = time.Second
)

var killTestGroups = []string{"g1", "g2"}

// This test kills three consumer processes at random while Redis keeps only 1,000 records, so the
// groups fall behind the trim. Both groups must still handle every record, leave nothing pending,
// and never run a record in two running consumers concurrently.
func TestLaggingGroupsReadTheArchive(t *testing.T) {
	long.SkipIfShort(t)
	t.Parallel()
	node := startNode(t)
	d := newKillTest(t, runtime.StreamConfig{
		Retention: evtlog.KeepLast(recordsInRedis), Durability: runtime.Batch(100), Archive: node.Archive(),
	})
	d.run()
	for _, g := range killTestGroups {
		f := d.history.check(t, g, d.appended, false)
		t.Logf("group %s: %d calls, %d again, %d records from the archive, overlaps: %d, %d at a frozen process",
			g, f.runs, f.redeliveries, f.fromArchive, f.overlaps, f.overlapsDuringStall)
		if f.fromArchive == 0 {
			t.Errorf("group %s was never late; the test has shown nothing", g)
		}
	}
}

// Without an archive, a group that falls behind the trim loses records. Every record that a group
// did not handle must be reported as lost.
func TestLaggingGroupsWithoutArchiveReportEveryLoss(t *testing.T) {
	long.SkipIfShort(t)
	t.Parallel()
	d := newKillTest(t, runtime.StreamConfig{Retention: evtlog.Keep{Last: recordsInRedis, Exact: true}})
	d.run()
	for _, g := range killTestGroups {
		f := d.history.check(t, g, d.appended, true)
		t.Logf("group %s: %d calls, %d again, %d records lost, %d reported as lost that had been handled by a process that was killed then, overlaps: %d, %d at a frozen process",
			g, f.runs, f.redeliveries, f.lost, f.lostAndHandled, f.overlaps, f.overlapsDuringStall)
		if f.lost == 0 {
			t.Errorf("group %s lost nothing; the test has shown nothing", g)
		}
		// A record can be both handled and reported as lost if its process was killed before the
		// acknowledgement. Each kill explains at most three batches of such records.
		if most := 3 * killTestFetchSize * d.kills; f.lostAndHandled > most {
			t.Errorf("group %s: %d records were reported as lost and handled, more than the %d that %d kills explain", g, f.lostAndHandled, most, d.kills)
		}
	}
}

// startNode starts an archive of one node, which processes can share.
func startNode(t *testing.T) *replica.Node {
	t.Helper()
	node, err := replica.Start(testContext(t), replica.Config{
		Dir: filepath.Join(t.TempDir(), "node"), Name: "a", Cluster: "late", Bootstrap: true,
		Listen: "127.0.0.1:0",
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := node.Stop(wait.Context(t)); err != nil {
			t.Error(err)
		}
	})
	return node
}

const killTestFetchSize = 100

// killTest runs three consumer processes under load, and kills them at random.
type killTest struct {
	t       *testing.T
	rnd     *rand.Rand
	history *history
	log     *runtime.Stream
	live    *redislog.Log
	members [3]*consumerProcess
	kills   int

	appended []evtid.ID
}

func newKillTest(t *testing.T, s runtime.StreamConfig) *killTest {
	t.Helper()
	d := &killTest{t: t, rnd: random(t), history: newHistory(killTestMinIdle, killTestGroups...)}
	srv := redistest.Start(t)
	s.Name = streamName
	rt := start(t, fixture.Process{
		Redis: runtime.Redis{URL: srv.URL()}, Node: 1, Streams: []runtime.StreamConfig{s}, Observer: d.history.observeLoss,
	})
	d.log = rt.Stream(streamName)
	d.live = openRedisLog(t, srv)
	for i := range d.members {
		d.members[i] = startConsumerProcess(t, consumerProcessConfig{
			URL: srv.URL(), Name: fmt.Sprintf("m%d", i), Node: 10 + i, Groups: killTestGroups,
			MinIdle: killTestMinIdle, Block: 100 * time.Millisecond, Count: killTestFetchSize,
		}, d.history.recordLine)
	}
	for _, m := range d.members {
		m.awaitReady()
	}
	return d
}

// run appends, trims and kills for a while, and then waits until both groups are
// done.
func (d *killTest) run() {
	limit, _ := soak(d.t, 8*time.Second)
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	var load sync.WaitGroup
	stopArchiving := archiveRepeatedly(d.t, d.log, 100*time.Millisecond)
	load.Go(func() { d.append(ctx) })
	began := time.Now()
	d.killSome(ctx)
	load.Wait()
	stopArchiving()
	d.forceLag()
	d.t.Logf("%d records appended, %.0f per second, %d kills", len(d.appended), float64(len(d.appended))/time.Since(began).Seconds(), d.kills)
	for i := range d.members {
		d.restartIfKilled(i)
	}
	for _, g := range killTestGroups {
		wait.For(d.t, "group "+g+" to finish", func() bool { return d.finished(g) })
	}
	for _, m := range d.members {
		m.terminate()
	}
	for _, g := range killTestGroups {
		left, err := d.live.Group(g).Pending(testContext(d.t), evtid.ID{}, 10, "", 0)
		if err != nil || len(left) != 0 {
			d.t.Errorf("group %s: entries are pending at the end: %+v, %v", g, left, err)
		}
	}
}

// append writes appendsPerSecond records a second on average, catching up after any delay.
func (d *killTest) append(ctx context.Context) {
	began := time.Now()
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for ctx.Err() == nil {
		owed := int(time.Since(began).Seconds()*appendsPerSecond) - len(d.appended)
		d.appendBatch(min(max(owed, 0), 500))
		<-tick.C
	}
}

func (d *killTest) appendBatch(n int) {
	batch := make([][]evtlog.Field, n)
	for i := range batch {
		batch[i] = killTestRecord(len(d.appended) + i)
	}
	receipts, err := d.log.AppendBatch(d.t.Context(), batch...)
	if err != nil {
		d.t.Errorf("append: %v", err)
	}
	for _, r := range receipts {
		d.appended = append(d.appended, r.ID)
	}
}

// forceLag trims past both groups, because on a slow machine the random kills may not cause any
// lag.
func (d *killTest) forceLag() {
	for i := range d.members {
		d.kill(i)
	}
	for range 4 {
		d.appendBatch(recordsInRedis / 2)
	}
	if err := d.log.ArchiveAndTrim(d.t.Context()); err != nil {
		d.t.Error(err)
	}
}

func (d *killTest) kill(i int) {
	if d.members[i].killedAt == 0 {
		d.members[i].kill()
		d.kills++
	}
}

// killTestRecord returns the fields of record n. One record in 5,000 makes its handler run for
// longer than MinIdle.
func killTestRecord(n int) []evtlog.Field {
	fields := []evtlog.Field{evtlog.F("v", fmt.Sprint(n))}
	switch {
	case n%5000 == 2500:
		fields = append(fields, evtlog.F(fieldWork, (killTestMinIdle*13/10).String()))
	case n%500 == 250:
		fields = append(fields, evtlog.F(fieldWork, "5ms"))
	}
	return fields
}

// killSome kills consumers at random intervals. Two thirds restart immediately, and the others
// restart in the next round.
func (d *killTest) killSome(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(time.Duration(300+d.rnd.IntN(1500)) * time.Millisecond):
		}
		for i := range d.members {
			d.restartIfKilled(i)
		}
		for range 1 + d.rnd.IntN(3) {
			victim := d.rnd.IntN(len(d.members))
			d.kill(victim)
			if d.rnd.IntN(3) > 0 {
				d.restartIfKilled(victim)
			}
		}
	}
}

// restartIfKilled restarts consumer i under its previous name.
func (d *killTest) restartIfKilled(i int) {
	if m := d.members[i]; m.killedAt != 0 {
		d.members[i] = startConsumerProcess(d.t, m.cfg, d.history.recordLine)
	}
}

func (d *killTest) finished(group string) bool {
	ctx, cancel := context.WithTimeout(context.Background(), wait.Timeout)
	defer cancel()
	done, err := fixture.CaughtUp(ctx, d.live, group)
	return err == nil && done
}
