package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/replica/client"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/replicaapi"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// servedNode is a node that "archive serve" runs in this process.
type servedNode struct {
	name, dir, address string
	stop               func() (code int, stderr string)
}

// lockedBuffer is written by the node while the test reads it.
type lockedBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *lockedBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

func (l *lockedBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

// serveNode starts a node and waits until it says that it serves.
func serveNode(t *testing.T, command []string, n servedNode, more ...string) servedNode {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	var out, errOut lockedBuffer
	code := make(chan int, 1)
	args := append(append([]string{}, command...), "--dir", n.dir, "--name", n.name, "--cluster", "c", "--listen", n.address)
	go func() { code <- run(ctx, append(args, more...), strings.NewReader(""), &out, &errOut) }()
	n.stop = sync.OnceValues(func() (int, string) {
		cancel()
		return <-code, errOut.String()
	})
	t.Cleanup(func() { n.stop() })
	wait.For(t, "node "+n.name+" to serve", func() bool {
		if len(code) > 0 {
			t.Fatalf("node %s ended: %s", n.name, errOut.String())
		}
		return strings.Contains(out.String(), "serves at")
	})
	return n
}

func newNode(t *testing.T, name string) servedNode {
	return servedNode{name: name, dir: t.TempDir(), address: redistest.FreeAddr(t)}
}

// decode runs a command line with -o json and decodes its reply.
func decode(t *testing.T, into any, args ...string) {
	t.Helper()
	code, out, stderr := cli(t, "", append(args, "-o", "json")...)
	if code != exitOK {
		t.Fatalf("%v: exit %d: %s", args, code, stderr)
	}
	if err := json.Unmarshal([]byte(out), into); err != nil {
		t.Fatalf("%v: %v: %s", args, err, out)
	}
}

// awaitVoters waits until the cluster has n members with a vote.
func awaitVoters(t *testing.T, n int, nodes ...string) {
	t.Helper()
	wait.For(t, "all votes", func() bool {
		var members []statusView
		decode(t, &members, append([]string{"archive", "status"}, nodes...)...)
		return len(slices.DeleteFunc(members, func(p statusView) bool { return !p.Voter })) >= n
	})
}

// TestClusterCommands bootstraps a cluster of three nodes, archives records, and runs every command
// that inspects or changes the cluster.
func TestClusterCommands(t *testing.T) {
	t.Parallel()
	a := serveNode(t, []string{"archive", "serve"}, newNode(t, "a"), "--bootstrap")
	b := serveNode(t, []string{"archive", "serve"}, newNode(t, "b"), "--peers", a.address)
	c := serveNode(t, []string{"archive", "serve"}, newNode(t, "c"), "--peers", a.address)
	nodes := []string{"--cluster", "c", "--nodes", strings.Join([]string{a.address, b.address, c.address}, ",")}
	with := func(words ...string) []string { return append(words, nodes...) }

	awaitVoters(t, 3, "--nodes", a.address) // it finds the others
	cluster, err := client.New(client.Config{Cluster: "c", Addresses: []string{a.address, b.address, c.address}})
	if err != nil {
		t.Fatal(err)
	}
	defer cluster.Close()
	ctx := wait.Context(t)
	stream := evtlog.StreamName("q/s")
	w, err := cluster.Append(ctx, stream, evtid.ID{}, archivetest.Records(1, 50))
	if err != nil {
		t.Fatal(err)
	}
	for _, n := range []servedNode{a, b, c} { // followers apply a block after the leader has replied
		wait.For(t, "the node to have the records", func() bool {
			got := streamsOnNode(t, n.address)
			return len(got) == 1 && got[0].Watermark == w
		})
	}

	var verified []verifyView
	decode(t, &verified, with("archive", "verify")...)
	if len(verified) != 3 || verified[0].Where != a.address || verified[0].Records != 50 || verified[0].Damage != "" {
		t.Errorf("archive verify: %+v", verified)
	}
	var statuses []statusView
	decode(t, &statuses, with("archive", "status")...)
	if len(statuses) != 3 || statuses[0].Status == nil || statuses[0].Status.Node != "a" || !strings.HasPrefix(statuses[0].Status.Cluster, "c-") {
		t.Errorf("archive status: %+v", statuses)
	}
	if got := streamsOnNode(t, a.address); len(got) != 1 || got[0].Records != 50 || got[0].Watermark != w {
		t.Errorf("archived streams: %+v", got)
	}
	checkReadsThroughNodes(t, nodes, w)
	for _, command := range [][]string{{"archive", "status"}, {"archive", "verify"}} {
		if code, out, stderr := cli(t, "", with(command...)...); code != exitOK || !strings.Contains(out, "\n") {
			t.Errorf("%v as a table: exit %d: %s%s", command, code, out, stderr)
		}
	}
	var moved map[string]string
	wait.For(t, "b to lead", func() bool {
		code, out, stderr := cli(t, "", with("archive", "transfer", "--to", "b", "-o", "json")...)
		if code != exitOK && !strings.Contains(stderr, "cannot transfer leadership") { // rejected while b lags
			t.Fatalf("archive transfer: exit %d: %s", code, stderr)
		}
		return json.Unmarshal([]byte(out), &moved) == nil && moved["leader"] == "b"
	})
	if _, err := cluster.Append(ctx, stream, w, archivetest.Records(51, 60)); err != nil {
		t.Fatal(err)
	}
	backup := filepath.Join(t.TempDir(), "backup")
	var copied []backupView
	decode(t, &copied, "backup", "--to", backup, "--cluster", "c", "--nodes", c.address) // it finds the leader
	if len(copied) != 1 || copied[0].Records != 60 {
		t.Errorf("backup: %+v", copied)
	}
	if code, _, stderr := cli(t, "", with("backup", "--to", backup)...); code != exitUsage {
		t.Errorf("a backup over another one: exit %d: %s", code, stderr)
	}
	if code, _, stderr := cli(t, "", with("archive", "remove", "--node", "c")...); code != exitUsage || !strings.Contains(stderr, "--yes") {
		t.Errorf("remove without --yes: exit %d: %s", code, stderr)
	}
	if code, _, stderr := cli(t, "", with("archive", "remove", "--node", "c", "--yes")...); code == exitOK {
		t.Errorf("a removal that leaves two voters was done: %s", stderr)
	}
	decode(t, &moved, with("archive", "remove", "--node", "c", "--yes", "--force")...)

	t.Run("offline", func(t *testing.T) { checkOfflineCommands(t, a, b, filepath.Join(backup, "archive.db")) })
}

// checkReadsThroughNodes reads the archived records of a stream that is not in Redis through the
// nodes, and checks and moves a group of it.
func checkReadsThroughNodes(t *testing.T, nodes []string, w evtid.ID) {
	srv := redistest.Start(t)
	where := append([]string{"--redis", srv.URL(), "q/s"}, nodes...)
	code, out, stderr := cli(t, "", append([]string{"replay", "-o", "id"}, where...)...)
	if ids := strings.Fields(out); code != exitOK || len(ids) != 50 || ids[49] != w.String() {
		t.Errorf("replay through the nodes: exit %d, %d records: %s", code, len(ids), stderr)
	}
	srv.Do("XGROUP", "CREATE", "emq:{q}:stream:s", "g", "0", "MKSTREAM")
	var moved seekView
	decode(t, &moved, append(append([]string{"group", "seek"}, where...), "g", "--to", "end", "--dry-run")...)
	if moved.To != w || moved.Skipped != 50 || !moved.Exact {
		t.Errorf("group seek through the nodes: %+v", moved)
	}
	var groups []groupView
	decode(t, &groups, append([]string{"group", "list"}, where...)...)
	if len(groups) != 1 || !groups[0].Lag.Exact || groups[0].Lag.Records != 50 {
		t.Errorf("group info through the nodes: %+v", groups)
	}
	if code, _, stderr := cli(t, "", append([]string{"replay", "--archive", "x"}, where...)...); code != exitUsage || !strings.Contains(stderr, "cannot be used together") {
		t.Errorf("two archives: exit %d: %s", code, stderr)
	}
	if code, _, stderr := cli(t, "", "replay", "--redis", srv.URL(), "q/s", "--cluster", "c", "--nodes", redistest.FreeAddr(t), "--archive-timeout", "300ms"); code != exitUnavailable {
		t.Errorf("no node at that address: exit %d: %s", code, stderr)
	}
}

// streamsOnNode returns the archived streams as one node has them.
func streamsOnNode(t *testing.T, address string) []archive.Stream {
	t.Helper()
	var statuses []statusView
	decode(t, &statuses, "archive", "status", "--nodes", address)
	return statuses[0].Status.Streams
}

// checkOfflineCommands stops the nodes and works on their directories.
func checkOfflineCommands(t *testing.T, a, b servedNode, file string) {
	if code, _, stderr := cli(t, "", "archive", "verify", "--dir", a.dir); code != exitUnavailable {
		t.Errorf("verify of a directory in use: exit %d: %s", code, stderr)
	}
	for _, n := range []servedNode{b, a} {
		if code, stderr := n.stop(); code != exitOK && code != exitInterrupted {
			t.Errorf("node %s ended with %d: %s", n.name, code, stderr)
		}
	}
	if code, _, stderr := cli(t, "", "archive", "status", "--nodes", a.address, "--timeout", "1s"); code != exitUnavailable {
		t.Errorf("all nodes are stopped: exit %d: %s", code, stderr)
	}
	if code, out, stderr := cli(t, "", "archive", "verify", "--dir", a.dir); code != exitOK {
		t.Errorf("verify: exit %d: %s%s", code, out, stderr)
	}
	recovery := []string{"archive", "recover", "--dir", a.dir, "--name", "a", "--cluster", "c", "--advertise", a.address}
	if code, out, _ := cli(t, "", append(recovery, "--dry-run")...); code != exitOK || !strings.Contains(out, "nothing was changed") {
		t.Errorf("recover --dry-run: exit %d: %s", code, out)
	}
	if code, _, _ := cli(t, "", recovery...); code != exitUsage {
		t.Errorf("recover without --yes: exit %d", code)
	}
	if code, _, stderr := cli(t, "", append(recovery, "--yes")...); code != exitOK {
		t.Errorf("recover: exit %d: %s", code, stderr)
	}
	alone := serveNode(t, []string{"archive", "serve"}, a)
	wait.For(t, "60 records after the recovery", func() bool { // it applies the end of its log once it leads
		got := streamsOnNode(t, alone.address)
		return len(got) == 1 && got[0].Records == 60
	})

	other := serveNode(t, []string{"archive", "serve"}, newNode(t, "x"), "--bootstrap")
	var copied []restoredView
	decode(t, &copied, "restore", "--from", file, "--cluster", "c", "--nodes", other.address, "--redis", redistest.Start(t).URL(), "--yes")
	if got := streamsOnNode(t, other.address); len(copied) != 1 || copied[0].Records != 60 || len(got) != 1 || got[0].Records != 60 {
		t.Errorf("after the copy: %+v, %+v", copied, got)
	}
	if code, out, stderr := cli(t, "", "archive", "verify", "--archive", file); code != exitOK {
		t.Errorf("verify of the backup: exit %d: %s%s", code, out, stderr)
	}
	corruptBlocks(t, file)
	if code, _, stderr := cli(t, "", "archive", "verify", "--archive", file); code != exitIntegrity {
		t.Errorf("a damaged backup: exit %d: %s", code, stderr)
	}
}

// corruptBlocks flips a bit in every block of an archive file that contains no keys.
func corruptBlocks(t *testing.T, path string) {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	damaged := bytes.ReplaceAll(b, []byte("EVC\x03"), []byte("EVB\x03"))
	damaged = bytes.ReplaceAll(damaged, []byte("EVC\x01"), []byte("EVB\x01")) // too small to be compressed
	if bytes.Equal(damaged, b) {
		t.Fatalf("%s has no blocks", path)
	}
	if err := os.WriteFile(path, damaged, 0o600); err != nil {
		t.Fatal(err)
	}
}

func TestStatusShowsVoterAndLagOfEachNode(t *testing.T) {
	t.Parallel()
	cluster := archive.NodeStatus{State: replicaapi.Leader, Applied: 9, Servers: []archive.ClusterMember{{ID: "a", Address: "a:1", Voter: true}, {ID: "b", Address: "b:1"}}}
	for want, n := range map[string]nodeStatus{
		"a other:1 true Follower 0 7 2 0 bytes ok": {address: "other:1", status: archive.NodeStatus{Node: "a", Member: "a", State: "Follower", Applied: 7}},
		"b b:1 false Follower 0 10 0 0 bytes ok":   {address: "b:1", status: archive.NodeStatus{Node: "b", Member: "b", State: "Follower", Applied: 10}},
		"a a:1 false Waiting 0 0 9 0 bytes ok":     {address: "a:1", status: archive.NodeStatus{Node: "a", Member: "emptied", State: replicaapi.Waiting}},
		"a a:1 true no reply down":                 {address: "a:1", err: errors.New("down")},
		"- c:1 false no reply down":                {address: "c:1", err: errors.New("down")},
	} {
		var row strings.Builder
		n.view(cluster).writeRows(&row)
		if got := strings.Join(strings.Fields(row.String()), " "); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestMostCurrentStatus(t *testing.T) {
	status := func(node, state string, applied uint64) nodeStatus {
		return nodeStatus{status: archive.NodeStatus{Node: node, State: state, Applied: applied, Servers: []archive.ClusterMember{{ID: node}}}}
	}
	down, waits := nodeStatus{err: errors.New("refused")}, nodeStatus{status: archive.NodeStatus{Node: "waits", State: replicaapi.Waiting}}
	old, new, leader := status("old", "Follower", 1), status("new", "Follower", 9), status("leader", replicaapi.Leader, 8)
	for want, nodes := range map[string][]nodeStatus{
		"": {down, waits}, "old": {down, old, waits}, "new": {new, old}, "leader": {new, leader, old},
	} {
		if got := mostCurrentStatus(nodes); got.Node != want {
			t.Errorf("%+v: %q, want %q", nodes, got.Node, want)
		}
	}
}

func TestClusterUsage(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	for _, c := range []struct {
		want int
		args []string
	}{
		{exitUsage, []string{"archive", "serve", "--dir", dir, "--name", "a b", "--cluster", "c", "--bootstrap"}},
		{exitUsage, []string{"archive", "serve", "--dir", dir, "--name", "a", "--cluster", "c", "--listen", "0.0.0.0:0", "--bootstrap"}},
		{exitUsage, []string{"archive", "status", "--tls-cert", "x"}},
		{exitUsage, []string{"backup", "--nodes", "127.0.0.1:1"}},
		{exitUsage, []string{"backup", "--to", filepath.Join(dir, "backup")}},
		{exitUsage, []string{"restore", "--from", filepath.Join(dir, "absent"), "--cluster", "c", "--nodes", "127.0.0.1:1", "--yes"}},
		{exitUsage, []string{"restore", "--from", dir, "--yes"}},
		{exitUsage, []string{"archive", "remove", "--yes"}},
	} {
		if code, _, stderr := cli(t, "", c.args...); code != c.want {
			t.Errorf("%v: exit %d, want %d: %s", c.args, code, c.want, stderr)
		}
	}
}
