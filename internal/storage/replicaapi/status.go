package replicaapi

import (
	"encoding/hex"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/storage/block"
	pb "github.com/evtlog/evtlog/internal/storage/replicapb"
)

// States of a node that has no part in raft yet. The others are raft's own:
// Leader, Follower, Candidate, Shutdown.
const (
	// Waiting: the directory is empty, and the node looks for its cluster.
	Waiting = "Waiting"
	// Starting: the node opens its file, waits for disk space, or has ended.
	Starting = "Starting"
	Leader   = "Leader"
)

// StatusFromWire returns the status of a message.
func StatusFromWire(m *pb.StatusResponse) archive.NodeStatus {
	st := archive.NodeStatus{
		Cluster: m.GetCluster(), Node: m.GetNode(), Member: m.GetMember(), Address: m.GetAddress(), State: m.GetState(),
		LeaderID: m.GetLeaderId(), LeaderAddress: m.GetLeaderAddress(), Term: m.GetTerm(),
		Last: m.GetLast(), Committed: m.GetCommitted(), Applied: m.GetApplied(), Chain: hex.EncodeToString(m.GetChain()),
		LastContactMS: m.GetLastContactMs(), Elections: m.GetElections(), FileBytes: m.GetFileBytes(), ReceivedBytes: m.GetReceivedBytes(),
		CertificateExpires: m.GetCertificateExpires(), Bootstrap: m.GetBootstrap(),
		Servers: []archive.ClusterMember{}, Checks: []archive.NodeCheck{}, Alarms: append([]string{}, m.GetAlarms()...), // lists in JSON, not null
	}
	for _, c := range m.GetChains() {
		st.Chains = append(st.Chains, archive.ChainPoint{Sequence: c.GetSequence(), Chain: hex.EncodeToString(c.GetChain())})
	}
	for _, s := range m.GetServers() {
		st.Servers = append(st.Servers, archive.ClusterMember{ID: s.GetId(), Address: s.GetAddress(), Voter: s.GetVoter(), Silent: s.GetSilent()})
	}
	for _, c := range m.GetChecks() {
		st.Checks = append(st.Checks, archive.NodeCheck{Name: c.GetName(), OK: c.GetOk(), Required: c.GetRequired(), Detail: c.GetDetail()})
	}
	for _, s := range m.GetStreams() {
		// An id that does not parse is shown as none.
		w, _ := IDFromWire(s.GetWatermark())
		f, _ := block.DecodeFloor(s.GetFloor())
		st.Streams = append(st.Streams, archive.Stream{Name: evtlog.StreamName(s.GetName()), Records: s.GetRecords(), Watermark: w, Floor: f})
	}
	return st
}
