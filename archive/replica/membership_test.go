package replica

import (
	"errors"
	"strings"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/replica/api"
	pb "github.com/evtlog/evtlog/internal/replica/replicapb"
)

func TestDecideBeginning(t *testing.T) {
	empty := &archive.NodeStatus{State: api.Waiting, Address: "b:1"}
	starting := &archive.NodeStatus{State: api.Starting, Address: "b:1"}
	rival := &archive.NodeStatus{State: api.Waiting, Address: "0:1", Bootstrap: true}
	later := &archive.NodeStatus{State: api.Waiting, Address: "z:1", Bootstrap: true}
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
		{"no peers", false, nil, askAgain, api.ErrBadRequest},
		{"a cluster is there", false, []*archive.NodeStatus{nil, member}, joinCluster, nil},
		{"a cluster is there, and the node was its founder", true, []*archive.NodeStatus{empty, member}, joinCluster, nil},
		{"all peers are empty", true, []*archive.NodeStatus{empty, empty}, foundCluster, nil},
		{"all peers are empty, and another one founds", false, []*archive.NodeStatus{empty}, askAgain, nil},
		{"a peer is silent", true, []*archive.NodeStatus{empty, nil}, askAgain, nil},
		{"a peer does not know yet", true, []*archive.NodeStatus{starting}, askAgain, nil},
		{"two may found: the other", true, []*archive.NodeStatus{rival}, askAgain, nil},
		{"two may found: this one", true, []*archive.NodeStatus{later}, foundCluster, nil},
		{"another cluster", true, []*archive.NodeStatus{foreign}, askAgain, api.ErrForeignCluster},
	} {
		cluster, decided, err := decideBeginning(Config{Cluster: "prod", Bootstrap: c.bootstrap}, "a:1", c.peers)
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
		{"caught up?", &pb.JoinRequest{Member: "c-0123456789", Address: "c:1", Voter: true}, giveVote, "", nil},
		{"wants no vote", &pb.JoinRequest{Member: "c-0123456789", Address: "c:1"}, joined, "", nil},
		{"votes", &pb.JoinRequest{Member: "b-0123456789", Address: "b:1", Voter: true, Known: true}, joined, "", nil},
		{"moved", &pb.JoinRequest{Member: "b-0123456789", Address: "b:2", Voter: true, Known: true}, correctVoter, "", nil},
		{"moved without a vote", &pb.JoinRequest{Member: "c-0123456789", Address: "c:2", Voter: true, Known: true}, addMember, "", nil},
		{"empty disk", &pb.JoinRequest{Member: "b-9876543210", Address: "b:2", Voter: true}, replaceMember, "b-0123456789", nil},
		{"other name at the address of a member", &pb.JoinRequest{Member: "d-0123456789", Address: "b:1", Voter: true}, replaceMember, "b-0123456789", nil},
		{"removed", &pb.JoinRequest{Member: "d-0123456789", Address: "d:1", Voter: true, Known: true}, joined, "", api.ErrRemoved},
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
		{[]raft.Server{a, b, c}, c, false, "only 2 voters remain"},
		{[]raft.Server{a, b, c}, c, true, ""},
		{[]raft.Server{a, b, c, reader}, reader, false, ""},
		{[]raft.Server{a, reader}, a, true, "last voter"},
	} {
		err := checkRemove(row.servers, row.leaving, row.force)
		if (err == nil) != (row.rejection == "") || err != nil && (!errors.Is(err, api.ErrMembership) || !strings.Contains(err.Error(), row.rejection)) {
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
