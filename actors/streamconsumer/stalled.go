package streamconsumer

import (
	"fmt"
	"time"

	"github.com/evtlog/evtlog/actors/supervise"
)

// setHealth sets one of the reasons for which a connected member gets no new entries.
func (m *member) setHealth(reason *error, err error) {
	if *reason != nil || err != nil {
		*reason = err
		m.reportHealth()
	}
}

func (m *member) reportHealth() { supervise.Report(m.ctx, m.limitErr) }

// readLimit asks the server how many bytes may wait for another attempt.
func (m *member) readLimit() (err error) {
	m.maxBytes, err = m.ports.log.MemoryShare(m.ctx)
	return err
}

// atLimit reports whether so many failed entries wait that no new ones may be read. No trim
// removes a pending entry, so they would fill Redis.
func (m *member) atLimit() bool {
	entries, bytes := m.retries.size()
	return entries >= m.cfg.MaxWaiting || bytes >= m.maxBytes
}

// hold takes the place of a read of new entries while the member is at its limit.
func (m *member) hold() error {
	m.mayScan = true
	entries, bytes := m.retries.size()
	m.setHealth(&m.limitErr, fmt.Errorf("streamconsumer: group %s reads no new records while %d failed ones of %d bytes wait for another attempt (the limits are %d and %d bytes); correct the cause of the failures",
		m.cfg.Group, entries, bytes, m.cfg.MaxWaiting, m.maxBytes))
	if err := m.flush(); err != nil || m.scan.due() {
		return err
	}
	select {
	case <-m.workers.changed:
	case <-m.ctx.Done():
	case <-time.After(blockUntil(time.Now(), m.cfg.Block, m.claimAt, m.retries.next())):
		return m.readLimit() // maxmemory may have been raised
	}
	return nil
}
