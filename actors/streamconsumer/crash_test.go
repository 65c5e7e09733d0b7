package streamconsumer

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
)

// The child process is a member whose handler ends the process, or hangs, when
// it meets the record whose field n is the one named. It prints its deliveries.
const (
	childEnv     = "EVTLOG_STREAMCONSUMER_CHILD" // member's name
	childURLEnv  = "EVTLOG_STREAMCONSUMER_URL"
	childKillEnv = "EVTLOG_STREAMCONSUMER_KILL" // value of field n; "hang" before it: never return
	childMaxEnv  = "EVTLOG_STREAMCONSUMER_MAX"
)

const childExit = 42

// manyWorkers is the name of a child with eight workers.
const manyWorkers = "many"

func runChild(name string) {
	if err := consumeInChild(name); err != nil {
		fmt.Println("error", err)
		os.Exit(1)
	}
}

func consumeInChild(name string) error {
	ctx := context.Background()
	client, err := redislog.Open(ctx, redislog.Config{URL: os.Getenv(childURLEnv), CommandTimeout: never, DialTimeout: never})
	if err != nil {
		return err
	}
	stream := evtlog.StreamName("cm/feed")
	log := client.Log(stream)
	var minter evtid.Minter
	if err != nil {
		return err
	}
	cfg := Config{Stream: stream, Group: testGroup, Name: name, Start: evtlog.FromOldest, Handler: childHandler}
	forTests(&cfg)
	if name == orderedName {
		cfg.Name, cfg.Ordered, cfg.Workers = "", true, 8
	}
	if name == manyWorkers {
		cfg.Workers = 8
	}
	if os.Getenv(childKillEnv) == drill {
		cfg.Handler = drillHandler
		cfg.MinIdle = 400 * time.Millisecond // the drill is about leases that run out during a freeze
	}
	if _, err := fmt.Sscan(os.Getenv(childMaxEnv), &cfg.MaxDeliveries); err != nil {
		return err
	}
	c, err := newConsumer(cfg, ports{
		log: newGroupLog(log, cfg.Group), lease: leasesOf(log), rnd: rand.Float64,
		dial: func(ctx context.Context, name string) (groupReader, error) {
			return log.Group(testGroup).NewReader(ctx, name)
		},
		dead: func(ctx context.Context, fields ...evtlog.Field) (evtid.ID, error) {
			id, err := minter.Mint(time.Now().UnixMilli(), 8)
			if err != nil {
				return id, err
			}
			return id, putRecord(ctx, client.Log(stream.Dead()), id, fields...)
		},
	})
	if err != nil {
		return err
	}
	// The parent kills a child that does not end by itself.
	if err := supervise.NewSystem(supervise.Config{}).Start(ctx, c.Spec()); err != nil {
		return err
	}
	<-ctx.Done()
	return nil
}

func childHandler(_ context.Context, d evtlog.Delivery) error {
	n, _ := d.Get("n")
	fmt.Println("delivered", n, d.Attempts)
	switch os.Getenv(childKillEnv) {
	case n:
		os.Exit(childExit)
	case "hang" + n:
		select {}
	}
	return nil
}

// drill, as the value of childKillEnv, selects drillHandler.
const drill = "drill"

// drillHandler fails 2 % of its calls. It prints the begin of each call, and each success.
func drillHandler(ctx context.Context, d evtlog.Delivery) error {
	n, _ := d.Get("n")
	fmt.Println("begin", n)
	if err := supervise.Wait(ctx, time.Millisecond); err != nil || rand.IntN(50) == 0 {
		return errors.New("bad luck")
	}
	fmt.Println("done", n)
	return nil
}

// child is runChild. Afterwards the child's leases have run out, and its records are idle.
func (w *world) child(name, kill string, max int, done func(out string) bool) (killed bool) {
	w.t.Helper()
	killed = w.runChild(name, kill, max, done)
	w.expireLeases()
	w.ageAll()
	return killed
}

// runChild runs the child until its handler ends it, or until done, and kills it
// then. killed tells which; out is what it printed.
func (w *world) runChild(name, kill string, max int, done func(out string) bool) (killed bool) {
	w.t.Helper()
	out := &output{}
	cmd := w.startChild(name, kill, max, out)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_ = cmd.Wait()
	}()
	over := func() bool {
		select {
		case <-ended:
			return true
		default:
			return done(out.String())
		}
	}
	wait.For(w.t, "child "+name+" is done", over)
	_ = cmd.Process.Kill()
	<-ended
	if state := cmd.ProcessState; strings.Contains(out.String(), "error") || state.Exited() && state.ExitCode() != childExit {
		w.t.Fatalf("child %s: %v\n%s", name, state, out)
	}
	return cmd.ProcessState.ExitCode() == childExit
}

