package replica

import (
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/storage/diskspace"
)

// checkSpace returns an error if the disk is known to have fewer than reserve bytes free.
func (n *Node) checkSpace(reserve uint64) error {
	free, err := n.cfg.free(n.cfg.Dir)
	if err != nil {
		return nil
	}
	if free >= reserve {
		return nil
	}
	return fmt.Errorf("%w: %d bytes are free in %s, but at least %d are required", errSpace, free, n.cfg.Dir, reserve)
}

// watchInterval is the interval of the member's background checks.
const watchInterval = 500 * time.Millisecond

// watchDisk stops the member before the disk fills up, because Raft could then no longer store its
// vote. It also stops a leader whose disk hangs, which would otherwise keep sending heartbeats and
// never be replaced, and a member whose files were deleted.
func (m *member) watchDisk() {
	since := time.Now()
	var applied uint64
	for sleep(m.ctx, watchInterval) {
		if err := m.node.checkSpace(reserveBytes); err != nil {
			m.stop(err)
		}
		if err := m.checkFiles(); errors.Is(err, archive.ErrCorrupt) {
			m.stop(err)
		}
		if now := m.store.State().Sequence; m.pendingProposals.Load() == 0 || now != applied {
			since = time.Now()
			applied = now
		} else if time.Since(since) > m.node.cfg.stallLimit {
			m.stop(fmt.Errorf("node %s: %w", m.node.cfg.Name, errStalled))
		}
	}
}

// checkFiles returns an error that wraps archive.ErrCorrupt if the next start would not find the
// member's files.
func (m *member) checkFiles() error {
	if m.node.isMissing(raftFile) {
		return fmt.Errorf("%w: %s was deleted or moved while it was open", archive.ErrCorrupt, m.node.path(raftFile))
	}
	return m.store.Err()
}

// freeSpace returns the free bytes of a directory's disk. If the system cannot report them, the space
// counts as unlimited, and a full disk rejects writes.
func freeSpace(dir string) (uint64, error) {
	space, err := diskspace.Of(dir)
	if errors.Is(err, errors.ErrUnsupported) {
		return math.MaxUint64, nil
	}
	return space.Free, err
}
