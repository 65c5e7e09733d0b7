package replica

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/storage/replicaapi"
	"github.com/evtlog/evtlog/internal/testing/faultproxy"
	"github.com/evtlog/evtlog/internal/testing/freeport"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// proxiedCluster starts three nodes, each behind a proxy. The leader is the first.
func proxiedCluster(t *testing.T, cfg Config) (nodes []*Node, proxies []*faultproxy.Proxy) {
	t.Helper()
	for _, name := range []string{"a", "b", "c"} {
		listen, err := freeport.Address()
		if err != nil {
			t.Fatal(err)
		}
		cfg.Name, cfg.Bootstrap, cfg.Listen = name, name == "a", listen
		proxy := faultproxy.StartRaw(t, cfg.Listen)
		cfg.Advertise = proxy.Addr
		nodes, proxies = append(nodes, startNode(t, cfg)), append(proxies, proxy)
		cfg.Peers = []string{nodes[0].Address()}
		t.Cleanup(proxy.Close)
	}
	awaitVoters(t, nodes, 3)
	write(t, nodes[0], 1, 10)
	makeLeader(t, nodes[0], "a")
	return nodes, proxies
}

// accepted reports whether a call that moves the leadership has succeeded. The leader rejects it
// while the successor lags or replies late. Any other error fails the test.
func accepted(t *testing.T, err error) bool {
	t.Helper()
	if errors.Is(err, replicaapi.ErrMembership) && strings.Contains(err.Error(), "cannot transfer leadership") {
		t.Log(err)
	} else if err != nil {
		t.Fatal(err)
	}
	return err == nil
}

// makeLeader transfers the leadership as soon as the named node can take it.
func makeLeader(t *testing.T, via *Node, name string) {
	t.Helper()
	wait.For(t, name+" to lead", func() bool {
		id, err := via.server.client.Transfer(t.Context(), name)
		return accepted(t, err) && replicaapi.Name(id) == name
	})
}

func hasAlarm(n *Node, alarm error) bool {
	return strings.Contains(strings.Join(n.alarms.list(), "\n"), alarm.Error())
}

// Raft's pipeline can block forever after a follower has rejected a request (hashicorp/raft 612).
func TestReplicationIsNotPipelined(t *testing.T) {
	t.Parallel()
	n := startNode(t, Config{Name: "a", Bootstrap: true})
	m := n.current.Load()
	if _, err := m.transport.AppendEntriesPipeline(raft.ServerID(m.id), n.memberAddress()); !errors.Is(err, raft.ErrPipelineReplicationNotSupported) {
		t.Errorf("raft can open a pipeline: %v", err)
	}
}

func TestTransferRejectsASilentTarget(t *testing.T) {
	t.Parallel()
	nodes, proxies := proxiedCluster(t, Config{})
	wantSameContent(t, nodes, 10)
	proxies[1].Silence(true)
	if _, err := nodes[0].server.client.Transfer(t.Context(), "b"); !errors.Is(err, replicaapi.ErrMembership) {
		t.Fatalf("transfer to a silent node: %v", err)
	}
	if id, err := nodes[0].server.client.Transfer(t.Context(), ""); replicaapi.Name(id) != "c" {
		t.Errorf("%q leads, not the node that replies: %v", id, err)
	}
}

// The target falls silent after it was checked.
func TestHangingTransferRestartsRaft(t *testing.T) {
	t.Parallel()
	nodes, proxies := proxiedCluster(t, Config{electionTimeout: defaultElectionTimeout, stallLimit: time.Second})
	target, err := findMember(nodes[0].current.Load().servers(), "b")
	if err != nil {
		t.Fatal(err)
	}
	proxies[1].Silence(true)
	write(t, nodes[0], 11, 20)
	wait.For(t, "the alarm about a transfer that hangs", func() bool {
		if m, err := awaitLeader(t, nodes).member(); err == nil { // an election may come at any time
			_ = m.transferTo(m.ctx, target)
		}
		return hasAlarm(nodes[0], errTransferHangs) || hasAlarm(nodes[2], errTransferHangs)
	})
	proxies[1].Heal()
	write(t, nodes[0], 21, 30)
	wantSameContent(t, nodes, 30)
}

func TestUnreachableLeaderStepsDown(t *testing.T) {
	t.Parallel()
	nodes, proxies := proxiedCluster(t, Config{unreachableLimit: 2 * confirmInterval})
	proxies[0].Refuse(true)
	proxies[0].CutAll()
	awaitLeader(t, nodes[1:])
	if !hasAlarm(nodes[0], errUnreachable) {
		t.Errorf("the alarms of the unreachable leader: %q", nodes[0].alarms.list())
	}
	write(t, nodes[1], 11, 11)
}

func TestCheckSuccessor(t *testing.T) {
	for name, c := range map[string]struct {
		status archive.NodeStatus
		ok     bool
	}{
		"up to date":            {archive.NodeStatus{Member: "b-1", Applied: 990}, true},
		"another member":        {archive.NodeStatus{Member: "b-2", Applied: 990}, false},
		"far behind":            {archive.NodeStatus{Member: "b-1", Applied: 10}, false},
		"raft has fallen quiet": {archive.NodeStatus{Member: "b-1", Applied: 990, LastContactMS: 1000}, false},
		"raft has never come":   {archive.NodeStatus{Member: "b-1", Applied: 990, LastContactMS: -1}, false},
	} {
		if err := checkSuccessor(raft.Server{ID: "b-1"}, c.status, 1000, defaultElectionTimeout); (err == nil) != c.ok {
			t.Errorf("%s: %v", name, err)
		}
	}
}
