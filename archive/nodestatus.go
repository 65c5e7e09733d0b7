package archive

// NodeStatus is one Raft node's view of itself and of its cluster. See package archive/replica.
type NodeStatus struct {
	// Cluster is the ID of the cluster. It is empty until the node has founded or joined a cluster.
	Cluster string `json:"cluster"`
	// Node is the node's configured name.
	Node string `json:"node"`
	// Member is the ID under which the node currently takes part in Raft.
	Member string `json:"member"`
	// Address is the address at which other nodes reach this node.
	Address string `json:"address"`
	// State is "Waiting" or "Starting" before the node takes part in Raft, and afterwards "Leader",
	// "Follower", "Candidate" or "Shutdown".
	State string `json:"state"`

	// LeaderID is the member ID of the leader, or empty if the node knows of no leader.
	LeaderID string `json:"leader_id"`
	// LeaderAddress is the address of the leader, or empty if the node knows of no leader.
	LeaderAddress string `json:"leader_address"`
	// Term is the current Raft term.
	Term uint64 `json:"term"`
	// Last is the index of the newest Raft log entry that the node has stored.
	Last uint64 `json:"last"`
	// Committed is the index of the newest entry that the node knows to be stored on a majority.
	Committed uint64 `json:"committed"`
	// Applied is the index of the newest entry that is visible to reads on this node.
	Applied uint64 `json:"applied"`
	// Chain is a running SHA-256 hash, in hex, of all records archived up to the index Applied.
	Chain string `json:"chain"`
	// Chains holds the same hash at a few earlier indexes. Nodes that report different hashes for
	// the same index have diverged.
	Chains []ChainPoint `json:"chains,omitempty"`

	// LastContactMS is the number of milliseconds since the node last heard from a leader, or -1 if
	// it never has.
	LastContactMS int64 `json:"last_contact_ms"`
	// Elections counts the changes of leadership since the node started.
	Elections uint64 `json:"elections"`
	// FileBytes is the size of the node's archive file.
	FileBytes uint64 `json:"file_bytes"`
	// ReceivedBytes is the number of bytes received from other members since the node started.
	ReceivedBytes uint64 `json:"received_bytes"`
	// CertificateExpires is the expiry time of the node's TLS certificate in Unix seconds, or 0
	// without TLS.
	CertificateExpires int64 `json:"certificate_expires,omitempty"`
	// Bootstrap is true if the node is configured to found a cluster.
	Bootstrap bool `json:"bootstrap"`

	// Servers lists the members of the cluster.
	Servers []ClusterMember `json:"servers"`
	// Checks holds the results of the node's readiness checks.
	Checks []NodeCheck `json:"checks"`
	// Streams summarises the streams in the node's archive.
	Streams []Stream `json:"streams,omitempty"`
	// Alarms holds the node's most recent alarm messages, oldest first.
	Alarms []string `json:"alarms"`
}

// A ChainPoint is a checkpoint of the running hash over a node's archived records. Compare the
// checkpoints of two nodes to verify that they have archived the same records.
type ChainPoint struct {
	// Sequence is the Raft log index up to which the hash was computed.
	Sequence uint64 `json:"sequence"`
	// Chain is the SHA-256 hash in hex.
	Chain string `json:"chain"`
}

// ClusterMember describes one member of an archive's Raft cluster.
type ClusterMember struct {
	// ID is the member's Raft server ID.
	ID string `json:"id"`
	// Address is the address at which other nodes reach the member.
	Address string `json:"address"`
	// Voter is true if the member votes in elections and counts towards the majority.
	Voter bool `json:"voter"`
	// Silent is true if the member is not responding to the leader. It is always false in the
	// status of a node other than the leader.
	Silent bool `json:"silent"`
}

// NodeCheck is the result of one check in a Raft node's readiness probe.
type NodeCheck struct {
	// Name identifies the check.
	Name string `json:"name"`
	// OK is true if the check passed.
	OK bool `json:"ok"`
	// Required means that the node is not ready if the check fails.
	Required bool `json:"required"`
	// Detail explains why the check failed.
	Detail string `json:"detail,omitempty"`
}
