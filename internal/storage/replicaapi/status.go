package replicaapi

import (
	"encoding/hex"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/storage/block"
	pb "github.com/evtlog/evtlog/internal/storage/replicapb"
)

// These are values of archive.NodeStatus.State. Raft also reports Follower, Candidate and Shutdown.
const (
	// Waiting means that the node has no data and is looking for its cluster.
	Waiting = "Waiting"
	// Starting means that Raft is not running, because the node is opening its files, is waiting
	// for disk space, or has stopped.
	Starting = "Starting"
	Leader   = "Leader"
)

// StreamsCheck names a check that appears in a status only if the node could not list its streams.
const StreamsCheck = "streams"

// StatusFromWire converts a status message to the public type.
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
		// An ID that does not parse is shown as none.
		w, _ := IDFromWire(s.GetWatermark())
		f, _ := block.DecodeFloor(s.GetFloor())
		st.Streams = append(st.Streams, archive.Stream{Name: evtlog.StreamName(s.GetName()), Records: s.GetRecords(), Watermark: w, Floor: f})
	}
	return st
}
