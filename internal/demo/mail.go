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
	// taken receives a value whenever the handler begins. drained receives the number of
	// records that were pending when the process started. Both are channels for one value.
	taken   chan struct{}
	drained chan int

	mu      sync.Mutex
	process *process
	kills   int
	records int // drained in all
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
		m.records += n
		m.mu.Unlock()
		select {
		case <-m.drained: // an old one
		default:
		}
		m.drained <- n
	}
}

// killAtWork kills the process in the middle of its handler, or after a second without
// work.
func (m *mail) killAtWork() {
	m.mu.Lock()
	p := m.process
	m.kills++
	m.mu.Unlock()
	select {
	case <-m.taken: // an old one
	default:
	}
	select {
	case <-m.taken:
	case <-p.Ended:
	case <-time.After(time.Second):
	}
	p.Kill()
}

// killOften kills and starts the process every so often until ctx ends.
func (m *mail) killOften(ctx context.Context, every time.Duration) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(every):
		}
		m.killAtWork()
		if err := m.start(); err != nil {
			return err
		}
	}
}

// sums returns how often the process was killed, and how many records it found pending
// afterwards.
func (m *mail) sums() (kills, drained int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.kills, m.records
}

// stop ends the process in order.
func (m *mail) stop() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.process == nil {
		return nil
	}
	return m.process.Stop()
}
