package replica

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/bbolt"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/replica/client"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/logfile"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// These tests damage the leader, or the founder, which has no Peers.

var errHurt = fmt.Errorf("hurt by the test: %w", archive.ErrCorrupt)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// filledCluster starts three nodes with 100 records, and waits until the founder knows the others.
func filledCluster(t *testing.T) []*Node {
	t.Helper()
	nodes := startCluster(t, 3)
	write(t, nodes[0], 1, 100)
	wantLevel(t, nodes, 100)
	wait.For(t, "the founder to remember its peers", func() bool { return len(nodes[0].joinConfig().Peers) == 2 })
	return nodes
}

// flipBit changes a bit in the last byte of a text, wherever the node's archive has it.
func flipBit(t *testing.T, n *Node, text string) {
	t.Helper()
	file, err := os.ReadFile(n.path(archiveFile))
	if err != nil || !bytes.Contains(file, []byte(text)) {
		t.Fatalf("the file lacks %q: %v", text, err)
	}
	flipped := []byte(text)
	flipped[len(flipped)-1] ^= 1
	must(t, os.WriteFile(n.path(archiveFile), bytes.ReplaceAll(file, []byte(text), flipped), 0o600))
}

func TestFounderWithDamagedFilesJoinsItsCluster(t *testing.T) {
	t.Parallel()
	for name, harm := range map[string]func(t *testing.T, n *Node, cluster string){
		"a crash after it deleted them": func(t *testing.T, n *Node, _ string) { must(t, n.deleteFiles()) },
		"raft.db":                       func(t *testing.T, n *Node, _ string) { must(t, os.Remove(n.path(raftFile))) },
		"the id of the cluster":         func(t *testing.T, n *Node, cluster string) { flipBit(t, n, "cluster"+cluster) },
		"the members":                   func(t *testing.T, n *Node, _ string) { flipBit(t, n, "\x81\xa7Servers") },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			nodes := filledCluster(t)
			cluster, former := nodes[0].clusterID(), memberID(t, nodes[0])
			stopNode(t, nodes[0])
			harm(t, nodes[0], cluster)
			if nodes[0] = startNode(t, nodes[0].cfg); nodes[0].clusterID() != cluster || memberID(t, nodes[0]) == former {
				t.Fatalf("%s of %s follows %s of %s", memberID(t, nodes[0]), nodes[0].clusterID(), former, cluster)
			}
			wantLevel(t, nodes, 100)
			awaitVoters(t, nodes, 3)
		})
	}
}

// wantKeptFiles starts a stopped node with damaged files. It must neither run nor delete its archive.
func wantKeptFiles(t *testing.T, n *Node, last int) {
	t.Helper()
	var log lines
	cfg := n.cfg
	cfg.Logger = slogTo(&log)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	started := make(chan error, 1)
	go func() {
		n, err := Start(ctx, cfg)
		if err == nil {
			err = n.Stop(ctx)
		}
		started <- err
	}()
	wait.For(t, "the node's decision", func() bool { return len(started) > 0 || log.count("keeps its damaged files") > 0 })
	if len(started) == 0 {
		if _, err := newTestClient(t, client.Config{}, n).Verify(ctx, n.Address()); !errors.Is(err, archive.ErrCorrupt) {
			t.Errorf("Verify of the waiting node returned %v", err)
		}
	}
	cancel()
	if err := <-started; !errors.Is(err, archive.ErrCorrupt) {
		t.Errorf("the start returned %v", err)
	}
	vol, err := logfile.OpenNode(cfg.Dir)
	must(t, err)
	defer vol.Close()
	if w, err := vol.Watermark(t.Context(), feed); w != archivetest.ID(last) {
		t.Errorf("the archive ends with %q: %v", w, err)
	}
}

func TestDamagedFilesAreKeptWhileNoOtherNodeLeads(t *testing.T) {
	t.Parallel()
	nodes := filledCluster(t)
	stopNode(t, nodes[2])
	write(t, nodes[0], 101, 200)
	wantLevel(t, nodes[:2], 200)
	stopNode(t, nodes[1])
	stopNode(t, nodes[0])
	restart(t, nodes, 2, nil) // it replies, but lacks records
	must(t, os.Remove(nodes[0].path(raftFile)))
	wantKeptFiles(t, nodes[0], 200)
}

func TestDamagedFilesAreKeptBesideANewClusterOfTheSameName(t *testing.T) {
	t.Parallel()
	old, other := startCluster(t, 1)[0], startCluster(t, 1)[0]
	write(t, old, 1, 100)
	stopNode(t, old)
	must(t, os.Remove(old.path(raftFile)))
	old.cfg.Peers = []string{other.Address()}
	wantKeptFiles(t, old, 100)
	if old.anotherLeads(t.Context(), old.storedCluster()) || !old.anotherLeads(t.Context(), other.clusterID()) {
		t.Errorf("%s is taken for the leader of %s, or not of its own cluster", other.clusterID(), old.storedCluster())
	}
}

func TestArchiveThatNamesNoClusterIsKept(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, 1)
	write(t, nodes[0], 1, 100)
	stopNode(t, nodes[0])
	flipBit(t, nodes[0], "cluster")
	wantKeptFiles(t, nodes[0], 100)
}

