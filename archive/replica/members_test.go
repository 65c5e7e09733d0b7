package replica

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/commit"
	"github.com/evtlog/evtlog/internal/logfile"
	"github.com/evtlog/evtlog/internal/replica/api"
	pb "github.com/evtlog/evtlog/internal/replica/replicapb"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// Requests to join in the name of nodes that are not there change nothing: the
// leader asks the node itself.
func TestInventedMembers(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, 3)
	leader := awaitLeader(t, nodes)
	for _, address := range []string{"127.0.0.1:1", leader.Address()} {
		for _, name := range []string{"x-0123456789", "y-0123456789", "z-0123456789"} {
			for range 3 {
				_, err := ask(t.Context(), leader.server.stubs.Node(leader.Address()).Join, "", &pb.JoinRequest{Member: name, Address: address, Voter: true})
				if !errors.Is(err, api.ErrMembership) {
					t.Fatalf("%s at %s: %v", name, address, err)
				}
			}
		}
	}
	for _, s := range leader.Status().Servers {
		if name := api.Name(s.ID); name != "a" && name != "b" && name != "c" {
			t.Errorf("%s is a member", s.ID)
		}
	}
}

// A removed node ends by itself and is not let in again with its old files. With
// an empty directory it joins as a new member.
func TestRemovedAndAdded(t *testing.T) {
	t.Parallel()
	const stream = evtlog.StreamName("q/s")
	nodes := startCluster(t, 3)
	if _, err := nodes[0].Archive().Append(t.Context(), stream, evtid.ID{}, archivetest.Records(1, 100)); err != nil {
		t.Fatal(err)
	}
	if err := nodes[0].server.client.Remove(t.Context(), "c", false); !errors.Is(err, api.ErrMembership) {
		t.Fatalf("a removal that leaves two voters: %v", err)
	}
	wait.For(t, "the removal", func() bool { return accepted(t, nodes[0].server.client.Remove(t.Context(), "c", true)) })
	removed := nodes[2]
	wait.Receive(t, "the end of the removed node", removed.Done())
	if !errors.Is(removed.Err(), api.ErrRemoved) {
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
func TestTwoRemovals(t *testing.T) {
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
	if left := len(m.servers()); left != 3 || !errors.Is(errors.Join(first, second), api.ErrMembership) {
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
func TestNameInUse(t *testing.T) {
	t.Parallel()
	var log lines
	a := startNode(t, Config{Name: "a", Bootstrap: true})
	startNode(t, Config{Name: "a", Peers: []string{a.Address()}, Logger: slogTo(&log)})
	wait.For(t, "the rejection", func() bool { return log.count("give each node its own") == 1 })
	if got := len(a.Status().Servers); got != 1 {
		t.Errorf("%d members", got)
	}
}

// A node stays ready however many leaders its cluster has had without an append. Each
// of them writes an entry that holds nothing to apply, as a barrier does.
func TestReadyAfterElections(t *testing.T) {
	t.Parallel()
	n := startNode(t, Config{Name: "a", Bootstrap: true})
	ready := func() bool { _, ok := probe(n.checks()); return ok }
	wait.For(t, "the node to be ready", ready)
	m, err := n.member()
	if err != nil {
		t.Fatal(err)
	}
	for range 2 * maxBehind {
		if err := m.raft.Barrier(wait.Timeout).Error(); err != nil {
			t.Fatal(err)
		}
	}
	if !ready() {
		lines, _ := probe(n.checks())
		t.Error(lines)
	}
}

// A question for the watermark ends with the leadership, even if the entry that it
// waits for never gets to the other nodes and no further one follows.
func TestWatermarkAfterLeadership(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, 3)
	write(t, nodes[0], 1, 10)
	wantLevel(t, nodes, 10)
	lead := awaitLeader(t, nodes)
	m, err := lead.member()
	if err != nil {
		t.Fatal(err)
	}
	alone, err := commit.Cut(feed, archivetest.ID(10), archivetest.Records(11, 12))
	if err != nil {
		t.Fatal(err)
	}
	entry := logfile.Entry{Sequence: m.vol.Last() + 1, Term: m.raft.CurrentTerm(), Time: time.Now(), Data: alone[0].Data}
	if err := m.vol.Store([]logfile.Entry{entry}); err != nil {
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
	if err := <-reply; !errors.Is(err, api.ErrNotLeader) {
		t.Error(err)
	}
}
