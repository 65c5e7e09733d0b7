package api

import (
	"encoding/hex"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/commit"
	pb "github.com/evtlog/evtlog/internal/replica/replicapb"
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

// Status is what one node reports about itself and its cluster.
type Status struct {
	// Cluster is the cluster's id, empty while the node belongs to none.
	Cluster string `json:"cluster"`
	// Node is the configured name, Member the id of its present member.
	Node    string `json:"node"`
	Member  string `json:"member"`
	Address string `json:"address"`
	State   string `json:"state"`

	LeaderID      string `json:"leader_id"`
	LeaderAddress string `json:"leader_address"`
	Term          uint64 `json:"term"`
	// Last, Committed and Applied are the newest entries of the log that the node
	// has stored, knows to be on a majority, and has applied.
	Last      uint64 `json:"last"`
	Committed uint64 `json:"committed"`
	Applied   uint64 `json:"applied"`
	// Chain is the SHA-256 over all commits up to Applied, in hex. Chains has it for a few
	// earlier entries: it is the same on every node.
	Chain  string       `json:"chain"`
	Chains []ChainPoint `json:"chains,omitempty"`

	// LastContactMS is the time since the leader was heard, -1 if never.
	LastContactMS int64 `json:"last_contact_ms"`
	// Elections counts the changes of leadership since the node started.
	Elections uint64 `json:"elections"`
	FileBytes uint64 `json:"file_bytes"`
	// ReceivedBytes counts what the other members have sent since the node started.
	ReceivedBytes uint64 `json:"received_bytes"`
	// CertificateExpires is in Unix seconds, 0 without TLS.
	CertificateExpires int64 `json:"certificate_expires,omitempty"`
	// Bootstrap is true if the node is configured to found a cluster.
	Bootstrap bool `json:"bootstrap"`

	Servers []Server         `json:"servers"`
	Checks  []Check          `json:"checks"`
	Streams []archive.Stream `json:"streams,omitempty"`
	// Alarms are the last ones, oldest first.
	Alarms []string `json:"alarms"`
}

// ChainPoint is the hash over all commits up to an entry.
type ChainPoint struct {
	Sequence uint64 `json:"sequence"`
	Chain    string `json:"chain"`
}

// Server is one member of a cluster.
type Server struct {
	ID      string `json:"id"`
	Address string `json:"address"`
	Voter   bool   `json:"voter"`
	// Silent is true if the leader gets no reply from the member. Other nodes do
	// not know and say false.
	Silent bool `json:"silent"`
}

// Check is one line of the readiness probe.
type Check struct {
	Name string `json:"name"`
	OK   bool   `json:"ok"`
	// Required means that the node is not ready if the check fails.
	Required bool `json:"required"`
	// Detail says why the check fails.
	Detail string `json:"detail,omitempty"`
}

// StatusFromWire returns the status of a message.
func StatusFromWire(m *pb.StatusResponse) Status {
	st := Status{
		Cluster: m.GetCluster(), Node: m.GetNode(), Member: m.GetMember(), Address: m.GetAddress(), State: m.GetState(),
		LeaderID: m.GetLeaderId(), LeaderAddress: m.GetLeaderAddress(), Term: m.GetTerm(),
		Last: m.GetLast(), Committed: m.GetCommitted(), Applied: m.GetApplied(), Chain: hex.EncodeToString(m.GetChain()),
		LastContactMS: m.GetLastContactMs(), Elections: m.GetElections(), FileBytes: m.GetFileBytes(), ReceivedBytes: m.GetReceivedBytes(),
		CertificateExpires: m.GetCertificateExpires(), Bootstrap: m.GetBootstrap(),
		Servers: []Server{}, Checks: []Check{}, Alarms: append([]string{}, m.GetAlarms()...), // lists in JSON, not null
	}
	for _, c := range m.GetChains() {
		st.Chains = append(st.Chains, ChainPoint{c.GetSequence(), hex.EncodeToString(c.GetChain())})
	}
	for _, s := range m.GetServers() {
		st.Servers = append(st.Servers, Server{ID: s.GetId(), Address: s.GetAddress(), Voter: s.GetVoter(), Silent: s.GetSilent()})
	}
	for _, c := range m.GetChecks() {
		st.Checks = append(st.Checks, Check{Name: c.GetName(), OK: c.GetOk(), Required: c.GetRequired(), Detail: c.GetDetail()})
	}
	for _, s := range m.GetStreams() {
		// An id that does not parse is shown as none.
		w, _ := IDFromWire(s.GetWatermark())
		f, _ := commit.DecodeFloor(s.GetFloor())
		st.Streams = append(st.Streams, archive.Stream{Name: evtlog.StreamName(s.GetName()), Records: s.GetRecords(), Watermark: w, Floor: f})
	}
	return st
}
