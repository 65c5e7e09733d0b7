package replica

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/commit"
	"github.com/evtlog/evtlog/internal/replica/api"
)

// watermark returns a stream's watermark, at least as new as every append that was
// answered before the call. Only the leader knows it: it makes sure that it still
// leads, and then waits for the commits that its log holds by now.
func (m *member) watermark(ctx context.Context, stream evtlog.StreamName) (evtid.ID, error) {
	if lead := m.notLeader(); lead != nil {
		return evtid.ID{}, lead
	}
	switch err := await(ctx, m.raft.VerifyLeader); {
	case ctx.Err() != nil:
		return evtid.ID{}, fmt.Errorf("replica: watermark of %s: %w", stream, ctx.Err())
	case err != nil:
		return evtid.ID{}, &api.NotLeaderError{}
	}
	last, err := m.vol.LastCommit()
	if err != nil {
		return evtid.ID{}, err
	}
	for {
		moved := m.vol.Moved()
		if m.vol.State().Sequence >= last {
			return m.vol.Watermark(ctx, stream)
		}
		if lead := m.notLeader(); lead != nil {
			return evtid.ID{}, lead
		}
		select {
		case <-moved:
		case <-time.After(electionTimeout): // it may lead no more
		case <-m.ctx.Done():
			return evtid.ID{}, fmt.Errorf("replica: watermark of %s: %w", stream, api.ErrNotReady)
		case <-ctx.Done():
			return evtid.ID{}, fmt.Errorf("replica: watermark of %s: %w", stream, ctx.Err())
		}
	}
}

// read returns the commits of a range from this node's file, once it has reached
// r.AtLeast. Damage that no other node can repair ends the member.
func (m *member) read(ctx context.Context, stream evtlog.StreamName, r archive.Range) iter.Seq2[commit.Commit, error] {
	return func(yield func(commit.Commit, error) bool) {
		for c, err := range m.vol.Commits(ctx, stream, r) {
			m.endIfDamaged(err)
			if !yield(c, err) {
				return
			}
		}
	}
}

// entry returns the stored bytes of an entry, for a node whose own is damaged.
func (m *member) entry(sequence uint64) ([]byte, error) {
	if applied := m.vol.State().Sequence; sequence > applied {
		return nil, fmt.Errorf("replica: entry %d: %w: only %d are applied", sequence, api.ErrNotReady, applied)
	}
	return m.vol.Raw(sequence)
}

// verify checks everything that the node keeps.
func (m *member) verify(ctx context.Context) (archive.Report, error) {
	found, err := m.vol.Verify(ctx)
	m.endIfDamaged(err)
	return found, err
}

// endIfDamaged ends the member if err reports damage, and other members could replace its
// files. The only member of a cluster continues with the undamaged entries.
func (m *member) endIfDamaged(err error) {
	if errors.Is(err, archive.ErrCorrupt) && len(m.servers()) > 1 {
		m.end(err)
	}
}
