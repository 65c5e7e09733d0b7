package integration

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
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/long"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/keyspace"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
)

// loadHistory collects the append results, deliveries and loss reports of one stream.
type loadHistory struct {
	mu       sync.Mutex
	acked    map[evtid.ID]string
	handled  map[evtid.ID]int
	lost     []notice.Lost
	rejected []error
}

// startLoad appends from eight goroutines until the returned function is called, and consumes the
// stream. The append timeout is long enough to outlast a failover.
func startLoad(t *testing.T, url string, streamName evtlog.StreamName) (*loadHistory, *runtime.Stream, func()) {
	t.Helper()
	l := &loadHistory{acked: map[evtid.ID]string{}, handled: map[evtid.ID]int{}}
	rt := start(t, fixture.Process{
		Redis:   runtime.Redis{URL: url, CommandTimeout: 2 * time.Second},
		Streams: []runtime.StreamConfig{{Name: streamName}},
		Consumers: []fixture.Consumer{{
			Stream: streamName, Group: "g", ConsumerConfig: runtime.ConsumerConfig{Name: "m", Start: evtlog.FromOldest, MinIdle: time.Second},
			Handler: func(_ context.Context, d evtlog.Delivery) error {
				l.mu.Lock()
				defer l.mu.Unlock()
				l.handled[d.ID]++
				return nil
			},
		}},
		Observer: func(e notice.Notice) {
			if lost, ok := e.(notice.Lost); ok {
				l.mu.Lock()
				defer l.mu.Unlock()
				l.lost = append(l.lost, lost)
			}
		},
	})
	log, ctx := rt.Stream(streamName), t.Context()
	stopping := make(chan struct{})
	var callers sync.WaitGroup
	for caller := range 8 {
		callers.Go(func() {
			for n := 0; ; n++ {
				select {
				case <-stopping:
					return
				case <-time.After(2 * time.Millisecond):
				}
				l.append(ctx, log, strconv.Itoa(caller)+"."+strconv.Itoa(n))
			}
		})
	}
	return l, log, sync.OnceFunc(func() {
		close(stopping)
		callers.Wait()
	})
}

func (l *loadHistory) append(ctx context.Context, log *runtime.Stream, value string) {
	ctx, cancel := context.WithTimeout(ctx, wait.Timeout)
	defer cancel()
	write := log.Append
	if value[0]%2 == 1 { // every second caller
		write = func(ctx context.Context, fields ...evtlog.Field) (evtid.ID, error) {
			id, _, err := log.AppendAtomic(ctx, evtlog.Precondition{IdempotencyKey: value}, fields)
			return id, err
		}
	}
	id, err := write(ctx, evtlog.F("v", value))
	l.mu.Lock()
	defer l.mu.Unlock()
	if err != nil {
		l.rejected = append(l.rejected, err)
		return
	}
	l.acked[id] = value
}

func (l *loadHistory) count() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.acked)
}

// waitForProgress waits until more than 100 further appends are acknowledged.
func (l *loadHistory) waitForProgress(t *testing.T, after string) {
	t.Helper()
	before := l.count()
	wait.For(t, "appends succeed after "+after, func() bool { return l.count() > before+100 })
}

// verify checks that every acknowledged record was either stored once and handled, or reported as
// lost. Losses are possible because Redis replicates asynchronously. Stop the load before calling
// verify.
func (l *loadHistory) verify(t *testing.T, log *runtime.Stream) {
	t.Helper()
	found, values := map[evtid.ID]string{}, map[string]int{}
	for _, r := range collect(t, log, evtlog.Window{}) {
		value, _ := r.Get("v")
		found[r.ID] = value
		values[value]++
		if values[value] > 1 {
			t.Errorf("%q was written twice", value)
		}
	}
	wait.For(t, "the group has handled everything", func() bool {
		l.mu.Lock()
		defer l.mu.Unlock()
		for id := range found {
			if l.handled[id] == 0 {
				return false
			}
		}
		return true
	})
	for _, err := range l.rejected {
		t.Errorf("a caller was rejected: %v", err)
	}
	gone := 0
	for id, value := range l.acked {
		if found[id] != value {
			gone++
			// The loss detector runs once a second.
			wait.For(t, fmt.Sprintf("a Lost event for %s (%q), which was acknowledged and is missing", id, value), func() bool { return l.reported(id) })
		}
	}
	t.Logf("%d acknowledged, %d lost and reported", len(l.acked), gone)
}

func (l *loadHistory) reported(id evtid.ID) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, lost := range l.lost {
		if lost.Group == "" && lost.After.Less(id) && !lost.To.Less(id) {
			return true
		}
	}
	return false
}

// replicationOffset returns a field of INFO replication, or 0 if the field is missing.
func replicationOffset(s *redistest.Server, field string) int {
	_, after, _ := strings.Cut(s.Do("INFO", "replication"), field+":")
	digits, _, _ := strings.Cut(after, "\r")
	n, _ := strconv.Atoi(digits)
	return n
}

