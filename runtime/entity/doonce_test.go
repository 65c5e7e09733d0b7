package entity_test

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"os"
	"os/exec"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/demo/devredis"
	"github.com/evtlog/evtlog/internal/testing/faultproxy"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/embedded"
	"github.com/evtlog/evtlog/runtime/entity"
)

// retryCommands cover what a command can do on a retry: fail, return the same events, different
// events or none, or cause a panic.
var retryCommands = []decide{withdraw(1_000_000), deposit(1), deposit(7), emit(), emit(poison{})}

func TestDoOnceRetryWritesNothing(t *testing.T) {
	t.Parallel()
	_, a, b := twoProcesses(t, runtime.StreamConfig{}, config{})
	b.wantBalance("ada", 0)
	a.wantWritten("ada", "r1", deposit(1))
	for _, d := range retryCommands {
		a.wantDuplicate("ada", "r1", d)
		b.wantDuplicate("ada", "r1", d)
	}
	a.wantBalance("ada", 1)

	a.wantWritten("bob", "r1", deposit(1)) // request IDs are scoped to a key
	r, err := a.DoOnce(t.Context(), "bob", "r2", withdraw(2))
	if r.Duplicate || err != errNoFunds { //nolint:errorlint // it is the same value
		t.Fatal(r.Duplicate, err)
	}
	b.do("bob", deposit(1))
	a.wantWritten("bob", "r2", withdraw(2)) // a rejected request does not consume its ID
}

// doOnceTogether makes one turn of ada's entity serve the requests, in order.
func (p *process) doOnceTogether(ids []string, commands ...decide) []entity.Result[account, event] {
	_, release := p.hold(p.t.Context(), "ada", emit())
	results, errs := make([]entity.Result[account, event], len(ids)), make([]error, len(ids))
	var callers sync.WaitGroup
	for i, id := range ids {
		callers.Go(func() { results[i], errs[i] = p.DoOnce(p.t.Context(), "ada", id, commands[i]) })
		p.waitForDepth(2 + i)
	}
	release()
	callers.Wait()
	check(p.t, errors.Join(errs...))
	return results
}

func TestConcurrentRequestsShareAnAppend(t *testing.T) {
	t.Parallel()
	p := oneProcess(t, config{})
	appends := p.CountAppends()
	r := p.doOnceTogether([]string{"r1", "r2", "r1"}, emit(deposited{1}, deposited{2}), deposit(10), deposit(100))
	if r[0].Duplicate || !r[2].Duplicate || r[2].ID != r[0].ID || !slices.Equal(r[2].Events, r[0].Events) {
		t.Errorf("the retry returns %+v, want a duplicate of %+v", r[2], r[0])
	}
	if n := appends.Load(); n != 1 {
		t.Errorf("the requests needed %d appends, want 1", n)
	}
	p.wantBalance("ada", 13)
}

// If the withdrawal shared the deposit's append, another process could refuse its retry while that
// append is on its way.
func TestRequestWaitsForTheEventsThatItDependsOn(t *testing.T) {
	t.Parallel()
	p := oneProcess(t, config{})
	appends := p.CountAppends()
	p.doOnceTogether([]string{"r1", "r2"}, deposit(5), withdraw(3))
	if n := appends.Load(); n != 2 {
		t.Errorf("the requests needed %d appends, want 2", n)
	}
	p.wantBalance("ada", 2)
}

// depositRequests deposits 1 for ada with each of the request IDs from from to to-1, in any order.
func (p *process) depositRequests(from, to int) {
	const workers = 200
	var callers sync.WaitGroup
	for worker := range workers {
		callers.Go(func() {
			for id := from + worker; id < to; id += workers {
				if _, err := p.DoOnce(p.t.Context(), "ada", fmt.Sprint(id), deposit(1)); err != nil {
					p.t.Error(err)
				}
			}
		})
	}
	callers.Wait()
}

func TestRequestsSurviveSnapshotsAndTime(t *testing.T) {
	t.Parallel()
	rt := evtlogtest.Start(t, quietConfig())
	stream := evtlogtest.Open(t, rt, runtime.StreamConfig{Name: streamName, Archive: evtlogtest.NewArchive(), IdempotencyWindow: time.Hour})
	p := startEntities(t, rt, stream, config{Version: "1", MaxActive: 1})
	wantRemembered := func(request string) {
		t.Helper()
		p.wantBalance("bob", 0) // evicts ada
		p.applied.Store(0)
		p.wantDuplicate("ada", request, deposit(1))
		if n := p.applied.Load(); n >= snapshotEvery {
			t.Fatalf("the entity has replayed %d events, want it to use its snapshot", n)
		}
	}
	p.wantWritten("ada", "first", deposit(1))
	p.depositRequests(0, 2200)
	p.wantWritten("ada", "1,000th newest", deposit(1))
	p.depositRequests(3000, 3999)
	wantRemembered("first") // within the window, but too old for the snapshot

	evtlogtest.Age(t, rt, 48*time.Hour)
	p.fill("ada", snapshotEvery)
	wantRemembered("1,000th newest")
	p.depositRequests(4000, 6200) // the traffic after an outage does not displace the request
	wantRemembered("1,000th newest")
	p.wantWritten("ada", "first", deposit(1))
}

func TestRequestsWithTheSameHashAreDistinct(t *testing.T) {
	t.Parallel()
	p := oneProcess(t, config{})
	ids := []string{"r50007", "r102831"} // their SHA-256 sums begin with the same four bytes
	for _, id := range ids {
		p.wantWritten("ada", id, deposit(1))
	}
	for _, id := range ids {
		p.wantDuplicate("ada", id, deposit(1))
	}
}

