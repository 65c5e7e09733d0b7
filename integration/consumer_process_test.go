package integration

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/demo/devredis"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
)

// consumerEnv names an environment variable. If the variable contains a consumerProcessConfig as
// JSON, the test binary runs consumers instead of tests. This gives a test a real process to kill.
const consumerEnv = "EVTLOG_TEST_MEMBER"

type consumerProcessConfig struct {
	URL     string
	Name    string
	Node    int
	Groups  []string
	MinIdle time.Duration
	Block   time.Duration
	Count   int
}

// These record fields control the handler of a consumer process.
const (
	// fieldWork is how long the handler takes.
	fieldWork = "work"
	// fieldIgnoreCancel makes the handler ignore the cancellation of its context.
	fieldIgnoreCancel = "deaf"
)

// A consumer process reports to the test through lines on its standard output, which begin with
// these words. Times are Unix nanoseconds.
const (
	lineReady = "ready"
	// "begin GROUP ID BEGIN SOURCE" reports that a slow handler has started.
	lineBegin = "begin"
	// "end GROUP ID BEGIN END SOURCE" reports that a handler is about to return nil.
	lineEnd = "end"
	// "cancelled GROUP ID BEGIN END SOURCE" reports that a handler was cancelled.
	lineCancelled = "cancelled"
	// "lost GROUP AFTER TO" reports a notice.Lost.
	lineLost = "lost"
	// "alive TIME" is a heartbeat, which shows that the process can reach Redis.
	lineAlive = "alive"
)

// runConsumerProcess is the main function of a consumer process.
func runConsumerProcess(text string) {
	if err := consumeUntilTerminated(text); err != nil {
		fmt.Fprintln(os.Stderr, "member:", err)
		os.Exit(1)
	}
}

func consumeUntilTerminated(text string) error {
	var cfg consumerProcessConfig
	if err := json.Unmarshal([]byte(text), &cfg); err != nil {
		return err
	}
	ctx, cancel := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer cancel()
	probe, err := redislog.Open(ctx, redislog.Config{URL: cfg.URL})
	if err != nil {
		return err
	}
	defer probe.Close()
	m := &consumerProgram{cfg: cfg}
	m.report(lineAlive, time.Now().UnixNano()) // handlers run before Start returns
	rt, err := fixture.StartForTest(ctx, m.runtimeConfig())
	if err != nil {
		return err
	}
	m.report(lineReady)
	m.sendHeartbeats(ctx, probe.Log(streamName))
	stopCtx, stopped := context.WithTimeout(context.Background(), wait.Timeout)
	defer stopped()
	return rt.Stop(stopCtx)
}

type consumerProgram struct {
	cfg consumerProcessConfig
	mu  sync.Mutex
}

func (m *consumerProgram) runtimeConfig() fixture.Process {
	rc := fixture.Process{Redis: runtime.Redis{URL: m.cfg.URL}, Node: m.cfg.Node, Observer: m.observe}
	c := fixture.Consumer{
		Stream: streamName, ConsumerConfig: runtime.ConsumerConfig{Name: m.cfg.Name, MinIdle: m.cfg.MinIdle, Block: m.cfg.Block, FetchSize: m.cfg.Count, MaxDeliveries: -1, RetryMin: 10 * time.Millisecond, RetryMax: 50 * time.Millisecond},
		Handler: m.handle,
	}
	for _, g := range m.cfg.Groups {
		c.Group = g
		rc.Consumers = append(rc.Consumers, c)
	}
	return rc
}

// report writes a line with a single unbuffered write, so that a later SIGKILL cannot lose it.
func (m *consumerProgram) report(words ...any) {
	m.mu.Lock()
	defer m.mu.Unlock()
	_, _ = os.Stdout.WriteString(fmt.Sprintln(words...))
}

func (m *consumerProgram) observe(e notice.Notice) {
	if e, ok := e.(notice.Lost); ok {
		m.report(lineLost, e.Group, e.After.Entry(), e.To.Entry())
	}
}

