package replica

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/block"
	"github.com/evtlog/evtlog/internal/storage/filestore"
	"github.com/evtlog/evtlog/internal/storage/replicaapi"
	pb "github.com/evtlog/evtlog/internal/storage/replicapb"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

func TestDecideJoinOrBootstrap(t *testing.T) {
	empty := &archive.NodeStatus{State: replicaapi.Waiting, Address: "b:1"}
	starting := &archive.NodeStatus{State: replicaapi.Starting, Address: "b:1"}
	rival := &archive.NodeStatus{State: replicaapi.Waiting, Address: "0:1", Bootstrap: true}
	later := &archive.NodeStatus{State: replicaapi.Waiting, Address: "z:1", Bootstrap: true}
	member := &archive.NodeStatus{State: "Follower", Cluster: "prod-0123456789"}
	foreign := &archive.NodeStatus{State: "Follower", Cluster: "test-0123456789"}
	const askAgain, joinCluster, foundCluster = "ask again", "prod-0123456789", ""
	for _, c := range []struct {
		name      string
		bootstrap bool
		peers     []*archive.NodeStatus
		want      string
		err       error
	}{
		{"the first node", true, nil, foundCluster, nil},
		{"no peers", false, nil, askAgain, replicaapi.ErrBadRequest},
		{"a cluster is there", false, []*archive.NodeStatus{nil, member}, joinCluster, nil},
		{"a cluster is there, and the node was its founder", true, []*archive.NodeStatus{empty, member}, joinCluster, nil},
		{"all peers are empty", true, []*archive.NodeStatus{empty, empty}, foundCluster, nil},
		{"all peers are empty, and another one founds", false, []*archive.NodeStatus{empty}, askAgain, nil},
		{"a peer is silent", true, []*archive.NodeStatus{empty, nil}, askAgain, nil},
		{"a peer does not know yet", true, []*archive.NodeStatus{starting}, askAgain, nil},
		{"two may found: the other", true, []*archive.NodeStatus{rival}, askAgain, nil},
		{"two may found: this one", true, []*archive.NodeStatus{later}, foundCluster, nil},
		{"another cluster", true, []*archive.NodeStatus{foreign}, askAgain, replicaapi.ErrForeignCluster},
	} {
		cluster, decided, err := decideJoinOrBootstrap(Config{Cluster: "prod", Bootstrap: c.bootstrap}, "a:1", c.peers)
		got := askAgain
		if decided {
			got = cluster
		}
		if got != c.want || !errors.Is(err, c.err) {
			t.Errorf("%s: %q, %v", c.name, got, err)
		}
	}
}

// testMember returns a member called name, at name:1.
func testMember(name string, suffrage raft.ServerSuffrage) raft.Server {
	id := name + "-0123456789"
	return raft.Server{ID: raft.ServerID(id), Address: raftAddress(name+":1", id), Suffrage: suffrage}
}

func TestDecideJoin(t *testing.T) {
	servers := []raft.Server{testMember("a", raft.Voter), testMember("b", raft.Voter), testMember("c", raft.Nonvoter)}
	for _, c := range []struct {
		name   string
		req    *pb.JoinRequest
		want   joinStep
		former string
		err    error
	}{
		{"new", &pb.JoinRequest{Member: "d-0123456789", Address: "d:1", Voter: true}, addMember, "", nil},
		{"caught up?", &pb.JoinRequest{Member: "c-0123456789", Address: "c:1", Voter: true}, promote, "", nil},
		{"wants no vote", &pb.JoinRequest{Member: "c-0123456789", Address: "c:1"}, joined, "", nil},
		{"votes", &pb.JoinRequest{Member: "b-0123456789", Address: "b:1", Voter: true, Known: true}, joined, "", nil},
		{"moved", &pb.JoinRequest{Member: "b-0123456789", Address: "b:2", Voter: true, Known: true}, updateVoterAddress, "", nil},
		{"moved without a vote", &pb.JoinRequest{Member: "c-0123456789", Address: "c:2", Voter: true, Known: true}, addMember, "", nil},
		{"empty disk", &pb.JoinRequest{Member: "b-9876543210", Address: "b:2", Voter: true}, replaceMember, "b-0123456789", nil},
		{"other name at the address of a member", &pb.JoinRequest{Member: "d-0123456789", Address: "b:1", Voter: true}, replaceMember, "b-0123456789", nil},
		{"removed", &pb.JoinRequest{Member: "d-0123456789", Address: "d:1", Voter: true, Known: true}, joined, "", replicaapi.ErrRemoved},
	} {
		got, former, err := decideJoin(servers, c.req)
		if got != c.want || string(former.ID) != c.former || !errors.Is(err, c.err) {
			t.Errorf("%s: %s, %q, %v", c.name, got, former.ID, err)
		}
	}
}

