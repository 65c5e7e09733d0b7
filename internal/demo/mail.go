package demo

import (
	"context"
	"fmt"
	"os/exec"
	"sync"
	"time"

	"github.com/evtlog/evtlog/evtid"
)

// mailGroup handles the feed in a process of its own.
const mailGroup = "mail"

// mail keeps the process of the mail group running.
type mail struct {
	command func() *exec.Cmd
	handled func(evtid.ID)
	// taken is signalled whenever the handler starts. drained receives the number of records that
	// were pending when the process started. Each channel buffers one value.
	taken   chan struct{}
	drained chan int

	mu           sync.Mutex
	process      *process
	kills        int
	drainedTotal int
}

func newMail(command func() *exec.Cmd, handled func(evtid.ID)) *mail {
	return &mail{command: command, handled: handled, taken: make(chan struct{}, 1), drained: make(chan int, 1)}
}

func (m *mail) start() error {
	p, err := startProcess(m.command(), m.onLine)
	if err != nil {
		return err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.process = p
	return nil
}

func (m *mail) onLine(word, rest string) {
	switch word {
	case lineTaken:
		select {
		case m.taken <- struct{}{}:
		default:
		}
	case lineHandled:
		if id, err := evtid.Parse(rest); err == nil {
			m.handled(id)
		}
	case lineDrained:
		n := 0
		_, _ = fmt.Sscan(rest, &n)
		m.mu.Lock()
		m.drainedTotal += n
		m.mu.Unlock()
		select {
		case <-m.drained: // discard an unread value
		default:
		}
		m.drained <- n
	}
}

// killDuringHandler kills the process in the middle of its handler, or after a second without
// work.
func (m *mail) killDuringHandler() {
	m.mu.Lock()
	p := m.process
	m.kills++
	m.mu.Unlock()
	select {
	case <-m.taken: // discard an earlier signal
	default:
	}
	select {
	case <-m.taken:
	case <-p.Ended:
	case <-time.After(time.Second):
	}
	p.Kill()
}

// killRepeatedly kills and restarts the process at the given interval until ctx ends.
func (m *mail) killRepeatedly(ctx context.Context, every time.Duration) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(every):
		}
		m.killDuringHandler()
		if err := m.start(); err != nil {
			return err
		}
	}
}

// stats returns how often the process was killed, and how many records it found pending
// afterwards.
func (m *mail) stats() (kills, drained int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.kills, m.drainedTotal
}

// stop shuts the process down gracefully.
func (m *mail) stop() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.process == nil {
		return nil
	}
	return m.process.Stop()
}