func TestDoOnceDeduplicatesAfterRedisDataLoss(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	p := startProcess(t, srv.URL(), runtime.StreamConfig{Archive: evtlogtest.NewArchive(), Durability: runtime.Commit}, config{})
	p.wantWritten("ada", "r1", deposit(1))
	for _, d := range retryCommands {
		srv.Do("FLUSHALL")
		p.wantDuplicate("ada", "r1", d)
	}
	p.wantBalance("ada", 1)
}

func quietConfig() runtime.Config {
	return runtime.Config{Logger: slog.New(slog.DiscardHandler)}
}

// depositUntilKilled runs in a child process. It makes deposits from eight goroutines, and prints
// the key and ID of each successful request.
func depositUntilKilled(dir string) {
	ctx := context.Background()
	rt, err := embedded.Start(ctx, dir, quietConfig())
	if err != nil {
		log.Fatal(err)
	}
	stream, err := rt.Open(ctx, runtime.StreamConfig{Name: streamName})
	if err != nil {
		log.Fatal(err)
	}
	accounts, err := entity.Start(ctx, stream, config{Apply: (*account).apply, Types: eventTypes})
	if err != nil {
		log.Fatal(err)
	}
	var callers sync.WaitGroup
	for key := range 8 {
		callers.Go(func() {
			for request := 0; ; request++ {
				if _, err := accounts.DoOnce(ctx, fmt.Sprint(key), fmt.Sprint(request), deposit(1)); err != nil {
					log.Fatal(err)
				}
				fmt.Println(key, request)
			}
		})
	}
	callers.Wait()
}

func TestDoOnceDeduplicatesAfterEmbeddedProcessIsKilled(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	program := exec.CommandContext(wait.Context(t), os.Args[0], "deposit", dir)
	program.Stderr, program.SysProcAttr = t.Output(), devredis.DiesWithParent()
	out, err := program.StdoutPipe()
	check(t, err)
	check(t, program.Start())
	succeeded, total := map[string]int{}, 0
	for lines := bufio.NewScanner(out); lines.Scan(); {
		succeeded[lines.Text()[:1]]++
		total++
		if total == 40 {
			check(t, program.Process.Kill())
		}
	}
	if err := program.Wait(); total < 40 {
		t.Fatalf("the program has ended after %d requests: %v", total, err)
	}

	rt, err := embedded.Start(wait.Context(t), dir, quietConfig())
	check(t, err)
	t.Cleanup(func() { _ = rt.Stop(wait.Context(t)) })
	p := startEntities(t, rt, evtlogtest.Open(t, rt, runtime.StreamConfig{Name: streamName}), config{})
	for key, n := range succeeded {
		for request := range n {
			p.wantDuplicate(key, fmt.Sprint(request), retryCommands[request%len(retryCommands)])
		}
		_, err := p.DoOnce(t.Context(), key, fmt.Sprint(n), deposit(1)) // the one that the kill has interrupted
		check(t, err)
		p.wantBalance(key, n+1)
	}
}

// holdReplyOfAppend lets Redis run the next append, and holds its reply back until release is called.
func holdReplyOfAppend(t *testing.T, proxy *faultproxy.Proxy) (held <-chan struct{}, release func()) {
	block, held, release := barrier(t)
	proxy.Rewrite(func(reply []byte) []byte {
		if bytes.Contains(reply, []byte("WRITTEN")) {
			block()
		}
		return reply
	})
	return held, release
}

func TestDoOnceDeduplicatesAfterUncertainOutcome(t *testing.T) {
	t.Parallel()
	proxy := faultproxy.Start(t, redistest.Start(t).Addr)
	p := startProcess(t, proxy.URL(), runtime.StreamConfig{}, config{})
	for i, d := range retryCommands {
		request := fmt.Sprint(i)
		held, release := holdReplyOfAppend(t, proxy)
		ctx, leave := context.WithCancel(t.Context())
		go func() {
			<-held
			leave()
		}()
		if _, err := p.DoOnce(ctx, "ada", request, deposit(1)); !isUncertain(err) {
			t.Fatalf("the error is %v", err)
		}
		release()
		p.wantDuplicate("ada", request, d)
		p.wantBalance("ada", i+1)
	}
}

func TestRetryIsNotRefusedWhileTheOriginalIsOnItsWay(t *testing.T) {
	t.Parallel()
	p := oneProcess(t, config{})
	p.DelayFirstAppend()
	if _, err := p.DoOnce(t.Context(), "ada", "r1", deposit(1)); !isUncertain(err) {
		t.Fatalf("the error is %v, want an uncertain outcome", err)
	}
	p.wantDuplicate("ada", "r1", withdraw(1))
}

func TestOnlyCallsWithEventsInAnAppendAreUncertain(t *testing.T) {
	t.Parallel()
	proxy := faultproxy.Start(t, redistest.Start(t).Addr)
	p := startProcess(t, proxy.URL(), runtime.StreamConfig{}, config{})
	_, begin := p.hold(t.Context(), "ada", emit())
	ctx, leave := context.WithCancel(t.Context())
	writing, refused, staying := p.start(ctx, "ada", deposit(1)), p.start(ctx, "ada", withdraw(100)), p.start(t.Context(), "ada", deposit(2))
	p.waitForDepth(4)
	held, release := holdReplyOfAppend(t, proxy)
	begin()
	wait.Receive(t, "the append", held)
	leave()
	if err := wait.Receive(t, "the call with events", writing); !isUncertain(err) {
		t.Errorf("the call with events returns %v", err)
	}
	if err := wait.Receive(t, "the refused call", refused); err == nil || isUncertain(err) {
		t.Errorf("the refused call returns %v", err)
	}
	release()
	check(t, wait.Receive(t, "the call that stays", staying))
	p.wantBalance("ada", 3)
}