func TestCheckRemove(t *testing.T) {
	a, b, c, d := testMember("a", raft.Voter), testMember("b", raft.Voter), testMember("c", raft.Voter), testMember("d", raft.Voter)
	reader := testMember("r", raft.Nonvoter)
	for _, row := range []struct {
		servers   []raft.Server
		leaving   raft.Server
		force     bool
		rejection string
	}{
		{[]raft.Server{a, b, c, d}, d, false, ""},
		{[]raft.Server{a, b, c}, c, false, "leave only 2 voters"},
		{[]raft.Server{a, b, c}, c, true, ""},
		{[]raft.Server{a, b, c, reader}, reader, false, ""},
		{[]raft.Server{a, reader}, a, true, "last voter"},
	} {
		err := checkRemove(row.servers, row.leaving, row.force)
		if (err == nil) != (row.rejection == "") || err != nil && (!errors.Is(err, replicaapi.ErrMembership) || !strings.Contains(err.Error(), row.rejection)) {
			t.Errorf("%+v: %v", row, err)
		}
	}
}

func TestFindMember(t *testing.T) {
	twin := testMember("a", raft.Voter)
	twin.ID = "a-9876543210"
	servers := []raft.Server{testMember("a", raft.Voter), testMember("b", raft.Voter), twin}
	for id, want := range map[string]string{"b": "b-0123456789", "a-9876543210": "a-9876543210", "a": "", "x": ""} {
		got, err := findMember(servers, id)
		if (err == nil) != (want != "") || err == nil && string(got.ID) != want {
			t.Errorf("%q: %s, %v", id, got.ID, err)
		}
	}
}

// Requests to join in the name of nodes that are not there change nothing: the
// leader asks the node itself.
func TestJoinOfNonexistentNodeIsRejected(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, 3)
	leader := awaitLeader(t, nodes)
	for _, address := range []string{"127.0.0.1:1", leader.Address()} {
		for _, name := range []string{"x-0123456789", "y-0123456789", "z-0123456789"} {
			for range 3 {
				_, err := callNode(t.Context(), leader.server.stubs.Node(leader.Address()).Join, "", &pb.JoinRequest{Member: name, Address: address, Voter: true})
				if !errors.Is(err, replicaapi.ErrMembership) {
					t.Fatalf("%s at %s: %v", name, address, err)
				}
			}
		}
	}
	for _, s := range leader.Status().Servers {
		if name := replicaapi.Name(s.ID); name != "a" && name != "b" && name != "c" {
			t.Errorf("%s is a member", s.ID)
		}
	}
}

// A removed node ends by itself and is not let in again with its old files. With
// an empty directory it joins as a new member.
func TestRemovedNodeRejoinsOnlyWithEmptyDirectory(t *testing.T) {
	t.Parallel()
	const stream = evtlog.StreamName("q/s")
	nodes := startCluster(t, 3)
	if _, err := nodes[0].Archive().Append(t.Context(), stream, evtid.ID{}, archivetest.Records(1, 100)); err != nil {
		t.Fatal(err)
	}
	if err := nodes[0].server.client.Remove(t.Context(), "c", false); !errors.Is(err, replicaapi.ErrMembership) {
		t.Fatalf("a removal that leaves two voters: %v", err)
	}
	wait.For(t, "the removal", func() bool { return accepted(t, nodes[0].server.client.Remove(t.Context(), "c", true)) })
	removed := nodes[2]
	wait.Receive(t, "the end of the removed node", removed.Done())
	if !errors.Is(removed.Err(), replicaapi.ErrRemoved) {
		t.Errorf("it ended with %v", removed.Err())
	}
	if err := removed.Stop(t.Context()); err != nil {
		t.Fatal(err)
	}
	again := startNode(t, Config{Name: "c", Dir: removed.cfg.Dir, Peers: []string{nodes[0].Address()}})
	wait.Receive(t, "the end of the node with the old files", again.Done())
	added := startNode(t, Config{Name: "c", Peers: []string{nodes[0].Address()}})
	awaitVoters(t, nodes[:2], 3)
	wait.For(t, "the archive on the new disk", func() bool {
		st := added.Status()
		return len(st.Streams) == 1 && st.Streams[0].Records == 100
	})
}

