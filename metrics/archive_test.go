package metrics

import (
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/replicaapi"
)

func status() archive.NodeStatus {
	id, _ := evtid.Parse("EVT0KHTOWnGLuC")
	return archive.NodeStatus{
		State: replicaapi.Leader, Term: 7, Last: 12, Committed: 11, Applied: 10, CertificateExpires: 1_800_000_000,
		Servers: []archive.ClusterMember{{ID: "a-0123456789", Voter: true}, {ID: "b-0123456789", Voter: true, Silent: true}, {ID: "c-0123456789"}},
		Checks:  []archive.NodeCheck{{Name: "leader", OK: true}, {Name: "disk"}},
		Streams: []archive.Stream{{Name: "q/s", Records: 40, Watermark: id}},
	}
}

func TestArchiveMetricsAreWellFormed(t *testing.T) {
	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(NewArchive(status))
	problems, err := testutil.GatherAndLint(registry)
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range problems {
		t.Errorf("%s: %s", p.Metric, p.Text)
	}
}

func TestArchiveMetrics(t *testing.T) {
	want := `
# HELP evtlog_archive_records Number of records in this node's archive file.
# TYPE evtlog_archive_records gauge
evtlog_archive_records{stream="q/s"} 40
# HELP evtlog_archive_check_ok Whether the node's health check passes (1) or not (0).
# TYPE evtlog_archive_check_ok gauge
evtlog_archive_check_ok{check="disk"} 0
evtlog_archive_check_ok{check="leader"} 1
# HELP evtlog_raft_is_leader Whether this node is the Raft leader (1) or not (0).
# TYPE evtlog_raft_is_leader gauge
evtlog_raft_is_leader 1
# HELP evtlog_raft_peer_up Whether the Raft member responds to the leader (1) or not (0). Only the leader reports this metric.
# TYPE evtlog_raft_peer_up gauge
evtlog_raft_peer_up{member="a"} 1
evtlog_raft_peer_up{member="b"} 0
evtlog_raft_peer_up{member="c"} 1
# HELP evtlog_raft_members Number of Raft members known to this node. The kind is voter or nonvoter.
# TYPE evtlog_raft_members gauge
evtlog_raft_members{kind="nonvoter"} 1
evtlog_raft_members{kind="voter"} 2
`
	names := []string{
		"evtlog_archive_records", "evtlog_archive_check_ok", "evtlog_raft_is_leader", "evtlog_raft_peer_up", "evtlog_raft_members",
	}
	if err := testutil.CollectAndCompare(NewArchive(status), strings.NewReader(want), names...); err != nil {
		t.Error(err)
	}
}

func TestArchiveMetricsOfAnEmptyNode(t *testing.T) {
	n := testutil.CollectAndCount(NewArchive(func() archive.NodeStatus { return archive.NodeStatus{LastContactMS: -1} }))
	if n != 10 {
		t.Errorf("%d metrics of a node that knows nothing yet, want 10", n)
	}
}
