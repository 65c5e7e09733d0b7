package replica

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/storage/block"
	"github.com/evtlog/evtlog/internal/storage/filestore"
	"github.com/evtlog/evtlog/internal/storage/replicaapi"
	pb "github.com/evtlog/evtlog/internal/storage/replicapb"
)

// clusterID returns the ID of the node's cluster, "" while it has none.
func (n *Node) clusterID() string {
	if m := n.current.Load(); m != nil {
		return m.cluster
	}
	return ""
}

// Status returns this node's view of itself and of the cluster, including its health checks and its
// streams. It contacts no other node, so a follower's view may be slightly out of date.
func (n *Node) Status() archive.NodeStatus { return replicaapi.StatusFromWire(n.status(true)) }

func (n *Node) status(streams bool) *pb.StatusResponse {
	s := n.server
	st := &pb.StatusResponse{
		Node: n.cfg.Name, Address: n.address, State: replicaapi.Starting, LastContactMs: -1,
		Bootstrap: n.cfg.Bootstrap, Checks: n.checks(), Alarms: n.alarms.list(),
		ReceivedBytes: s.received.Load(), Chain: make([]byte, sha256.Size),
	}
	if s.waiting.Load() {
		st.State = replicaapi.Waiting
	}
	if s.creds.cert != nil {
		expires, _ := s.creds.cert.Check()
		st.CertificateExpires = expires.Unix()
	}
	if info, err := os.Stat(n.path(archiveFile)); err == nil {
		st.FileBytes = uint64(info.Size())
	}
	m := n.current.Load()
	if m == nil {
		return st
	}
	st.Cluster, st.Member = m.cluster, m.id
	st.Applied, st.Chain = m.applied()
	st.Chains = m.recentChainPoints()
	if streams {
		list, err := m.store.Streams()
		if err != nil {
			st.Checks = append(st.Checks, &pb.Check{Name: replicaapi.StreamsCheck, Detail: err.Error()})
		}
		for _, v := range list {
			st.Streams = append(st.Streams, &pb.Stream{
				Name: v.Name.String(), Records: v.Records, Watermark: v.Watermark.String(), Floor: block.EncodeFloor(v.Floor),
			})
		}
	}
	n.addRaft(st, m)
	return st
}

func (n *Node) addRaft(st *pb.StatusResponse, m *member) {
	st.State = m.raft.State().String()
	address, leader := m.raft.LeaderWithID()
	st.LeaderId, st.LeaderAddress = string(leader), hostOf(address)
	st.Term, st.Last, st.Committed = m.raft.CurrentTerm(), m.raft.LastIndex(), m.raft.CommitIndex()
	if st.State == replicaapi.Leader {
		st.LastContactMs = 0
	} else if at := m.raft.LastContact(); !at.IsZero() {
		st.LastContactMs = time.Since(at).Milliseconds()
	}
	st.Elections = n.server.peerWatch.elections.Load()
	for _, s := range m.servers() {
		_, silent := n.server.peerWatch.unresponsive.Load(s.ID)
		st.Servers = append(st.Servers, &pb.Server{Id: string(s.ID), Address: hostOf(s.Address), Voter: s.Suffrage == raft.Voter, Silent: silent})
	}
}

// applied returns the highest applied log index and the hash chain at that index. The index can be
// ahead of the file's, because Raft does not pass a new leader's no-op entry to the state machine.
func (m *member) applied() (index uint64, chain []byte) {
	committed := m.raft.CommitIndex()
	newest, err := m.store.LastCommand()
	state := m.store.State()
	allBlocksApplied := err == nil && state.Sequence >= newest
	if !allBlocksApplied {
		return state.Sequence, state.Chain[:]
	}
	return max(state.Sequence, committed), state.Chain[:]
}

// checks runs the health checks that /livez, /readyz and the status report.
func (n *Node) checks() []*pb.Check {
	check := func(name string, required bool, failure error) *pb.Check {
		c := &pb.Check{Name: name, Ok: failure == nil, Required: required}
		if failure != nil {
			c.Detail = failure.Error()
		}
		return c
	}
	m, err := n.member()
	checks := []*pb.Check{check("serving", true, err)}
	if cert := n.server.creds.cert; cert != nil {
		_, err := cert.Check()
		checks = append(checks, check("certificate", false, err))
	}
	if err != nil {
		return checks
	}
	var leader, behind, vote error
	if _, id := m.raft.LeaderWithID(); id == "" {
		leader = errors.New("no leader is known")
	}
	applied, _ := m.applied()
	if committed := m.raft.CommitIndex(); applied == 0 || applied+maxLagEntries < committed {
		behind = fmt.Errorf("only %d of %d entries have been applied", applied, committed)
	}
	me, err := findMember(m.servers(), m.id)
	hasJoined := err == nil && (me.Suffrage == raft.Voter || n.cfg.NonVoter)
	if !hasJoined {
		vote = errors.New("the node is not a voter yet")
	}
	return append(checks, check("leader", true, leader), check("caught-up", true, behind), check("member", false, vote))
}

// formatProbe formats checks as "[+]name ok" or "[-]name failed" lines. ok is false if a required
// check failed. The reasons are omitted, because probes are not authenticated.
func formatProbe(checks []*pb.Check) (lines string, ok bool) {
	var b strings.Builder
	ok = true
	for _, c := range checks {
		if c.GetOk() {
			fmt.Fprintf(&b, "[+]%s ok\n", c.GetName())
			continue
		}
		fmt.Fprintf(&b, "[-]%s failed\n", c.GetName())
		ok = ok && !c.GetRequired()
	}
	return b.String(), ok
}

// writeProbe replies to a probe. If strict, a required check that fails makes it a
// 503.
func writeProbe(w http.ResponseWriter, checks []*pb.Check, strict bool) {
	lines, ok := formatProbe(checks)
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	if strict && !ok {
		w.WriteHeader(http.StatusServiceUnavailable)
	}
	// A write error only means that the caller has disconnected.
	_, _ = w.Write([]byte(lines))
}

var (
	errSpace   = errors.New("the disk is nearly full")
	errStalled = errors.New("appends are stalled, possibly because the disk is unresponsive")
	errPort    = errors.New("the node stopped accepting connections")
)

// alarmKind returns the kind of an alarm.
func alarmKind(err error) string {
	switch {
	case errors.Is(err, replicaapi.ErrRemoved):
		return "removed"
	case errors.Is(err, archive.ErrCorrupt):
		return "corrupt"
	case errors.Is(err, errStalled), errors.Is(err, errTransferHangs):
		return "stalled"
	case errors.Is(err, errSpace), errors.Is(err, filestore.ErrFull):
		return "disk"
	case errors.Is(err, errPort), errors.Is(err, errUnreachable):
		return "port"
	}
	return "failed"
}