func (w *world) startChild(name, kill string, max int, out io.Writer) *exec.Cmd {
	w.t.Helper()
	cmd := exec.CommandContext(w.t.Context(), os.Args[0])
	cmd.Env = append(os.Environ(), childEnv+"="+name, childURLEnv+"="+w.server.URL(),
		childKillEnv+"="+kill, fmt.Sprintf("%s=%d", childMaxEnv, max))
	cmd.Stdout, cmd.Stderr = out, os.Stderr
	if err := cmd.Start(); err != nil {
		w.t.Fatal(err)
	}
	return cmd
}

// output collects what a process prints.
type output struct {
	mu   sync.Mutex
	text strings.Builder
}

func (o *output) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.Write(p)
}

func (o *output) String() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.String()
}

// allDone reports whether the group has been given everything and has nothing
// pending.
func (w *world) allDone(last evtid.ID) bool {
	groups, err := w.log.Groups().List(w.t.Context())
	return err == nil && len(groups) == 1 && groups[0].LastDelivered == last && groups[0].Pending == 0
}

func TestKilledProcessLosesNothing(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.append(20)
	if w.child("a", "hang11", 10, func(out string) bool { return strings.Contains(out, "delivered 11 1\n") }) {
		t.Fatal("the child's handler ended it")
	}
	var j journal
	m := w.start("b", j.handle)
	w.settle()
	// What the child had handled may not have been acknowledged yet.
	handled := j.ids()
	if n := len(handled); n < 9 || n > 20 || !slices.Equal(handled, ids[20-n:]) {
		t.Errorf("the peer handled %v, want the last nine of %v at least", handled, ids)
	}
	for _, d := range j.deliveries() {
		if d.Attempts != 2 {
			t.Errorf("record %s has Attempts %d, want 2", d.ID, d.Attempts)
		}
	}
	if n := m.Stats().Reclaimed; n != int64(len(handled)) {
		t.Errorf("Stats.Reclaimed = %d, want %d", n, len(handled))
	}
	if got := eventsOf[notice.Reclaimed](m.events); len(got) == 0 {
		t.Error("no Reclaimed event")
	}
}

// A record that ends the process k times is dead-lettered by the server's count,
// and its neighbours, read together with it every time, are handled.
func TestRecordThatCrashesProcessIsDeadLettered(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		name string
		max  int
		// names are the members' names in turn: the same one restarts, or each
		// start has a new one and takes the work over from the dead one.
		member func(try int) string
	}{
		{"restarting member", 4, func(int) string { return "a" }},
		{"eight workers", 4, func(int) string { return manyWorkers }},
		{"eight workers, two attempts", 2, func(int) string { return manyWorkers }},
		{"ordered", 4, func(int) string { return orderedName }},
		{"two attempts", 2, func(int) string { return "a" }},
		{"only one attempt", 1, func(int) string { return "a" }},
		{"members die one after the other", 4, func(try int) string { return fmt.Sprint("m", try) }},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			w := newWorld(t)
			ids := w.append(8)
			kills := 0
			for try := 0; try < tc.max+3; try++ {
				if !w.child(tc.member(try), "3", tc.max, func(string) bool { return w.allDone(ids[7]) }) {
					break
				}
				kills++
			}
			if kills != tc.max {
				t.Errorf("the deadly record ended the process %d times, want %d", kills, tc.max)
			}
			letters := w.records(w.deadLog())
			if len(letters) != 1 {
				t.Fatalf("%d dead letters, want the deadly record only: %v", len(letters), letters)
			}
			if origin, _ := letters[0].Get(redislog.FieldOrigin); origin != ids[3].String() {
				t.Errorf("dead letter of %s, want %s", origin, ids[3])
			}
			if n, _ := letters[0].Get(redislog.FieldAttempts); n != fmt.Sprint(tc.max) {
				t.Errorf("dead letter after %s attempts, want %d", n, tc.max)
			}
		})
	}
}

// Redis 7.0 does not write to its append-only file that a member has read its pending records again.
func TestRecordThatCrashesProcessAndRedisIsDeadLettered(t *testing.T) {
	t.Parallel()
	const attempts = 4
	for _, name := range []string{"a", orderedName} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newWorld(t, "--appendonly", "yes", "--appendfsync", "always")
			ids, kills := w.append(4), 0
			for kills < attempts+2 && w.runChild(name, "1", attempts, func(string) bool { return w.allDone(ids[3]) }) {
				kills++
				w.server.Kill()
				w.server.Restart()
				w.client = w.open(redislog.Config{URL: w.server.URL()})
				w.log = w.client.Log(w.stream)
				w.expireLeases() // and no XCLAIM, which would store the counts
			}
			if kills != attempts {
				t.Errorf("the deadly record ended the process %d times, want %d", kills, attempts)
			}
			w.wantOneLetter(ids[1])
		})
	}
}