func (m *consumerProgram) handle(ctx context.Context, d evtlog.Delivery) error {
	began := time.Now().UnixNano()
	if text, slow := d.Get(fieldWork); slow {
		work, err := time.ParseDuration(text)
		if err != nil {
			return err
		}
		_, deaf := d.Get(fieldIgnoreCancel)
		m.report(lineBegin, d.Group, d.ID, began, d.Source)
		done := ctx.Done()
		if deaf {
			done = nil
		}
		select {
		case <-done:
			m.report(lineCancelled, d.Group, d.ID, began, time.Now().UnixNano(), d.Source)
			return context.Cause(ctx)
		case <-time.After(work):
		}
	}
	m.report(lineEnd, d.Group, d.ID, began, time.Now().UnixNano(), d.Source)
	return nil
}

// sendHeartbeats queries Redis periodically and reports each success, until ctx is done.
func (m *consumerProgram) sendHeartbeats(ctx context.Context, probe *redislog.Log) {
	tick := time.NewTicker(m.cfg.MinIdle / 20)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			if _, err := probe.Last(ctx); err == nil {
				m.report(lineAlive, time.Now().UnixNano())
			}
		}
	}
}

// consumerProcess is the test's handle for a child process that runs consumers.
type consumerProcess struct {
	t     *testing.T
	cfg   consumerProcessConfig
	cmd   *exec.Cmd
	ready chan struct{}
	ended chan struct{}
	err   error // the exit error, valid once ended is closed
	// killedAt is the time just before SIGKILL was sent, in Unix nanoseconds, or 0.
	killedAt int64
}

// startConsumerProcess starts a consumer process without waiting until it is ready. A single
// goroutine calls onLine for each line of output.
func startConsumerProcess(t *testing.T, cfg consumerProcessConfig, onLine func(p *consumerProcess, words []string)) *consumerProcess {
	t.Helper()
	text, err := json.Marshal(cfg)
	if err != nil {
		t.Fatal(err)
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	p := &consumerProcess{t: t, cfg: cfg, cmd: exec.Command(self), ready: make(chan struct{}), ended: make(chan struct{})}
	p.cmd.Env = append(os.Environ(), consumerEnv+"="+string(text))
	p.cmd.Stderr = os.Stderr
	p.cmd.SysProcAttr = devredis.DiesWithParent()
	out, err := p.cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := p.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	go func() {
		defer close(p.ended)
		for scan := bufio.NewScanner(out); scan.Scan(); {
			words := strings.Fields(scan.Text())
			if len(words) > 0 && words[0] == lineReady {
				close(p.ready)
			}
			onLine(p, words)
		}
		p.err = p.cmd.Wait()
	}()
	t.Cleanup(func() {
		_ = p.cmd.Process.Kill()
		<-p.ended
	})
	return p
}

func (p *consumerProcess) awaitReady() {
	p.t.Helper()
	select {
	case <-p.ready:
	case <-p.ended:
		p.t.Fatalf("consumer %s ended before it was ready: %v", p.cfg.Name, p.err)
	case <-time.After(wait.Timeout):
		p.t.Fatalf("consumer %s is not ready", p.cfg.Name)
	}
}

// kill sends SIGKILL and waits until all output of the process was read.
func (p *consumerProcess) kill() {
	p.killedAt = time.Now().UnixNano()
	_ = p.cmd.Process.Kill()
	<-p.ended
}

// terminate sends SIGTERM, and fails the test unless the process exits successfully.
func (p *consumerProcess) terminate() {
	p.t.Helper()
	p.awaitReady() // a signal during startup would make the process fail
	_ = p.cmd.Process.Signal(syscall.SIGTERM)
	wait.Receive(p.t, "the end of consumer "+p.cfg.Name, p.ended)
	if p.err != nil {
		p.t.Errorf("consumer %s: %v", p.cfg.Name, p.err)
	}
}

// soak returns how long a random test runs: d, or the value of EVTLOG_SOAK, such as "60s".
func soak(t *testing.T, d time.Duration) (limit time.Duration, long bool) {
	t.Helper()
	text := os.Getenv("EVTLOG_SOAK")
	if text == "" {
		return d, false
	}
	d, err := time.ParseDuration(text)
	if err != nil {
		t.Fatalf("EVTLOG_SOAK: %v", err)
	}
	return d, true
}
