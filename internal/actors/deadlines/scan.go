package deadlines

import (
	"context"
	"fmt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// keysPerPage is the number of keys that a scan lists with one request.
const keysPerPage = 1000

// scan is the progress of an evaluation of all keys, in the order of the archive's key list. The zero
// value is a completed scan.
type scan struct {
	// rounds is the number of times that the scan has yet to reach the end of the list.
	rounds int
	// after is the key that was evaluated last in this round, or zero.
	after target
	// page contains the keys that follow after, as far as they have been listed.
	page []string
}

func (s scan) isRunning() bool { return s.rounds > 0 }

// restarted returns a scan that will evaluate every key. An unfinished round is completed first, because
// frequent deployments would otherwise keep the scan from ever reaching the last keys.
func (s scan) restarted() scan {
	if s.after.id.IsZero() {
		return scan{rounds: 1}
	}
	return scan{rounds: 2, after: s.after}
}

// listKeys returns from with its next page, or the beginning of the next round if no key is left.
func (s *Scheduler) listKeys(ctx context.Context, from scan) (scan, error) {
	ctx, cancel := context.WithTimeout(ctx, wakeTimeout)
	defer cancel()
	after, err := s.keyOf(ctx, from.after) // the round begins again if that key has been erased
	if err != nil {
		return from, err
	}
	page, err := s.cfg.Archive.Keys(ctx, s.cfg.Stream, "", after, keysPerPage)
	if err != nil {
		return from, fmt.Errorf("cannot list the keys: %w", err)
	}
	if len(page) == 0 {
		return scan{rounds: from.rounds - 1}, nil
	}
	return scan{rounds: from.rounds, after: from.after, page: page}, nil
}

// firstRecord returns the ID of a key's oldest archived record, or zero if the key has none.
func (s *Scheduler) firstRecord(ctx context.Context, key string, atLeast evtlog.ID) (evtlog.ID, error) {
	ctx, cancel := context.WithTimeout(ctx, wakeTimeout)
	defer cancel()
	for r, err := range tier.SkipGaps(ctx, s.cfg.Archive, s.cfg.Stream, archive.Range{Key: key, AtLeast: atLeast}) {
		return r.ID, err
	}
	return evtlog.ID{}, nil
}
