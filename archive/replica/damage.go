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
	"github.com/evtlog/evtlog/internal/storage/filestore"
	pb "github.com/evtlog/evtlog/internal/storage/replicapb"
)

// withRepairAdvice appends instructions for rejoining the cluster to an error that reports
// corruption, and returns other errors unchanged. peers are the known addresses of the other
// members.
//
// The node does not discard its files automatically, because they may contain the only copy of a
// record.
func (n *Node) withRepairAdvice(err error, peers []string) error {
	if !errors.Is(err, archive.ErrCorrupt) {
		return err
	}
	dir := filepath.Clean(n.cfg.Dir)
	others := cmp.Or(strings.Join(peers, ","), "OTHER-NODES")
	remedy := fmt.Sprintf("if `evtlog archive status --nodes %[1]s` shows a leader, run `mv %[2]s %[2]s.damaged` "+
		"and start the node with `--peers %[1]s` so that it copies the archive "+
		"(otherwise start the other nodes first, or see docs/operate/archive-cluster.md)", others, dir)
	return filestore.WithRemedy(fmt.Errorf("node %s has stopped and kept its files: %w", n.cfg.Name, err), remedy)
}

// fetchEntry fetches a log entry from another member, to replace a corrupt local copy.
func (m *member) fetchEntry(peers []string, sequence uint64) ([]byte, error) {
	err := errors.New("no other member provided a copy")
	for _, address := range peers {
		ctx, cancel := context.WithTimeout(m.ctx, transportTimeout)
		res, fetchErr := callNode(ctx, m.node.server.stubs.Node(address).Entry, m.cluster, &pb.EntryRequest{Sequence: sequence})
		cancel()
		if fetchErr == nil {
			m.node.cfg.Logger.Warn("replaced a damaged entry with another node's copy", "node", m.node.cfg.Name, "entry", sequence, "from", address)
			return res.GetData(), nil
		}
		err = errors.Join(err, fmt.Errorf("%s: %w", address, fetchErr))
	}
	return nil, err
}

// peers returns the addresses of the other members.
func (m *member) peers() []string {
	if m.raft == nil {
		return m.node.cfg.Peers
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

// compareChains periodically compares this member's hash chain, a running hash of all log entries,
// with those of the other members. If a majority disagrees, this member's file has diverged, and
// the member stops.
func (m *member) compareChains() {
	for sleep(m.ctx, m.node.cfg.compareInterval) {
		var others []archive.NodeStatus
		for _, address := range m.peers() {
			if st, err := m.node.server.status(m.ctx, address); err == nil {
				others = append(others, st)
			}
		}
		if at, bad := majorityDisagrees(others, len(m.servers()), m.chainAt); bad {
			m.stop(fmt.Errorf("%w: node %s differs from the majority at entry %d", archive.ErrCorrupt, m.node.cfg.Name, at))
		}
	}
}

// chainAt returns the hexadecimal hash of the log up to sequence, or "" if none is stored there.
func (m *member) chainAt(sequence uint64) string {
	chain, _ := m.store.ChainAt(sequence) // corruption is reported by reads
	return hex.EncodeToString(chain)
}

// majorityDisagrees reports whether a majority of the members shares a hash that differs from ours,
// and at which log index.
func majorityDisagrees(others []archive.NodeStatus, members int, ours func(uint64) string) (sequence uint64, bad bool) {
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

// chainPoints is the number of hashes that a node's status includes.
const chainPoints = 4

// recentChainPoints returns the newest stored hashes of the log, for other members to compare.
func (m *member) recentChainPoints() (points []*pb.ChainPoint) {
	newest := m.store.State().Sequence / filestore.ChainInterval
	for i := newest; i > 0 && i+chainPoints > newest; i-- {
		if chain, err := m.store.ChainAt(i * filestore.ChainInterval); err == nil && chain != nil {
			points = append(points, &pb.ChainPoint{Sequence: i * filestore.ChainInterval, Chain: chain})
		}
	}
	return points
}
