package replica

import (
	"cmp"
	"log/slog"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/replica/client"
	"github.com/evtlog/evtlog/internal/storage/replicaapi"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/freeport"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// electing is the Config of a test that is about elections: a silent leader is replaced in time.
var electing = Config{electionTimeout: defaultElectionTimeout}

// startNode starts a node on a free port. The zero values of cfg are filled in. Its timers take an
// hour, so the leader changes only by a transfer or by elect. The only voter is elected at once.
func startNode(t testing.TB, cfg Config) *Node {
	t.Helper()
	cfg.Cluster = "test"
	for _, timer := range []*time.Duration{&cfg.electionTimeout, &cfg.stallLimit, &cfg.unreachableLimit, &cfg.compareInterval} {
		*timer = cmp.Or(*timer, time.Hour)
	}
	if cfg.Listen == "" { // with port 0, another test could take the port while the node restarts
		var err error
		cfg.Listen, err = freeport.Address()
		if err != nil {
			t.Fatal(err)
		}
	}
	if cfg.Dir == "" {
		cfg.Dir = t.TempDir()
	}
	if cfg.Logger == nil && os.Getenv("EVTLOG_TEST_LOG") != "" {
		cfg.Logger = slog.New(slog.NewTextHandler(os.Stderr, nil)).With("at", cfg.Name)
	}
	n, err := Start(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		n.cancel() // a transfer would wait for nodes that have stopped
		<-n.Done()
		_ = n.Stop(wait.Context(t))
	})
	if m, err := n.member(); err == nil && cfg.electionTimeout == time.Hour && isOnlyVoter(m) {
		elect(t, n)
	}
	return n
}

func isOnlyVoter(m *member) bool {
	voters := slices.DeleteFunc(m.servers(), func(s raft.Server) bool { return s.Suffrage != raft.Voter })
	return len(voters) == 1 && string(voters[0].ID) == m.id
}

// elect ends the election timeout of a node, and waits until it leads. A majority must run, and have
// no entry that the node lacks.
func elect(t testing.TB, n *Node) {
	t.Helper()
	m, err := n.member()
	if err != nil {
		t.Fatal(err)
	}
	request := &raft.TimeoutNowRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}}
	if err := m.transport.TimeoutNow(raft.ServerID(m.id), n.memberAddress(), request, new(raft.TimeoutNowResponse)); err != nil {
		t.Fatal(err)
	}
	wait.For(t, "the election of "+m.id, func() bool { return m.notLeader() == nil })
}

// startCluster starts nodes a, b, c… and waits until all of them vote. Node a leads.
func startCluster(t testing.TB, size int) []*Node {
	t.Helper()
	return startClusterWith(t, size, Config{})
}

func startClusterWith(t testing.TB, size int, cfg Config) (nodes []*Node) {
	t.Helper()
	for i := range size {
		cfg.Name, cfg.Bootstrap = string(rune('a'+i)), i == 0
		nodes = append(nodes, startNode(t, cfg))
		cfg.Peers = []string{nodes[0].Address()}
	}
	awaitVoters(t, nodes, size)
	return nodes
}

// leaderOf returns the node that leads, and what it knows.
func leaderOf(nodes []*Node) (*Node, archive.NodeStatus) {
	for _, n := range nodes {
		if st := n.Status(); st.State == replicaapi.Leader {
			return n, st
		}
	}
	return nil, archive.NodeStatus{}
}

// awaitLeader waits until one of the nodes leads.
func awaitLeader(t testing.TB, nodes []*Node) (lead *Node) {
	t.Helper()
	wait.For(t, "a leader", func() bool { lead, _ = leaderOf(nodes); return lead != nil })
	return lead
}

func awaitVoters(t testing.TB, nodes []*Node, size int) {
	t.Helper()
	wait.For(t, "all votes", func() bool {
		_, st := leaderOf(nodes)
		voters := 0
		for _, s := range st.Servers {
			if s.Voter {
				voters++
			}
		}
		return voters == size
	})
}

func newTestClient(t testing.TB, cfg client.Config, nodes ...*Node) *client.Client {
	t.Helper()
	cfg.Timeout = cmp.Or(cfg.Timeout, wait.Timeout)
	for _, n := range nodes {
		cfg.Addresses = append(cfg.Addresses, n.Address())
	}
	cfg.Cluster = cmp.Or(cfg.Cluster, "test")
	c, err := client.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c
}

// The cluster keeps the promises of an archive, from inside a node and over the
// network.
func TestConformance(t *testing.T) {
	// Not parallel: it would take the processors from the tests of elections.
	nodes := startCluster(t, 3)
	t.Run("embedded", func(t *testing.T) {
		archivetest.Conformance(t, func(*testing.T) archive.Archive { return nodes[1].Archive() })
		archivetest.RunDropped(t, nodes[1].Archive())
	})
	t.Run("client", func(t *testing.T) {
		archivetest.Conformance(t, func(t *testing.T) archive.Archive { return newTestClient(t, client.Config{}, nodes...) })
		archivetest.RunDropped(t, newTestClient(t, client.Config{}, nodes...))
	})
}