// With a node down, a damaged one must stay a member: the others need its vote. The reply of
// a node without a vote does not count.
func TestDamagedNodeStaysWithoutAMajority(t *testing.T) {
	t.Parallel()
	nodes := filledCluster(t)
	wantLevel(t, []*Node{startNode(t, Config{Name: "d", NonVoter: true, Peers: []string{nodes[0].Address()}})}, 100)
	makeLeader(t, nodes[0], "a")
	stopNode(t, nodes[2])
	former := nodes[1].current.Load()
	former.end(errHurt)
	wait.For(t, "its next start", func() bool { m := nodes[1].current.Load(); return m != nil && m != former })
	write(t, nodes[0], 101, 110)
	wantLevel(t, nodes[:2], 110)
}

// wreckBucket overwrites the root page of a bucket under the running node.
func wreckBucket(t *testing.T, n *Node, bucket string) {
	t.Helper()
	file, err := os.ReadFile(n.path(archiveFile))
	must(t, err)
	path := filepath.Join(t.TempDir(), "copy")
	must(t, os.WriteFile(path, file, 0o600))
	db, err := bbolt.Open(path, 0o600, nil)
	must(t, err)
	defer db.Close()
	var root int
	must(t, db.View(func(tx *bbolt.Tx) error { root = int(tx.Bucket([]byte(bucket)).Root()); return nil }))
	if root == 0 {
		t.Fatalf("%s has no page of its own", bucket)
	}
	f, err := os.OpenFile(n.path(archiveFile), os.O_WRONLY, 0)
	must(t, err)
	size := db.Info().PageSize
	_, err = f.WriteAt(make([]byte, size), int64(root*size))
	must(t, errors.Join(err, f.Close()))
}

// withKeys appends 200 records with a key each to another stream, and 40 commits to feed. Then
// the buckets of keys and of the index have pages of their own.
func withKeys(t *testing.T) ([]*Node, *client.Client) {
	t.Helper()
	nodes := startCluster(t, 3)
	c := newTestClient(t, client.Config{Timeout: wait.Timeout}, nodes...)
	records := archivetest.Records(1, 200)
	for i := range records {
		records[i] = archivetest.Noise(fmt.Sprint("k", i), i+1, 8)
	}
	_, err := c.Append(t.Context(), "other/s", evtid.ID{}, records)
	must(t, err)
	for i := 1; i <= 40; i++ {
		write(t, nodes[0], i, i)
	}
	wantLevel(t, nodes, 40)
	return nodes, c
}

func TestCallOnADamagedLeaderGoesToTheNextOne(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		bucket string
		call   func(context.Context, *client.Client) error
	}{
		"Append": {"index", func(ctx context.Context, c *client.Client) error {
			_, err := c.Append(ctx, feed, archivetest.ID(40), archivetest.Records(41, 41))
			return err
		}},
		"Watermark": {"index", func(ctx context.Context, c *client.Client) error { _, err := c.Watermark(ctx, feed); return err }},
		"Spans": {"spans", func(ctx context.Context, c *client.Client) error {
			_, err := c.Spans(ctx, "other/s", "k5", evtid.ID{})
			return err
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			nodes, c := withKeys(t)
			wreckBucket(t, awaitLeader(t, nodes), tc.bucket)
			must(t, tc.call(t.Context(), c))
		})
	}
}

func TestDropOnADamagedLeaderGoesToTheNextOne(t *testing.T) {
	t.Parallel()
	var fail atomic.Bool
	a := startNode(t, Config{Name: "a", Bootstrap: true, store: func(v *logfile.Volume, entries []logfile.Entry) error {
		if fail.Swap(false) {
			return errHurt
		}
		return v.Store(entries)
	}})
	nodes := []*Node{a, startNode(t, Config{Name: "b", Peers: []string{a.Address()}}), startNode(t, Config{Name: "c", Peers: []string{a.Address()}})}
	awaitVoters(t, nodes, 3)
	write(t, a, 1, 100)
	makeLeader(t, a, "a")
	wantLevel(t, nodes, 100)
	fail.Store(true)
	must(t, newTestClient(t, client.Config{Timeout: wait.Timeout}, nodes...).Drop(t.Context(), feed, archive.Floor{Deleted: archivetest.ID(10)}))
}

// The leader has a damaged page that only a copy of its file reads.
func TestCopyFromADamagedLeaderEndsIt(t *testing.T) {
	t.Parallel()
	nodes, c := withKeys(t)
	for range cachedEntries {
		must(t, c.Drop(t.Context(), feed, archive.Floor{Deleted: archivetest.ID(10)}))
	}
	lead := awaitLeader(t, nodes)
	m := lead.current.Load()
	wait.For(t, "the sweep", func() bool { return m.vol.Sweep(t.Context(), time.Now()) == nil && m.vol.Cut() > 0 })
	wreckBucket(t, lead, "spans")
	d := startNode(t, Config{Name: "d", Peers: []string{nodes[0].Address(), nodes[1].Address()}})
	wait.For(t, "the new node has both streams", func() bool { return len(d.Status().Streams) == 2 })
}
