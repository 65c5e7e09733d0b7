package replica

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/evtlog/evtlog/internal/storage/replicaapi"
)

var (
	errTransferHangs = errors.New("restarting Raft because a stuck leadership transfer is blocking all appends")
	errUnreachable   = errors.New("giving up leadership because the other nodes cannot connect to this node's port")
)

// transfer hands the leadership to the given voter, or to any up-to-date voter if id is empty, and
// returns the new leader's ID. A failure wraps replicaapi.ErrMembership so that clients do not
// retry, because each attempt blocks appends.
func (m *member) transfer(ctx context.Context, id string) (string, error) {
	candidates, err := successors(m.servers(), m.id, id)
	if err != nil {
		return "", err
	}
	if string(candidates[0].ID) == m.id {
		return m.id, nil
	}
	to, err := m.firstReady(ctx, candidates)
	if err == nil {
		err = m.transferTo(ctx, to)
	}
	switch {
	case errors.Is(err, raft.ErrNotLeader):
		return "", &replicaapi.NotLeaderError{}
	case err != nil:
		return "", fmt.Errorf(`cannot transfer leadership from %s: %w: %w; run "evtlog archive status" to check the nodes`, m.id, replicaapi.ErrMembership, err)
	}
	for sleep(ctx, 5*time.Millisecond) {
		if lead := m.notLeader(); lead != nil && lead.LeaderID != "" {
			return lead.LeaderID, nil
		}
	}
	return "", fmt.Errorf("leadership transfer has not produced a new leader yet: %w", ctx.Err())
}

// firstReady asks all candidates for their status, and returns the first that can take over.
func (m *member) firstReady(ctx context.Context, candidates []raft.Server) (_ raft.Server, err error) {
	ctx, cancel := context.WithTimeout(ctx, 2*m.node.cfg.electionTimeout)
	defer cancel()
	committed := m.raft.CommitIndex()
	ready := make(chan raft.Server, len(candidates))
	failed := make(chan error, len(candidates))
	for _, s := range candidates {
		go func() {
			st, err := m.node.server.status(ctx, hostOf(s.Address))
			if err == nil {
				err = checkSuccessor(s, st, committed, m.node.cfg.electionTimeout)
			}
			if err != nil {
				failed <- err
				return
			}
			ready <- s
		}()
	}
	for range candidates {
		select {
		case s := <-ready:
			return s, nil
		case cause := <-failed:
			err = errors.Join(err, cause)
		}
	}
	return raft.Server{}, err
}

func (m *member) transferTo(ctx context.Context, to raft.Server) error {
	defer m.transfers.Add(1)
	return await(ctx, func() raft.Future { return m.raft.LeadershipTransferToServer(to.ID, to.Address) })
}

// handOver transfers the leadership before this member stops leading, which is much faster than an
// election after a timeout.
func (m *member) handOver(ctx context.Context) {
	if !m.leadsOthers() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, 2*m.node.cfg.electionTimeout)
	defer cancel()
	if _, err := m.transfer(ctx, ""); err != nil && m.leadsOthers() {
		m.node.cfg.Logger.Warn("leadership transfer failed", "node", m.node.cfg.Name, "err", err)
	}
}

// leadsOthers reports whether m is the leader of a cluster with more than one voter.
func (m *member) leadsOthers() bool {
	_, err := successors(m.servers(), m.id, "")
	return err == nil && m.raft.State() == raft.Leader
}

// watchTransfers restarts the member if a leadership transfer hangs. Raft 1.7.3 can wait forever
// for a target that has stopped responding, and then rejects every entry, even in later terms.
func (m *member) watchTransfers() {
	since := time.Now()
	var ended uint64
	for sleep(m.ctx, watchInterval) {
		var err error
		if made := m.transfers.Load(); made != ended {
			err = await(m.ctx, func() raft.Future { return m.raft.Barrier(enqueueTimeout) })
			if err == nil {
				ended = made
			}
		}
		if !errors.Is(err, raft.ErrLeadershipTransferInProgress) {
			since = time.Now()
		} else if time.Since(since) > m.node.cfg.stallLimit {
			m.stop(fmt.Errorf("node %s: %w", m.node.cfg.Name, errTransferHangs))
		}
	}
}

// watchPort hands the leadership over if the other members' periodic Join calls stop arriving. The
// leader dials its followers, so Raft would never replace a leader whose own port is unreachable.
func (m *member) watchPort() {
	since := time.Now()
	for sleep(m.ctx, watchInterval) {
		called := m.contactedByPeer.Swap(false)
		if called || !m.leadsOthers() {
			since = time.Now()
		} else if time.Since(since) > m.node.cfg.unreachableLimit {
			m.node.alarm(fmt.Errorf("node %s at %s: %w", m.node.cfg.Name, m.node.address, errUnreachable))
			m.handOver(m.ctx)
			since = time.Now()
		}
	}
}
