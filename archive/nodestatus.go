package archive

// NodeStatus is what one node of package archive/replica reports about itself and its cluster.
type NodeStatus struct {
	// Cluster is the cluster's id, empty while the node belongs to none.
	Cluster string `json:"cluster"`
	// Node is the configured name, Member the id of its present member.
	Node    string `json:"node"`
	Member  string `json:"member"`
	Address string `json:"address"`
	// State is Waiting or Starting before the node takes part in raft, and then Leader, Follower,
	// Candidate or Shutdown.
	State string `json:"state"`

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

	Servers []ClusterMember `json:"servers"`
	Checks  []NodeCheck     `json:"checks"`
	Streams []Stream        `json:"streams,omitempty"`
	// Alarms are the last ones, oldest first.
	Alarms []string `json:"alarms"`
}

// ChainPoint is the hash over all commits up to an entry.
type ChainPoint struct {
	Sequence uint64 `json:"sequence"`
	Chain    string `json:"chain"`
}

// ClusterMember is one member of a cluster.
type ClusterMember struct {
	ID      string `json:"id"`
	Address string `json:"address"`
	Voter   bool   `json:"voter"`
	// Silent is true if the leader gets no reply from the member. Other nodes do
	// not know and say false.
	Silent bool `json:"silent"`
}

// NodeCheck is one line of a node's readiness probe.
type NodeCheck struct {
	Name string `json:"name"`
	OK   bool   `json:"ok"`
	// Required means that the node is not ready if the check fails.
	Required bool `json:"required"`
	// Detail says why the check fails.
	Detail string `json:"detail,omitempty"`
}
