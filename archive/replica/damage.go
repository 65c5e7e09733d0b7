package replica

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/hashicorp/raft"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/storage/logfile"
	pb "github.com/evtlog/evtlog/internal/storage/replicapb"
)

// withNextStep adds to an error that reports damage how the node can rejoin the cluster. It returns
// other errors unchanged. peers are the addresses of the other members, as far as they are known.
//
// The node does not take this step by itself: its files may have the only copy of a record.
func (n *Node) withNextStep(err error, peers []string) error {
	if !errors.Is(err, archive.ErrCorrupt) {
		return err
	}
	dir := filepath.Clean(n.cfg.Dir)
	others := cmp.Or(strings.Join(peers, ","), "OTHER-NODES")
	return fmt.Errorf("%w. Node %s has stopped and keeps its files. If `evtlog archive status --nodes %s` shows a leader, "+
		"run `mv %s %s.damaged` and start the node with `--peers %s`: it then copies the archive. "+
		"If not, start the other nodes first, or see \"A damaged file\" in docs/operations-archive.md",
		err, n.cfg.Name, others, dir, dir, others)
}

// fetchEntry gets an entry from the other members, for a damaged one.
func (m *member) fetchEntry(peers []string, sequence uint64) ([]byte, error) {
	err := errors.New("there is no other member")
	for _, address := range peers {
		ctx, cancel := context.WithTimeout(m.ctx, transportTimeout)
		res, fetchErr := ask(ctx, m.n.server.stubs.Node(address).Entry, m.cluster, &pb.EntryRequest{Sequence: sequence})
		cancel()
		if fetchErr == nil {
			m.n.cfg.Logger.Warn("a damaged entry was replaced", "node", m.n.cfg.Name, "entry", sequence, "from", address)
			return res.GetData(), nil
		}
		err = errors.Join(err, fmt.Errorf("%s: %w", address, fetchErr))
	}
	return nil, err
}

// peers returns the addresses of the other members.
func (m *member) peers() []string {
	if m.raft == nil {
		return m.n.cfg.Peers
	}
	return m.othersIn(m.servers())
}

func (m *member) othersIn(servers []raft.Server) (addresses []string) {
	for _, s := range servers {
		if string(s.ID) != m.id {
			addresses = append(addresses, hostOf(s.Address))
		}
	}
	return addresses
}

// compareChains regularly checks whether the other nodes have the same content.
func (m *member) compareChains() {
	for sleep(m.ctx, m.n.cfg.compareEvery) {
		var others []archive.NodeStatus
		for _, address := range m.peers() {
			if st, err := m.n.server.status(m.ctx, address); err == nil {
				others = append(others, st)
			}
		}
		if at, bad := contradicted(others, len(m.servers()), m.chainAt); bad {
			m.end(fmt.Errorf("replica: node %s differs from the majority at entry %d: %w", m.n.cfg.Name, at, archive.ErrCorrupt))
		}
	}
}

// chainAt returns the chain as a status has it, "" if this member does not have it.
func (m *member) chainAt(sequence uint64) string {
	chain, _ := m.vol.ChainAt(sequence) // a damaged file shows in other ways
	return hex.EncodeToString(chain)
}

// contradicted reports whether a majority of the members agrees on another chain
// than ours, and at which sequence.
func contradicted(others []archive.NodeStatus, members int, ours func(uint64) string) (sequence uint64, bad bool) {
	votes := map[archive.ChainPoint]int{}
	for _, st := range others {
		for _, p := range st.Chains {
			votes[p]++
			if own := ours(p.Sequence); own != "" && own != p.Chain && votes[p] > members/2 {
				return p.Sequence, true
			}
		}
	}
	return 0, false
}

// chainPoints is how many points a status holds.
const chainPoints = 4

// chains returns the newest stored chains, for the status.
func (m *member) chains() (points []*pb.ChainPoint) {
	newest := m.vol.State().Sequence / logfile.ChainEvery
	for i := newest; i > 0 && i+chainPoints > newest; i-- {
		if chain, err := m.vol.ChainAt(i * logfile.ChainEvery); err == nil && chain != nil {
			points = append(points, &pb.ChainPoint{Sequence: i * logfile.ChainEvery, Chain: chain})
		}
	}
	return points
}
