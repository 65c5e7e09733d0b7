package transfers

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"time"

	"github.com/evtlog/evtlog/internal/demo/devredis"
)

// requestTimeout limits the start of a process, a request to a worker, and a command.
const requestTimeout = 2 * time.Minute

// process is a server that can be killed and started again.
type process struct {
	address, log string
	args, env    []string
	pid          int
	// abort ends the run if the process exits without being killed.
	abort context.CancelCauseFunc
	// kill sends SIGKILL if the process is running, and waits for its exit.
	kill func()
}

// start starts the process, and waits until it accepts connections.
func (p *process) start(ctx context.Context) error {
	log, err := os.OpenFile(p.log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	alive, cancel := context.WithCancel(ctx)
	cmd := exec.CommandContext(alive, p.args[0], p.args[1:]...)
	cmd.Env = append(os.Environ(), p.env...)
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = devredis.DiesWithParent()
	if err := cmd.Start(); err != nil {
		cancel()
		return err
	}
	p.pid = cmd.Process.Pid
	exited := make(chan struct{})
	p.kill = func() {
		cancel()
		<-exited
	}
	go func() {
		defer close(exited)
		_ = cmd.Wait() // the result is in ProcessState
		if alive.Err() == nil {
			p.abort(fmt.Errorf("a process ended unexpectedly: %s; see %s", cmd.ProcessState, p.log))
		}
	}()
	return await(ctx, p.dial)
}

func (p *process) dial() error {
	conn, err := net.Dial("tcp", p.address)
	if err != nil {
		return err
	}
	return conn.Close()
}

// call sends a request to a worker. result may be nil.
func (p *process) call(ctx context.Context, r request, result any) error {
	return p.callWith(ctx, r, nil, result)
}

// callWith is like call, for a request with arguments.
func (p *process) callWith(ctx context.Context, r request, args, result any) error {
	body, err := json.Marshal(args)
	if err != nil {
		return err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+p.address+string(r), bytes.NewReader(body))
	if err != nil {
		return err
	}
	req.Close = true // the worker may be killed before the next request
	res, err := (&http.Client{Timeout: requestTimeout}).Do(req)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	if res.StatusCode != http.StatusOK {
		text, _ := io.ReadAll(res.Body)
		return fmt.Errorf("request %s failed: %s", r, text)
	}
	return json.NewDecoder(res.Body).Decode(&result)
}

// restart kills all processes, and then starts them in order.
func restart(ctx context.Context, processes ...*process) error {
	for _, p := range processes {
		p.kill()
	}
	for _, p := range processes {
		if err := p.start(ctx); err != nil {
			return err
		}
	}
	return nil
}

// await polls ready until it returns nil, for up to requestTimeout.
func await(ctx context.Context, ready func() error) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	for {
		err := ready()
		if err == nil {
			return nil
		}
		if ctx.Err() != nil {
			return err
		}
		pause(ctx, 20*time.Millisecond)
	}
}

func pause(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}
