package main

import (
	"context"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/child"
)

const (
	// patience bounds each wait for something to happen.
	patience = 15 * time.Second
	// stopTime is the time that a member has to stop.
	stopTime = 5 * time.Second
)

// member is one process of a member, and what it said.
type member struct {
	*child.Process
	name string

	mu   sync.Mutex
	said []saying
}

// saying is one line of a member.
type saying struct {
	what  string
	count int // deliveries of id, or entries
	id    evtid.ID
}

// startMember starts a process and waits until it serves. Each line is passed to
// tell.
func startMember(ctx context.Context, url, queue, name string, tell func(m *member, s saying)) (*member, error) {
	m, cmd := &member{name: name}, child.Self(memberVerb, queue, name)
	cmd.Env = append(os.Environ(), urlVariable+"="+url)
	var err error
	if m.Process, err = child.Start(cmd, func(line string) { tell(m, m.note(line)) }); err != nil {
		return nil, err
	}
	if err := m.await(ctx, "to be ready", func() bool { return m.has(sayReady) > 0 }); err != nil {
		m.Kill()
		return nil, err
	}
	return m, nil
}

// note parses and keeps a line of the member.
func (m *member) note(line string) saying {
	words := strings.Fields(line + " 0 -")
	s := saying{what: words[0]}
	_, _ = fmt.Sscan(words[1], &s.count)
	s.id, _ = evtid.Parse(words[2])
	m.mu.Lock()
	defer m.mu.Unlock()
	m.said = append(m.said, s)
	return s
}

// saidSoFar returns everything of one kind, in order.
func (m *member) saidSoFar(what string) (out []saying) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, s := range m.said {
		if s.what == what {
			out = append(out, s)
		}
	}
	return out
}

func (m *member) has(what string) int { return len(m.saidSoFar(what)) }

// sum adds up the counts of one kind.
func (m *member) sum(what string) (n int) {
	for _, s := range m.saidSoFar(what) {
		n += s.count
	}
	return n
}

// holds reports whether id was taken and not finished: the member is at it.
func (m *member) holds(id evtid.ID) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	last := len(m.said) - 1
	return last >= 0 && m.said[last].what == sayTaken && m.said[last].id == id
}

// await waits for something that the member does.
func (m *member) await(ctx context.Context, what string, done func() bool) error {
	return until(ctx, "member "+m.name+" "+what, func() (bool, error) {
		select {
		case <-m.Ended:
			return false, fmt.Errorf("member %s ended by itself: %w", m.name, m.Err)
		default:
			return done(), nil
		}
	})
}

// until waits for a condition.
func until(ctx context.Context, what string, done func() (bool, error)) error {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	for {
		ok, err := done()
		if ok || err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("waiting for %s: %w", what, ctx.Err())
		case <-time.After(5 * time.Millisecond):
		}
	}
}
