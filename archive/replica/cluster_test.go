package replica

import (
	"log/slog"
	"os"
	"testing"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/replica/client"
	"github.com/evtlog/evtlog/internal/freeport"
	"github.com/evtlog/evtlog/internal/replica/api"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// startNode starts a node on a free port. The zero values of cfg are filled in.
func startNode(t testing.TB, cfg Config) *Node {
	t.Helper()
	cfg.Cluster = "test"
	if cfg.Listen == "" { // with port 0, another test could take the port while the node restarts
		var err error
		if cfg.Listen, err = freeport.Address(); err != nil {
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
		_ = n.Stop(wait.Context(t))
	})
	return n
}

// startCluster starts nodes a, b, c… and waits until all of them vote.
func startCluster(t testing.TB, size int) []*Node {
	t.Helper()
	nodes := []*Node{startNode(t, Config{Name: "a", Bootstrap: true})}
	for i := 1; i < size; i++ {
		nodes = append(nodes, startNode(t, Config{Name: string(rune('a' + i)), Peers: []string{nodes[0].Address()}}))
	}
	awaitVoters(t, nodes, size)
	return nodes
}

// leaderOf returns the node that leads, and what it knows.
func leaderOf(nodes []*Node) (*Node, api.Status) {
	for _, n := range nodes {
		if st := n.Status(); st.State == api.Leader {
			return n, st
		}
	}
	return nil, api.Status{}
}

// awaitLeader waits for a leader: on a busy machine an election can begin at any time.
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
	for _, n := range nodes {
		cfg.Addresses = append(cfg.Addresses, n.Address())
	}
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
	// Not parallel: it would take the processors from the heartbeats of other tests.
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
