package integration

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/testing/faultproxy"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/signals"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

// writerEnv names an environment variable. If the variable contains a writerConfig as JSON, the
// test binary appends records instead of running tests.
const writerEnv = "EVTLOG_TEST_WRITER"

// writerConfig is the configuration of a writer process.
type writerConfig struct {
	URL, Name string
	For       time.Duration
}

// writerReport is the result that a writer process prints before it exits.
type writerReport struct {
	// Appended counts the records of each caller. A caller numbers its records from 0.
	Appended map[string]int
	Errors   []string
	// Longest is the duration of the slowest append.
	Longest   time.Duration
	Overtaken uint64
}

const (
	singleCallers = 3
	recordsABatch = 40
)

// runWriter is the main function of a writer process. Three goroutines append single records, and
// one appends batches. Every append must succeed, however long it takes.
func runWriter(text string) {
	var cfg writerConfig
	must := func(err error) {
		if err != nil {
			fmt.Fprintln(os.Stderr, "writer:", err)
			os.Exit(1)
		}
	}
	must(json.Unmarshal([]byte(text), &cfg))
	ctx := context.Background()
	rt, err := fixture.Start(ctx, fixture.Process{ // the default timeouts are needed to notice a dropped reply
		Redis: runtime.Redis{URL: cfg.URL}, Streams: []runtime.StreamConfig{{Name: streamName}},
	})
	must(err)
	must(json.NewEncoder(os.Stdout).Encode("ready"))
	_, err = io.ReadAll(os.Stdin) // it is closed when all writers are ready
	must(err)
	w := &writerProgram{log: rt.Stream(streamName), end: time.Now().Add(cfg.For), report: writerReport{Appended: map[string]int{}}}
	var wg sync.WaitGroup
	for c := range singleCallers {
		wg.Go(func() { w.loop(fmt.Sprintf("%s/%d", cfg.Name, c), 1) })
	}
	wg.Go(func() { w.loop(cfg.Name+"/batches", recordsABatch) })
	wg.Wait()
	w.report.Overtaken = w.log.Admin().Stats().Overtaken
	must(rt.Stop(ctx))
	must(json.NewEncoder(os.Stdout).Encode(w.report))
}

type writerProgram struct {
	log    *runtime.Stream
	end    time.Time
	mu     sync.Mutex
	report writerReport
}

func (w *writerProgram) loop(caller string, size int) {
	ctx := context.Background()
	n := 0
	for time.Now().Before(w.end) {
		records := make([][]evtlog.Field, size)
		for i := range records {
			records[i] = []evtlog.Field{evtlog.F("caller", caller), evtlog.F("n", strconv.Itoa(n+i))}
		}
		begin := time.Now()
		var err error
		if size == 1 {
			_, err = w.log.Append(ctx, records[0]...)
		} else {
			_, err = w.log.AppendBatch(ctx, records...)
		}
		n += size
		w.mu.Lock()
		w.report.Longest = max(w.report.Longest, time.Since(begin))
		if err != nil {
			w.report.Errors = append(w.report.Errors, fmt.Sprintf("%s at %d: %v", caller, n, err))
		}
		w.mu.Unlock()
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.report.Appended[caller] = n
}

// Four processes append to one stream while the test closes connections, drops replies and freezes
// processes. No record may be rejected, lost or duplicated. Each caller's records must stay in
// order, and no two processes may use the same node number in their IDs.
func TestConcurrentWriterProcessesSurviveFaults(t *testing.T) {
	t.Parallel()
	const processes = 4
	limit, _ := soak(t, 3*time.Second)
	srv := redistest.Start(t)
	// Start with an old entry. An unanswered append whose ID is below the oldest entry would remain
	// uncertain, because it might have been trimmed.
	srv.Do("XADD", key, "1750000000000-0", "caller", "none")
	random := random(t)
	reports := make([]writerReport, processes)
	var proxies []*faultproxy.Proxy
	var programs []*os.Process
	var wg sync.WaitGroup
	// Start all writers together, because a late writer could reuse the node number of a finished
	// one.
	gate, begin, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer gate.Close()
	for i := range processes {
		proxy := faultproxy.Start(t, srv.Addr)
		text, _ := json.Marshal(writerConfig{URL: proxy.URL(), Name: strconv.Itoa(i), For: limit})
		cmd := exec.Command(os.Args[0])
		cmd.Env, cmd.Stdin, cmd.Stderr = append(os.Environ(), writerEnv+"="+string(text)), gate, os.Stderr
		out, err := cmd.StdoutPipe()
		if err == nil {
			err = cmd.Start()
		}
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = cmd.Process.Kill() })
		proxies, programs = append(proxies, proxy), append(programs, cmd.Process)
		says := json.NewDecoder(out)
		if err := says.Decode(new(string)); err != nil {
			t.Fatalf("writer %d did not start: %v", i, err)
		}
		wg.Go(func() {
			if err := says.Decode(&reports[i]); err != nil {
				t.Errorf("writer %d did not report: %v", i, err)
			}
			if err := cmd.Wait(); err != nil {
				t.Errorf("writer %d: %v", i, err)
			}
		})
	}
	_ = begin.Close()
	for end := time.Now().Add(limit); time.Now().Before(end); {
		injectRandomFault(random, proxies[random.IntN(processes)], programs[random.IntN(processes)])
		wait.Pace(time.Duration(random.IntN(200)) * time.Millisecond)
	}
	for _, p := range proxies {
		p.Heal()
	}
	wg.Wait()
	checkWriters(t, srv, reports)
}