// The same holds for a record that a trim took out of the stream, which no
// pending list counts.
func TestTrimmedRecordThatCrashesProcessIsDeadLettered(t *testing.T) {
	t.Parallel()
	for _, max := range []int{1, 2, 4} {
		t.Run(fmt.Sprint(max, " attempts"), func(t *testing.T) {
			t.Parallel()
			w := newWorld(t)
			if _, err := w.log.Group(testGroup).Create(t.Context(), redislog.Oldest()); err != nil {
				t.Fatal(err)
			}
			ids := w.append(8)
			a := newMemory()
			w.archiveAndTrim(a, ids[5])
			w.serveLaggingGroups(a)
			kills := 0
			for try := 0; try < max+3; try++ {
				if !w.child("a", "3", max, func(string) bool { return w.finishedUpTo(ids[7]) }) {
					break
				}
				kills++
			}
			if kills != max {
				t.Errorf("the deadly record ended the process %d times, want %d", kills, max)
			}
			letters := w.records(w.deadLog())
			if len(letters) != 1 {
				t.Fatalf("%d dead letters, want the deadly record only: %v", len(letters), letters)
			}
			if origin, _ := letters[0].Get(redislog.FieldOrigin); origin != ids[3].String() {
				t.Errorf("dead letter of %s, want %s", origin, ids[3])
			}
			if n, _ := letters[0].Get(redislog.FieldAttempts); n != fmt.Sprint(max) {
				t.Errorf("dead letter after %s attempts, want %d", n, max)
			}
		})
	}
}

// crashed leaves the next records pending for a member, as after so many crashes while it handled them.
func (w *world) crashed(member string, ids []evtid.ID, crashes int) {
	w.t.Helper()
	w.abandon(member, len(ids))
	for _, id := range ids {
		w.server.Do("XCLAIM", w.stream.Key(), testGroup, member, "0", id.Entry(), "RETRYCOUNT", strconv.Itoa(crashes), "JUSTID")
	}
}

// appendKey appends one record of a key.
func (w *world) appendKey(key string) evtid.ID {
	w.t.Helper()
	id := w.mint()
	w.put(w.log, id, evtlog.F(evtlog.KeyField, key))
	return id
}

// turnstile is a handler whose calls wait until the test ends them.
type turnstile struct {
	mu      sync.Mutex
	waiting map[evtid.ID]chan error
}

func (s *turnstile) handle(ctx context.Context, d evtlog.Delivery) error {
	result := make(chan error, 1)
	s.mu.Lock()
	if s.waiting == nil {
		s.waiting = map[evtid.ID]chan error{}
	}
	s.waiting[d.ID] = result
	s.mu.Unlock()
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// await waits until the calls for exactly these records wait.
func (s *turnstile) await(t *testing.T, what string, ids ...evtid.ID) {
	t.Helper()
	wait.For(t, what, func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		return len(s.waiting) == len(ids) && !slices.ContainsFunc(ids, func(id evtid.ID) bool { return s.waiting[id] == nil })
	})
}

// end lets waiting calls return err.
func (s *turnstile) end(err error, ids ...evtid.ID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, id := range ids {
		s.waiting[id] <- err
		delete(s.waiting, id)
	}
}

// kindsOfMembers are the ways in which a member with 50 workers finds the records of a crashed one.
var kindsOfMembers = []struct {
	kind, name, crashed string
	option              option
}{
	{"named", "a", "a", withWorkers(50)},
	{"leased", "", "member-1", withWorkers(50)},
	{"peer", "b", "a", withWorkers(50)},
	{"ordered", "", orderedName, ordered(50)},
}

func TestWorkersRecoverAfterTwoCrashes(t *testing.T) {
	t.Parallel()
	for _, c := range kindsOfMembers {
		t.Run(c.kind, func(t *testing.T) {
			t.Parallel()
			w := newWorld(t)
			ids := w.appendKeys(20, 20)
			w.crashed(c.crashed, ids, 2)
			w.ageAll()
			var calls turnstile
			var log output
			m := w.start(c.name, calls.handle, c.option, with(func(c *Config) { c.Logger = slog.New(slog.NewTextHandler(&log, nil)) }))
			calls.await(t, "the first suspect", ids[0])
			m.awaitProblem("may have crashed a process")

			fresh := []evtid.ID{w.appendKey("x"), w.appendKey("y")}
			calls.await(t, "new records beside it", ids[0], fresh[0], fresh[1])
			calls.end(nil, fresh...)

			running := ids[:1]
			for _, next := range [][]evtid.ID{ids[1:3], ids[3:7], ids[7:15], ids[15:]} {
				calls.end(nil, running...)
				calls.await(t, "twice as many suspects", next...)
				running = next
			}
			if state := m.component().Node().State; state != notice.Degraded {
				t.Errorf("it is %s while suspects run", state)
			}
			calls.end(nil, running...)
			wait.For(t, "it is done and healthy", func() bool { return w.allDone(fresh[1]) && m.component().Node().State == notice.Ready })
			if n := strings.Count(log.String(), "may have crashed a process"); n != 1 {
				t.Errorf("%d lines explain it, want 1:\n%s", n, &log)
			}
		})
	}
}