// Each of two removals at the same time would leave three voters. Together they would leave two, so
// one is rejected.
func TestConcurrentRemovalsKeepThreeVoters(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, 4)
	m, err := nodes[0].member()
	if err != nil {
		t.Fatal(err)
	}
	replies := make(chan error, 2)
	for _, name := range []string{"c", "d"} {
		go func() { replies <- m.remove(t.Context(), name, false) }()
	}
	first, second := <-replies, <-replies
	if left := len(m.servers()); left != 3 || !errors.Is(errors.Join(first, second), replicaapi.ErrMembership) {
		t.Errorf("%d members are left after %v and %v", left, first, second)
	}
}

// The leader can be removed, and the leadership given to a node by name.
func TestRemoveLeader(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, 3)
	makeLeader(t, nodes[0], "b")
	wait.For(t, "the removal", func() bool { return accepted(t, nodes[0].server.client.Remove(t.Context(), "b", true)) })
	awaitVoters(t, nodes, 2)
	if _, st := leaderOf(nodes); strings.HasPrefix(st.Member, "b") {
		t.Errorf("%s leads", st.Member)
	}
}

// A second node with the name of a running one is rejected, and says why.
func TestDuplicateNodeNameIsRejected(t *testing.T) {
	t.Parallel()
	var log lines
	a := startNode(t, Config{Name: "a", Bootstrap: true})
	startNode(t, Config{Name: "a", Peers: []string{a.Address()}, Logger: slogTo(&log)})
	wait.For(t, "the rejection", func() bool { return log.count("give each node a unique name") == 1 })
	if got := len(a.Status().Servers); got != 1 {
		t.Errorf("%d members", got)
	}
}

// A node stays ready however many leaders its cluster has had without an append. Each
// of them writes an entry that holds nothing to apply, as a barrier does.
func TestReadyAfterElections(t *testing.T) {
	t.Parallel()
	n := startNode(t, Config{Name: "a", Bootstrap: true})
	ready := func() bool { _, ok := formatProbe(n.checks()); return ok }
	wait.For(t, "the node to be ready", ready)
	m, err := n.member()
	if err != nil {
		t.Fatal(err)
	}
	for range 2 * maxLagEntries {
		if err := m.raft.Barrier(wait.Timeout).Error(); err != nil {
			t.Fatal(err)
		}
	}
	if !ready() {
		lines, _ := formatProbe(n.checks())
		t.Error(lines)
	}
}

// A question for the watermark ends with the leadership, even if the entry that it
// waits for never gets to the other nodes and no further one follows.
func TestWatermarkCallEndsWhenLeadershipIsLost(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, 3)
	write(t, nodes[0], 1, 10)
	wantSameContent(t, nodes, 10)
	lead := awaitLeader(t, nodes)
	m, err := lead.member()
	if err != nil {
		t.Fatal(err)
	}
	alone, err := block.Encode(feed, archivetest.ID(10), archivetest.Records(11, 12))
	if err != nil {
		t.Fatal(err)
	}
	entry := filestore.Entry{Sequence: m.store.Last() + 1, Term: m.raft.CurrentTerm(), Time: time.Now(), Data: alone[0].Data}
	if err := m.store.StoreEntries([]filestore.Entry{entry}); err != nil {
		t.Fatal(err)
	}
	ctx := wait.Context(t)
	reply := make(chan error, 1)
	go func() {
		_, err := m.bounds(ctx, feed)
		reply <- err
	}()
	if !sleep(ctx, 100*time.Millisecond) {
		t.Fatal("no time")
	}
	m.handOver(ctx)
	if err := <-reply; !errors.Is(err, replicaapi.ErrNotLeader) {
		t.Error(err)
	}
}