// injectRandomFault disrupts the connections of one writer, or briefly freezes its process.
func injectRandomFault(random *rand.Rand, proxy *faultproxy.Proxy, program *os.Process) {
	switch random.IntN(6) {
	case 0, 1:
		proxy.CutAll()
	case 2:
		proxy.CutReplies(random.IntN(2000))
	case 3:
		proxy.CutRequests(random.IntN(20_000))
	case 4:
		proxy.Swallow(random.IntN(10), 1)
		proxy.CutAll()
	default:
		_ = program.Signal(signals.Stop)
		wait.Pace(time.Duration(random.IntN(500)) * time.Millisecond)
		_ = program.Signal(signals.Continue)
	}
}

// checkWriters compares the stream with what the writers have reported.
func checkWriters(t *testing.T, srv *redistest.Server, reports []writerReport) {
	t.Helper()
	_, log := startWithStream(t, srv, runtime.StreamConfig{})
	next := map[string]int{}
	numbers := map[int]string{}
	for _, report := range reports {
		for _, err := range report.Errors {
			t.Error(err)
		}
	}
	records := collect(t, log, evtlog.Window{})[1:] // without the test's own entry
	for i, r := range records {
		if i > 0 && !records[i-1].ID.Less(r.ID) {
			t.Fatalf("%s follows %s", r.ID, records[i-1].ID)
		}
		caller, _ := r.Get("caller")
		if n, _ := r.Get("n"); n != strconv.Itoa(next[caller]) {
			t.Fatalf("%s: record %s of %s comes where %d is expected", r.ID, n, caller, next[caller])
		}
		next[caller]++
		if owner, taken := numbers[r.ID.Node()]; taken && owner != caller[:1] {
			t.Fatalf("number %d belongs to process %s and to %s", r.ID.Node(), owner, caller[:1])
		}
		numbers[r.ID.Node()] = caller[:1]
	}
	overtaken, longest := uint64(0), time.Duration(0)
	for _, report := range reports {
		for caller, n := range report.Appended {
			if next[caller] != n {
				t.Errorf("%s appended %d records, %d are in the stream", caller, n, next[caller])
			}
		}
		overtaken += report.Overtaken
		longest = max(longest, report.Longest)
	}
	t.Logf("%d records, %d of them overtaken; the longest call took %s; numbers %v", len(records), overtaken, longest, numbers)
}

// Two runtimes are replaced in turn while callers alternate between them, as behind a load
// balancer.
func TestRollingRestartFailsNoAppend(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	launch := func() *instance {
		rt, err := fixture.StartForTest(testContext(t), fixture.Process{Redis: runtime.Redis{URL: srv.URL()}, Streams: []runtime.StreamConfig{{Name: streamName}}})
		if err != nil {
			t.Fatal(err)
		}
		return &instance{rt: rt}
	}
	var slots [2]atomic.Pointer[instance]
	for i := range slots {
		slots[i].Store(launch())
	}
	ctx, done := context.WithCancel(testContext(t))
	got := newReceipts()
	var wg sync.WaitGroup
	for caller := range 16 {
		wg.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				value := fmt.Sprintf("%d-%d", caller, n)
				in := acquire(&slots[n%2])
				id, err := in.rt.Stream(streamName).Append(context.Background(), evtlog.F("v", value))
				in.requests.RUnlock()
				if err != nil {
					t.Errorf("append %s: %v", value, err)
					return
				}
				got.add(t, id, value)
			}
		})
	}
	for round := range 6 {
		before := got.len()
		wait.For(t, "500 more appends succeed", func() bool { return got.len() > before+500 })
		old := slots[round%2].Swap(launch())
		old.requests.Lock() // waits for the requests in flight
		old.gone = true
		old.requests.Unlock()
		stop(t, old.rt)
	}
	done()
	wg.Wait()
	for i := range slots {
		stop(t, slots[i].Load().rt)
	}
	_, log := startWithStream(t, srv, runtime.StreamConfig{})
	got.check(t, collect(t, log, evtlog.Window{}), false)
}

// instance is one process of a service, with the requests that it works on.
type instance struct {
	rt       *runtime.Runtime
	requests sync.RWMutex
	gone     bool
}

// acquire returns the current instance of a slot. The caller must call requests.RUnlock when its
// request is done.
func acquire(slot *atomic.Pointer[instance]) *instance {
	for {
		in := slot.Load()
		in.requests.RLock()
		if !in.gone {
			return in
		}
		in.requests.RUnlock()
	}
}
