package metrics

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/storage/replicaapi"
)

// archiveMetrics lists the metrics that NewArchive collects.
var archiveMetrics metricSet

var (
	isLeader      = archiveMetrics.define(gauge, "raft_is_leader", "Whether this node is the Raft leader (1) or not (0).")
	term          = archiveMetrics.define(gauge, "raft_term", "Current Raft term of this node.")
	lastIndex     = archiveMetrics.define(gauge, "raft_last_index", "Index of the newest entry in this node's Raft log.")
	commitIndex   = archiveMetrics.define(gauge, "raft_commit_index", "Index of the newest Raft entry that this node knows to be committed.")
	appliedIndex  = archiveMetrics.define(gauge, "raft_applied_index", "Index of the newest Raft entry that this node has applied.")
	lastContact   = archiveMetrics.define(gauge, "raft_last_contact_seconds", "Time since the last contact with the leader. Absent on the leader and before the first contact.")
	leaderChanges = archiveMetrics.define(counter, "raft_leader_changes_total", "Number of leader changes since this node started.")
	members       = archiveMetrics.define(gauge, "raft_members", "Number of Raft members known to this node. The kind is voter or nonvoter.", "kind")
	peerUp        = archiveMetrics.define(gauge, "raft_peer_up", "Whether the Raft member responds to the leader (1) or not (0). Only the leader reports this metric.", "member")
	fileBytes     = archiveMetrics.define(gauge, "archive_file_bytes", "Size of the archive file.")
	received      = archiveMetrics.define(counter, "raft_received_bytes_total", "Number of bytes received from other Raft members.")
	certificate   = archiveMetrics.define(gauge, "archive_certificate_expiry_timestamp_seconds", "Unix time at which the node's TLS certificate expires. Absent without TLS.")
	checkOK       = archiveMetrics.define(gauge, "archive_check_ok", "Whether the node's health check passes (1) or not (0).", "check")
	recordCount   = archiveMetrics.define(gauge, "archive_records", "Number of records in this node's archive file.", "stream")
	watermarkTime = archiveMetrics.define(gauge, "archive_watermark_timestamp_seconds", "Unix time of the newest archived record.", "stream")
)

// NewArchive returns a Prometheus collector for one node of a replicated (Raft) archive. The
// collector calls status on every scrape. Pass the Status method of a replica.Node.
func NewArchive(status func() archive.NodeStatus) prometheus.Collector {
	return archiveCollector(status)
}

type archiveCollector func() archive.NodeStatus

// Describe implements prometheus.Collector.
func (c archiveCollector) Describe(ch chan<- *prometheus.Desc) { archiveMetrics.describe(ch) }

// Collect implements prometheus.Collector.
func (c archiveCollector) Collect(ch chan<- prometheus.Metric) {
	st, s := c(), newSamples(nil)
	leads := st.State == replicaapi.Leader
	s.add(isLeader, boolToFloat(leads))
	s.add(term, float64(st.Term))
	s.add(lastIndex, float64(st.Last))
	s.add(commitIndex, float64(st.Committed))
	s.add(appliedIndex, float64(st.Applied))
	s.add(fileBytes, float64(st.FileBytes))
	s.add(leaderChanges, float64(st.Elections))
	s.add(received, float64(st.ReceivedBytes))
	if st.LastContactMS >= 0 && !leads {
		s.add(lastContact, float64(st.LastContactMS)/1000)
	}
	if st.CertificateExpires != 0 {
		s.add(certificate, float64(st.CertificateExpires))
	}
	s.add(members, 0, "voter")
	s.add(members, 0, "nonvoter")
	for _, server := range st.Servers {
		s.add(members, boolToFloat(server.Voter), "voter")
		s.add(members, boolToFloat(!server.Voter), "nonvoter")
		if leads {
			s.add(peerUp, boolToFloat(!server.Silent), replicaapi.Name(server.ID))
		}
	}
	for _, check := range st.Checks {
		s.add(checkOK, boolToFloat(check.OK), check.Name)
	}
	for _, stream := range st.Streams {
		if stream.Name.IsInternal() {
			continue
		}
		s.add(recordCount, float64(stream.Records), stream.Name.String())
		if !stream.Watermark.IsZero() {
			s.add(watermarkTime, float64(stream.Watermark.UnixMilli())/1000, stream.Name.String())
		}
	}
	s.send(ch)
}

func boolToFloat(b bool) float64 {
	if b {
		return 1
	}
	return 0
}