func TestStreamSurvivesClusterSlotMoveAndFailovers(t *testing.T) {
	long.SkipIfShort(t)
	t.Parallel()
	c := redistest.StartCluster(t, 3) // with two masters, the survivor would lack the majority to promote a replica
	l, log, stopLoad := startLoad(t, c.URL(), streamName)
	adopted, adoptedLog, stopAdopted := startLoad(t, c.URL(), queue) // this Redis key hashes to the same slot as q/s
	defer stopAdopted()
	defer stopLoad()
	slot := int(keyspace.Slot(key))
	l.waitForProgress(t, "the start")

	owner, _ := c.Owner(t, slot)
	target := c.Masters[0]
	if owner == target {
		target = c.Masters[1]
	}
	c.MoveSlot(t, slot, target, func() {
		wait.For(t, "a caller gets ASK, because the stream has moved", func() bool {
			return strings.Contains(owner.Do("INFO", "errorstats"), "errorstat_ASK")
		})
	})
	l.waitForProgress(t, "the move of the slot")

	// replaced waits until the slot has another master, which the old one has caught up with.
	replaced := func(old *redistest.Server) {
		t.Helper()
		written := 0
		wait.For(t, "the old master has caught up with the new one", func() bool {
			now, replica := c.Owner(t, slot)
			if replica != old {
				return false
			}
			if written == 0 {
				written = replicationOffset(now, "master_repl_offset")
			}
			return replicationOffset(old, "slave_repl_offset") >= written
		})
	}
	owner, replica := c.Owner(t, slot)
	if reply := replica.Do("CLUSTER", "FAILOVER"); reply != "+OK" {
		t.Fatal(reply)
	}
	l.waitForProgress(t, "a planned failover")
	replaced(owner)

	// Freeze the master until it has been replaced, and then let it resume.
	c.SetNodeTimeout(time.Second)
	owner, _ = c.Owner(t, slot)
	owner.Pause()
	l.waitForProgress(t, "the master froze")
	owner.Resume()
	l.waitForProgress(t, "the frozen master came back")
	replaced(owner)

	owner, _ = c.Owner(t, slot)
	owner.Kill()
	l.waitForProgress(t, "the master was killed")
	adopted.waitForProgress(t, "the master was killed")
	stopAdopted()
	adopted.verify(t, adoptedLog)
	stopLoad()
	l.verify(t, log)
}

// The streams belong to two hash slots on different masters, and one slot then moves to the other
// master. Each follower must receive every record of its stream once and in order.
func TestFollowersSurviveClusterSlotMove(t *testing.T) {
	long.SkipIfShort(t)
	t.Parallel()
	c := redistest.StartCluster(t, 2)
	streams := []runtime.StreamConfig{{Name: "a/s"}, {Name: "b/s"}, {Name: "a"}, {Name: "{b}:s"}}
	slot := int(keyspace.Slot(streams[0].Name.Key()))
	source, _ := c.Owner(t, slot)
	target, _ := c.Owner(t, int(keyspace.Slot(streams[1].Name.Key())))
	if source == target {
		t.Fatal("both queues are on one master")
	}
	rt, ctx := start(t, fixture.Process{Redis: runtime.Redis{URL: c.URL()}, Streams: streams}), testContext(t)
	followed := map[evtlog.StreamName]chan evtid.ID{}
	for _, s := range streams {
		ids := make(chan evtid.ID)
		followed[s.Name] = ids
		go func() {
			for rec, err := range rt.Stream(s.Name).Follow(ctx, evtid.ID{}) {
				if err == nil { // Follow retries after an error
					ids <- rec.ID
				}
			}
		}()
	}
	appendSome := func() {
		t.Helper()
		for range 100 {
			for _, s := range streams {
				id, err := rt.Stream(s.Name).Append(ctx)
				if err != nil {
					t.Fatal(err)
				}
				if got := wait.Receive(t, "the follower", followed[s.Name]); got != id {
					t.Fatalf("the follower of %s was given %s, not %s", s.Name, got, id)
				}
			}
		}
	}
	appendSome()
	c.MoveSlot(t, slot, target, func() {})
	appendSome()
}

func TestStreamSurvivesSentinelFailovers(t *testing.T) {
	long.SkipIfShort(t)
	t.Parallel()
	w := redistest.StartSentinels(t)
	l, log, stopLoad := startLoad(t, w.URL(), streamName)
	defer stopLoad()
	l.waitForProgress(t, "the start")
	// replaced waits until the sentinels have another primary, which the old one follows.
	replaced := func(old *redistest.Server) {
		t.Helper()
		wait.For(t, "the old primary is a replica", func() bool {
			now := w.Primary()
			return now != old && strings.Contains(now.Do("INFO", "replication"), "connected_slaves:2")
		})
	}

	old := w.Primary()
	var reply string
	wait.For(t, "the sentinel has heard from a replica", func() bool {
		reply = w.Sentinels[0].Do("SENTINEL", "FAILOVER", "main")
		return !strings.HasPrefix(reply, "-NOGOODSLAVE")
	})
	if reply != "+OK" {
		t.Fatal(reply)
	}
	replaced(old)
	l.waitForProgress(t, "a planned failover")

	old = w.Primary()
	old.Pause()
	l.waitForProgress(t, "the primary froze")
	old.Resume()
	l.waitForProgress(t, "the frozen primary came back")
	replaced(old)

	old = w.Primary()
	old.Kill()
	l.waitForProgress(t, "the primary was killed")
	old.Restart() // as a primary, until the sentinels tell it otherwise
	l.waitForProgress(t, "the old primary came back")
	replaced(old)
	stopLoad()
	l.verify(t, log)
}

func TestUnknownPrimaryIsRefused(t *testing.T) {
	t.Parallel()
	w := redistest.StartSentinels(t)
	_, err := redislog.Open(testContext(t), redislog.Config{URL: w.URL() + "x"})
	var rejected *evtlog.ConfigError
	if !errors.As(err, &rejected) || rejected.Field != "URL" {
		t.Errorf("got %v", err)
	}
}
