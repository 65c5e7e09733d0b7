package replica

import (
	"errors"
	"fmt"
	"time"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/logfile"
	"github.com/evtlog/evtlog/internal/replica/api"
)

var (
	errSpace   = errors.New("the disk is nearly full")
	errStalled = errors.New("appends wait, but none gets through; the disk may hang")
	errPort    = errors.New("the port is closed")
)

// kindOf returns the kind of an alarm.
func kindOf(err error) string {
	switch {
	case errors.Is(err, api.ErrRemoved):
		return "removed"
	case errors.Is(err, archive.ErrCorrupt):
		return "corrupt"
	case errors.Is(err, errStalled), errors.Is(err, errTransferHangs):
		return "stalled"
	case errors.Is(err, errSpace), errors.Is(err, logfile.ErrFull):
		return "disk"
	case errors.Is(err, errPort), errors.Is(err, errUnreachable):
		return "port"
	}
	return "failed"
}

// checkSpace returns an error if less than reserve bytes are free on the disk.
func (n *Node) checkSpace(reserve uint64) error {
	free, err := n.cfg.free(n.cfg.Dir)
	if err != nil || free >= reserve {
		return nil
	}
	return fmt.Errorf("replica: %w: %d bytes are free in %s, %d are kept in reserve", errSpace, free, n.cfg.Dir, reserve)
}

// watchEvery is the time between two checks of the disk.
const watchEvery = 500 * time.Millisecond

// watch ends the member before the disk is full, since raft could not keep its
// vote then. It also ends a leader whose disk hangs: that one would still send
// heartbeats, so no election would replace it.
func (m *member) watch() {
	since, applied := time.Now(), uint64(0)
	for sleep(m.ctx, watchEvery) {
		if err := m.n.checkSpace(reserveBytes); err != nil {
			m.end(err)
		}
		if now := m.vol.State().Sequence; m.waiting.Load() == 0 || now != applied {
			since, applied = time.Now(), now
		} else if time.Since(since) > m.n.cfg.stallLimit {
			m.end(fmt.Errorf("replica: node %s: %w", m.n.cfg.Name, errStalled))
		}
	}
}
