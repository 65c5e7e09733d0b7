package streamconsumer

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/actors/recovery"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// With Commit durability, a handler must not see a record that Redis could still lose, because the
// writer would retry under a new ID and the handler would act twice. The member therefore holds the
// records of each read until the published watermark covers them in the epoch of that read, and
// sends no further read in the meantime. Held records are renewed like other queued records.

// archiveWaitInterval is how often a waiting member repeats its request to the archiver and checks the
// epoch, whose end does not wake it. After the first interval, the member is Degraded.
const archiveWaitInterval = time.Second

// archiveWait is the state of the wait for the oldest held record. It is the zero value until a check
// has found that record to be unarchived.
type archiveWait struct {
	record             evtid.ID
	since, requestedAt time.Time
}

// holdOrQueue passes the deliveries of a read to the workers, or holds them for awaitArchive.
func (m *member) holdOrQueue(deliveries []*delivery) {
	if m.visibility == AllRecords && m.hasEpoch() {
		m.recheckDurability()
	}
	if m.visibility == AllRecords {
		m.queue(deliveries)
		return
	}
	m.workers.holdUnarchived(deliveries)
}

// recheckDurability makes the member hold its records if an operator may have enabled Commit. It
// sends at most one command per [recovery.CommitNotice].
func (m *member) recheckDurability() {
	now := time.Now()
	if now.Sub(m.durabilityReadAt) < recovery.CommitNotice {
		return
	}
	state, err := m.ports.log.State(m.ctx)
	if err == nil && state.Ready() && !state.Settings.Commit {
		m.durabilityReadAt = now
		return
	}
	m.visibility = AllRecordsForNow // awaitArchive checks again, and returns any error
}

// awaitArchive checks the held records once. It checks on the connection that has read them, because
// after a failover another connection could reach another server.
func (m *member) awaitArchive() error {
	held := m.workers.unarchivedDeliveries()
	now, err := m.stateAfterWait(held[0].record.ID)
	if err != nil {
		return err
	}
	m.conn.replied()
	if m.visibility == AllRecordsForNow {
		if err := m.updateVisibility(now); err != nil {
			return err
		}
	}
	return m.releaseArchived(held, now)
}

func (m *member) updateVisibility(in redislog.State) (err error) {
	m.visibility, err = m.cfg.Archiving.Visibility(m.ctx, in)
	return err
}

// stateAfterWait returns the stream's state. If the oldest held record was unarchived at the last
// check, it first waits a limited time for the archiver.
func (m *member) stateAfterWait(oldest evtid.ID) (redislog.State, error) {
	if m.archiveWait.record != oldest {
		return m.conn.reader.State()
	}
	if time.Since(m.archiveWait.requestedAt) >= archiveWaitInterval {
		m.archiveWait.requestedAt = time.Now()
		if err := m.cfg.Archiving.Request(m.ctx); err != nil {
			return redislog.State{}, err
		}
	}
	if err := m.conn.flush(); err != nil {
		return redislog.State{}, err
	}
	if l := m.workers.load(time.Time{}); l.running+l.ended > 0 {
		return m.conn.reader.AwaitPublished(oldest, blockWhileHandling)
	}
	defer context.AfterFunc(m.ctx, func() { _ = m.conn.reader.Close() })()
	return m.conn.reader.AwaitPublished(oldest, min(m.cfg.Block, archiveWaitInterval))
}

// releaseArchived queues the held deliveries up to the first one that must wait, so that their order
// is preserved.
func (m *member) releaseArchived(held []*delivery, now redislog.State) error {
	for i, d := range held {
		switch m.verdict(d, now) {
		case recovery.Discard:
			return errEpochEnded // the next join discards the deliveries
		case recovery.Wait:
			if m.archiveWait.record != d.record.ID {
				m.archiveWait = archiveWait{record: d.record.ID, since: time.Now()}
			}
			m.queue(m.workers.takeUnarchived(i))
			return nil
		case recovery.Release:
		}
	}
	m.queue(m.workers.takeUnarchived(len(held)))
	return nil
}

// verdict applies [recovery.Hold] to a held delivery.
func (m *member) verdict(d *delivery, now redislog.State) recovery.Verdict {
	joined := *m.joined.Load()
	v := recovery.Hold(joined, now, d.record.ID)
	if !joined.Ready() && now.Epoch == joined.Epoch && !now.Ready() {
		v = recovery.Wait // a dead-letter stream gets its first epoch only after its first record
	}
	if v == recovery.Wait && (m.visibility != ArchivedRecords || m.isUnarchivable(d)) {
		return recovery.Release
	}
	return v
}

// isUnarchivable reports whether a record would wait forever, because the archiver skips it.
func (m *member) isUnarchivable(d *delivery) bool {
	return m.visibility == ArchivedRecords && evtlog.CheckSize(d.record.Fields) != nil
}

// discardUnarchived returns the held records of an earlier connection to the group, without using up
// an attempt. The member reads those that still exist again.
func (m *member) discardUnarchived() error {
	m.archiveWait = archiveWait{}
	if !m.workers.load(time.Time{}).unarchived {
		return nil
	}
	return m.releaseRecords(m.workers.takeQueued())
}

// reportUnarchived makes the member Degraded during a long wait for the archive.
func (m *member) reportUnarchived(l load, now time.Time) {
	if !l.unarchived {
		m.archiveWait = archiveWait{}
	}
	var err error
	if w := m.archiveWait; !w.record.IsZero() && now.Sub(w.since) >= archiveWaitInterval {
		err = fmt.Errorf("group %s is waiting for record %s to be archived, because Redis could still lose it; check the archive and the free space on its disk",
			m.cfg.Group, w.record)
	}
	m.health.set(causeUnarchived, err)
}

func (p *workers) holdUnarchived(deliveries []*delivery) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.unarchived = append(p.unarchived, deliveries...)
}

// unarchivedDeliveries returns the held deliveries. The caller must not modify the slice.
func (p *workers) unarchivedDeliveries() []*delivery {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.unarchived
}

// takeUnarchived removes and returns the n oldest held deliveries.
func (p *workers) takeUnarchived(n int) (taken []*delivery) {
	p.mu.Lock()
	defer p.mu.Unlock()
	taken, p.unarchived = slices.Clip(p.unarchived[:n]), p.unarchived[n:]
	return taken
}
