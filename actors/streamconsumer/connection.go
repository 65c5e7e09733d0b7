package streamconsumer

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/evtlog/evtlog/evtid"
)

// closingTime bounds each command that is sent after the context has ended.
const closingTime = 5 * time.Second

// newMember returns a member that reads until ctx ends. work is the context of its handlers.
func newMember(ctx, work context.Context, c *Consumer) *member {
	m := &member{Consumer: c, ctx: ctx, token: newToken(c.ports.rnd)}
	m.leased.Store(&heldName{})
	m.workers = &workers{
		size: c.cfg.Workers, fresh: c.cfg.MinIdle / 3 * 2, changed: make(chan struct{}, 1),
		base: work, handle: m.handle, confirm: m.renew,
		named:  func(now time.Time) bool { return m.checkName(now) == nil },
		halted: func() bool { return m.stopping() || c.paused() },
		keys:   newKeyQueues(),
	}
	return m
}

// serve works on one connection until it breaks or the consumer stops. The workers continue if
// it breaks.
func (m *member) serve() error {
	if err := m.leaseName(); errors.Is(err, errStandby) {
		return cmp.Or(m.joinGroup(), err)
	} else if err != nil {
		return err
	}
	if err := m.connect(m.ctx); err != nil {
		return err
	}
	defer m.reader.Close()
	if err := m.joinGroup(); err != nil {
		return err
	}
	if err := m.readLimit(); err != nil {
		return err
	}
	m.self.Send(connected{})
	m.reportHealth()
	if err := m.loop(); !m.stopping() {
		return err
	}
	return m.stop() // also if the stop has interrupted a command
}

// connect dials and takes over what the last connection has not confirmed.
func (m *member) connect(ctx context.Context) error {
	reader, err := m.ports.dial(ctx, m.name())
	if err != nil {
		return err
	}
	if m.reader != nil {
		m.formerEnds = time.Now().Add(m.cfg.Block)
		m.countAcks()
		ids, raw := m.reader.Unconfirmed()
		reader.Ack(ids...)
		reader.AckRaw(raw...)
	}
	m.reader = reader
	m.acked, m.missed, m.sentAt = 0, 0, nil
	m.drainFirst()
	m.endIdleness()
	m.mayScan = true
	return nil
}

// stop ends the member's work. It releases the entries whose handlers have not begun, and
// waits for the running handlers. It acknowledges each handled entry at once, because the next
// handler may take longer than a stop may.
func (m *member) stop() error {
	m.releaseAtStop(m.workers.takeQueued()...)
	for {
		running := m.workers.load(time.Time{}).running // before their results are collected
		m.finishEnded()
		if err := m.flush(); err != nil {
			m.cfg.Logger.Warn("the last acknowledgements were not sent; their entries will be delivered again", "entries", m.reader.QueuedAcks(), "err", err)
			return err
		}
		if running == 0 {
			return nil
		}
		<-m.workers.changed
	}
}

// stopAfterPanic stops on a new connection, so that handled entries are not delivered again.
func (m *member) stopAfterPanic() {
	ctx, cancel := context.WithTimeout(context.Background(), closingTime)
	defer cancel()
	if m.connect(ctx) == nil {
		defer m.reader.Close()
		_ = m.stop() // it has logged the error
	}
}

// releaseAtStop gives entries back to the group, without counting their delivery.
func (m *member) releaseAtStop(ids ...evtid.ID) {
	if err := m.giveBack(ids); err != nil {
		m.cfg.Logger.Debug("entries were not given back; other members take them after MinIdle", "err", err)
	}
}

// awaitHandlers waits for the handlers that still run after the connection has ended.
func (m *member) awaitHandlers() {
	for m.workers.load(time.Time{}).running > 0 {
		<-m.workers.changed
	}
}