// If a crash during a last attempt has one possible cause, no other record is dead-lettered for it.
func TestLastAttemptOfASuspectRunsAlone(t *testing.T) {
	t.Parallel()
	for _, c := range kindsOfMembers {
		t.Run(c.kind, func(t *testing.T) {
			t.Parallel()
			w := newWorld(t)
			ids := w.appendKeys(2, 2)
			w.crashed(c.crashed, ids, 2)
			w.ageAll()
			var calls turnstile
			m := w.start(c.name, calls.handle, c.option, with(func(c *Config) { c.MaxDeliveries = 3 }))
			calls.await(t, "the first suspect", ids[0])
			fresh := w.appendKey("x")
			calls.end(nil, ids[0])
			calls.await(t, "a new record between two suspects", fresh)
			wait.For(t, "the second suspect waits", func() bool { return m.Stats().Queued == 1 })
			if p := w.pending(); len(p) != 2 || p[0].ID != ids[1] || p[0].Attempts != 2 {
				t.Errorf("pending = %+v, want the first suspect acknowledged, and the second not counted", p)
			}
			calls.end(nil, fresh)
			calls.await(t, "the second suspect", ids[1])
			if p := w.pending(); len(p) != 1 || p[0].Attempts != 3 {
				t.Errorf("pending = %+v, want only the second suspect, counted", p)
			}
		})
	}
}

// A record that has only failed is no suspect. A suspect beside its last attempt could dead-letter it.
func TestLastAttemptWaitsForASuspect(t *testing.T) {
	t.Parallel()
	for _, c := range kindsOfMembers {
		t.Run(c.kind, func(t *testing.T) {
			t.Parallel()
			w := newWorld(t)
			suspect := w.append(1)[0]
			w.crashed(c.crashed, []evtid.ID{suspect}, 2)
			w.ageAll()
			var calls turnstile
			m := w.start(c.name, calls.handle, c.option, with(func(c *Config) { c.MaxDeliveries = 4 }))
			calls.await(t, "the suspect", suspect)
			failing := w.appendKey("x")
			for range 3 {
				calls.await(t, "an attempt beside the suspect", suspect, failing)
				calls.end(evtlog.RetryAfter(0, errors.New("not yet")), failing)
			}
			wait.For(t, "the last attempt is held back", func() bool { s := m.Stats(); return s.Failed == 3 && s.Queued == 1 && s.Running == 1 })
			calls.end(nil, suspect)
			calls.await(t, "the last attempt", failing)
		})
	}
}

func TestSuspectKeepsTheOrderOfItsKey(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.appendKeys(2, 2)
	w.crashed(orderedName, ids, 2)
	behind, other := w.appendKey("1"), w.appendKey("x")
	var calls turnstile
	w.start("", calls.handle, ordered(4))
	calls.await(t, "the first suspect and the other key", ids[0], other)
	calls.end(nil, ids[0], other)
	calls.await(t, "the second suspect", ids[1])
	calls.end(nil, ids[1])
	calls.await(t, "the record behind it", behind)
}

func TestOneWorkerHandlesSuspectsInOrder(t *testing.T) {
	t.Parallel()
	for name, opt := range map[string]option{"a": withWorkers(1), orderedName: ordered(1)} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newWorld(t)
			ids := w.appendKeys(9, 9)
			w.crashed(name, ids[:2], 1)
			w.crashed(name, ids[2:4], 2)
			w.crashed(name, ids[4:5], 1)
			w.crashed(name, ids[5:7], defaultMaxDeliveries-1)
			var j journal
			w.start(name, j.handle, opt)
			w.settle()
			equalIDs(t, "handled", j.ids(), ids)
		})
	}
}

func TestPauseKeepsTheWaitingSuspects(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ids := w.append(3)
	w.crashed("a", ids, 2)
	var calls turnstile
	m := w.start("a", calls.handle, withWorkers(4))
	calls.await(t, "the first suspect", ids[0])
	wait.For(t, "the others wait", func() bool { return m.Stats().Queued == 2 })
	m.setPaused(true)
	calls.end(nil, ids[0])
	wait.For(t, "it rests", func() bool { return m.Stats().Paused })
	if p := w.pending(); len(p) != 2 || p[0].Attempts != 2 || p[1].Attempts != 2 {
		t.Errorf("pending = %+v, want two with two deliveries", p)
	}
	m.setPaused(false)
	calls.await(t, "the other suspects", ids[1:]...)
}
