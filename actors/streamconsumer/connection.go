package streamconsumer

import (
	"context"
	"errors"
	"time"

	"github.com/evtlog/evtlog/evtid"
)

// cleanupTimeout bounds each command that is sent after the context has ended.
const cleanupTimeout = 5 * time.Second

// connection is the member's private connection, with the state that passes from one connection to the next.
type connection struct {
	count  *counters
	reader groupReader // the most recent reader, kept after it has closed
	// maxBytes is the server's limit for the records that wait for another attempt.
	maxBytes int

	handled          []evtid.ID // handled records whose acknowledgements are not queued yet
	repliedAt        time.Time
	previousReadEnds time.Time // until then, a blocked read of the previous connection may still receive records
	acked, missed    int64     // the counts of reader so far
}

// replace switches to a new reader, which inherits the unconfirmed acknowledgements. Redis may keep
// serving a read of the old connection for up to block.
func (c *connection) replace(reader groupReader, block time.Duration) {
	if c.reader != nil {
		c.previousReadEnds = time.Now().Add(block)
		c.countAcks()
		ids, raw := c.reader.Unconfirmed()
		reader.Ack(ids...)
		reader.AckRaw(raw...)
	}
	c.reader = reader
	c.acked, c.missed = 0, 0
}

// forget drops the ended connection with its unconfirmed acknowledgements.
func (c *connection) forget() { c.reader = nil }

// afterPreviousRead calls do once, when no read of the former connection can take records any more.
func (c *connection) afterPreviousRead(now time.Time, do func()) {
	if !c.previousReadEnds.IsZero() && now.After(c.previousReadEnds) {
		c.previousReadEnds = time.Time{}
		do()
	}
}

// readLimit asks the server how many bytes may wait for another attempt.
func (c *connection) readLimit(ctx context.Context, log groupLog) (err error) {
	c.maxBytes, err = log.MemoryShare(ctx)
	return err
}

// markHandled notes a record for queueHandled.
func (c *connection) markHandled(id evtid.ID) { c.handled = append(c.handled, id) }

// queueHandled queues the acknowledgements of the handled records for the next command.
func (c *connection) queueHandled() {
	c.reader.Ack(c.handled...)
	c.handled = c.handled[:0]
}

// flush sends the acknowledgements that wait for the next command.
func (c *connection) flush() error {
	if err := c.reader.FlushAcks(); err != nil {
		return err
	}
	c.replied()
	return nil
}

// replied records the time of a reply.
func (c *connection) replied() {
	c.repliedAt = time.Now()
	c.count.lastReply.Store(c.repliedAt.UnixNano())
	c.countAcks()
}

// countAcks adds to Stats the acknowledgements that the reader has counted since the last call.
func (c *connection) countAcks() {
	acked, missed := c.reader.Acked(), c.reader.LostAcks()
	c.count.acked.Add(acked - c.acked)
	c.count.notOwned.Add(missed - c.missed)
	c.acked, c.missed = acked, missed
}

// serveEpoch connects, joins the group and runs the loop until a command fails or the consumer
// stops. Running handlers are not affected by a broken connection.
func (m *member) serveEpoch() error {
	err := m.leaseName()
	if errors.Is(err, errStandby) {
		if err := m.joinGroup(); err != nil {
			return err
		}
	}
	if err != nil {
		return err
	}
	if err := m.connect(m.ctx); err != nil {
		return err
	}
	defer m.conn.reader.Close()
	if err := m.joinGroup(); err != nil {
		return err
	}
	if err := m.discardUnarchived(); err != nil {
		return err
	}
	if err := m.updateVisibility(*m.joined.Load()); err != nil {
		return err
	}
	if err := m.conn.readLimit(m.ctx, m.ports.log); err != nil {
		return err
	}
	if err := m.sampleRecordSize(); err != nil {
		return err
	}
	m.memory.Join(m.cfg.Memory)
	defer m.memory.Leave()
	m.self.Send(connected{})
	m.health.send()
	if err := m.loop(); !m.stopping() {
		return err
	}
	return m.stop() // also if the stop has interrupted a command
}

// connect dials and takes over the unconfirmed acknowledgements of the last connection.
func (m *member) connect(ctx context.Context) error {
	reader, err := m.ports.dial(ctx, m.name())
	if err != nil {
		return err
	}
	m.conn.replace(reader, m.cfg.Block)
	m.reads.forgetSent()
	m.scan.restart()
	m.turns.tookNewStep()
	m.claims.endIdleness()
	return nil
}

// stop releases the queued records and waits for the running handlers. It acknowledges each record
// as soon as its handler returns, because another handler may outlast the deadline.
func (m *member) stop() error {
	m.releaseAtStop(m.workers.takeQueued()...)
	for {
		running := m.workers.load(time.Time{}).running // before their results are collected
		m.finishEnded()
		if err := m.conn.flush(); err != nil {
			m.cfg.Logger.Warn("cannot send final acknowledgements, records will be redelivered", "records", m.conn.reader.QueuedAcks(), "err", err)
			return err
		}
		if running == 0 {
			m.releaseAtStop(m.workers.takeQueued()...) // the companions of interrupted batches
			return nil
		}
		<-m.workers.changed
	}
}

// stopAfterPanic stops on a new connection, so that handled records are not delivered again.
func (m *member) stopAfterPanic() {
	ctx, cancel := context.WithTimeout(context.Background(), cleanupTimeout)
	defer cancel()
	if m.connect(ctx) == nil {
		defer m.conn.reader.Close()
		_ = m.stop() // it has logged the error
	}
}

// releaseAtStop gives records back to the group, without counting their delivery.
func (m *member) releaseAtStop(ids ...evtid.ID) {
	if err := m.releaseRecords(ids); err != nil {
		m.cfg.Logger.Debug("cannot release records, other consumers will claim them after MinIdle", "err", err)
	}
}

// awaitHandlers waits for the handlers that still run after the connection has ended.
func (m *member) awaitHandlers() {
	for m.workers.load(time.Time{}).running > 0 {
		<-m.workers.changed
	}
}
