package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/evtlog/evtlog/internal/demo/devredis"
	"github.com/evtlog/evtlog/internal/testing/faultproxy"
	"github.com/evtlog/evtlog/internal/testing/freeport"
	"github.com/evtlog/evtlog/internal/testing/signals"
)

// process is a part of the system that can be killed, paused and started again.
type process struct {
	runner *runner
	name   string
	// command makes the next incarnation; n counts from 1.
	command func(n int) *exec.Cmd
	// lines reads the standard output of the process. If it is nil, the output goes to the log
	// file.
	lines func(io.Reader)
	// repair is called if the process has ended by itself. It reports whether that was expected, so
	// that the process is started again. It may be nil. mu protects it.
	repair func(exitCode int) bool

	mu     sync.Mutex
	n      int
	cmd    *exec.Cmd
	input  io.WriteCloser
	killed bool
	ended  chan struct{}
}

func (p *process) start() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.startLocked()
}

func (p *process) startLocked() error {
	p.n++
	cmd := p.command(p.n)
	cmd.SysProcAttr = devredis.DiesWithParent()
	log, err := os.OpenFile(filepath.Join(p.runner.dir, p.name+".log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	cmd.Stderr = log
	var output io.ReadCloser
	if p.lines == nil {
		cmd.Stdout = log
	} else {
		output, err = cmd.StdoutPipe()
		if err != nil {
			return err
		}
	}
	p.input, err = cmd.StdinPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	p.cmd, p.killed, p.ended = cmd, false, make(chan struct{})
	go p.wait(cmd, output, p.ended)
	return nil
}

// wait reads all output of the process and then records its exit.
func (p *process) wait(cmd *exec.Cmd, output io.Reader, ended chan struct{}) {
	defer close(ended)
	if output != nil {
		p.lines(output)
	}
	err := cmd.Wait()
	p.runner.history.add(entry{Ended: now(), By: p.incarnation(), What: exited})
	p.mu.Lock()
	defer p.mu.Unlock() // a kill must find either the old process or the new one
	if p.killed {
		return
	}
	if p.repair != nil && p.repair(cmd.ProcessState.ExitCode()) {
		err = p.startLocked()
		if err == nil {
			return
		}
	}
	_ = p.runner.abort(p.name, died, err)
}

// incarnation returns the name of the current run of the process, such as "writer.3".
func (p *process) incarnation() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return fmt.Sprintf("%s.%d", p.name, p.n)
}

// kill sends SIGKILL and waits for the process to exit.
func (p *process) kill() {
	p.mu.Lock()
	cmd, ended := p.cmd, p.ended
	p.killed = true
	p.mu.Unlock()
	if cmd == nil {
		return
	}
	if cmd.Process.Signal(signals.Stop) == nil { // it has not ended, so the process group is its own
		_ = signals.SendToGroup(cmd.Process, syscall.SIGKILL) // a fork of Redis would finish its snapshot
	}
	_ = cmd.Process.Kill()
	<-ended
}

// stop asks a worker to stop cleanly, and waits until it has ended.
func (p *process) stop(ctx context.Context) error {
	p.mu.Lock()
	ended := p.ended
	p.killed = true
	p.mu.Unlock()
	p.tell(stopped)
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	select {
	case <-ended:
		return nil
	case <-ctx.Done():
		return p.runner.abort(p.name, stuck, errors.New("waited a minute in vain until it stops"))
	}
}

// freeze stops the process for a while, as a busy machine or a debugger does.
func (p *process) freeze(ctx context.Context, d time.Duration) {
	p.freezeDuring(func() { pause(ctx, d) })
}

func (p *process) freezeDuring(f func()) {
	p.mu.Lock()
	running := p.cmd.Process
	p.mu.Unlock()
	_ = running.Signal(signals.Stop)
	f()
	_ = running.Signal(signals.Continue)
}

// tell writes a line to the standard input of the process.
func (p *process) tell(line string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	_, _ = io.WriteString(p.input, line+"\n")
}

// redisServer is a redis-server with its own directory. For the in-process Redis, only addr is set.
type redisServer struct {
	*process
	addr, data string
}

func (r *redisServer) url() string { return "redis://" + r.addr + "/0" }

// user is the name and the password with which the workers log in.
const user = "worker"

// persistence is a way in which Redis persists its data, with the arguments for it.
var persistence = map[string][]string{
	"always":   {"--appendonly", "yes", "--appendfsync", "always", "--save", ""},
	"everysec": {"--appendonly", "yes", "--appendfsync", "everysec", "--save", ""},
	"snapshot": {"--appendonly", "no", "--save", "1 1"},
	"memory":   {"--appendonly", "no", "--save", ""},
}

// newRedis starts a redis-server and waits until it replies.
func (s *runner) newRedis(ctx context.Context, name string) (*redisServer, error) {
	addr, err := freeport.Address()
	if err != nil {
		return nil, err
	}
	r := &redisServer{addr: addr, data: filepath.Join(s.dir, name)}
	if err := os.MkdirAll(r.data, 0o700); err != nil {
		return nil, err
	}
	_, port, _ := net.SplitHostPort(addr)
	args := append([]string{"--port", port, "--bind", "127.0.0.1", "--dir", r.data}, persistence[s.plan.persistence]...)
	args = append(args, "--user", user, "on", ">"+user, "~*", "&*", "+@all", "--repl-diskless-sync-delay", "0")
	r.process = s.process(name, func(int) *exec.Cmd {
		cmd := exec.Command(devredis.Binary(), args...)
		if s.movesClock {
			cmd.Env = append(os.Environ(), "LD_PRELOAD="+s.clockLibrary(), "CHAOS_CLOCK="+s.clock)
		}
		return cmd
	})
	return r, r.up(ctx)
}

// up starts the server and waits until it has loaded its data.
func (r *redisServer) up(ctx context.Context) error {
	if err := r.start(); err != nil {
		return err
	}
	return until(ctx, 20*time.Second, r.name+" replies", func() bool {
		_, err := redisDo(ctx, r.url(), "XLEN", streamKey)
		return err == nil
	})
}

// copyFiles copies a directory of Redis. It begins again if Redis renames a file meanwhile.
func copyFiles(to, from string) (err error) {
	for range 10 {
		err = errors.Join(os.RemoveAll(to), os.CopyFS(to, os.DirFS(from)))
		if !errors.Is(err, os.ErrNotExist) {
			break
		}
	}
	return err
}

// node is one node of the replicated archive. The other nodes reach it through a proxy.
type node struct {
	*process
	dir, address string
	proxy        *faultproxy.Proxy
}

// startNodes starts the archive's three nodes.
func (s *runner) startNodes() (err error) {
	if err := s.smallDisk(filepath.Join(s.dir, "node-a")); err != nil {
		return err
	}
	var known []string
	for i, name := range []string{"node-a", "node-b", "node-c"} {
		n := &node{dir: filepath.Join(s.dir, name)}
		var errs [2]error
		n.address, errs[0] = freeport.Address()
		n.proxy, errs[1] = faultproxy.Listen(n.address)
		if err := errors.Join(errs[:]...); err != nil {
			return err
		}
		n.proxy.Raw()
		s.cleanup = append(s.cleanup, n.proxy.Close)
		peers := known
		n.process = s.process(name, func(int) *exec.Cmd { return exec.Command(s.binary, nodeCommand(n, i == 0, peers)...) })
		if err := n.start(); err != nil {
			return err
		}
		known = append(known, n.address)
		s.nodes = append(s.nodes, n)
	}
	s.archive = strings.Join(known, ",")
	s.operator, err = openCluster(known)
	if err == nil {
		s.cleanup = append(s.cleanup, func() { _ = s.operator.Close() })
	}
	return err
}

// member is a worker process with its own proxy in front of Redis. In a directory plan, the proxy
// carries only the reads that the worker makes for the checker.
type member struct {
	*process
	job   job
	proxy *faultproxy.Proxy
}

// startWorker starts a worker. If it is started again, it follows the log from the last
// record that it had received.
func (s *runner) startWorker(j job) error {
	proxy, err := faultproxy.Listen(s.redis.addr)
	if err != nil {
		return err
	}
	s.cleanup = append(s.cleanup, proxy.Close)
	if j.Archive != "" {
		j.HTTP, err = freeport.Address()
		if err != nil {
			return err
		}
	}
	s.history.add(entry{Ended: now(), By: j.By, What: assigned, Job: &j})
	m := &member{job: j, proxy: proxy}
	name := j.By
	m.process = s.process(name, func(n int) *exec.Cmd {
		j := m.job
		j.By = fmt.Sprintf("%s.%d", name, n)
		j.Redis = proxy.URL()
		if hasServer(s.setup) {
			j.Redis = "redis://" + user + ":" + user + "@" + proxy.Addr
		}
		j.Bucket = s.bucket.URL
		j.After = s.history.last(name, followed, "").ID
		text, _ := json.Marshal(j)
		cmd := exec.Command(s.worker)
		cmd.Env = append(os.Environ(), workerEnv+"="+string(text), bugsEnv+"="+s.bugs, "GOMAXPROCS=2")
		if j.Dir != "" {
			cmd.Env = append(cmd.Env, inspectEnv+"="+s.redis.addr, fmt.Sprint(lowMemoryEnv, "=", s.lowMemory))
		}
		return cmd
	})
	m.lines = s.history.collect
	s.workers = append(s.workers, m)
	return m.start()
}

// until polls f until it returns true or limit has passed.
func until(ctx context.Context, limit time.Duration, what string, f func() bool) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for !f() {
		pause(ctx, 20*time.Millisecond)
		if ctx.Err() != nil {
			return fmt.Errorf("waited %s in vain until %s", limit, what)
		}
	}
	return nil
}
