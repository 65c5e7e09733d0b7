package replica

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/bbolt"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/replica/client"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/filestore"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

var errHurt = fmt.Errorf("hurt by the test: %w", archive.ErrCorrupt)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// filledCluster starts three nodes with 100 records.
func filledCluster(t *testing.T) []*Node {
	t.Helper()
	nodes := startCluster(t, 3)
	write(t, nodes[0], 1, 100)
	wantSameContent(t, nodes, 100)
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

// withKeys appends 200 records with a key each to another stream, and 40 blocks to feed. Then
// the buckets of keys and of the index have pages of their own.
func withKeys(t *testing.T) ([]*Node, *client.Client) {
	t.Helper()
	nodes := startClusterWith(t, 3, electing)
	c := newTestClient(t, client.Config{}, nodes...)
	records := archivetest.Records(1, 200)
	for i := range records {
		records[i] = archivetest.Noise(fmt.Sprint("k", i), i+1, 8)
	}
	_, err := c.Append(t.Context(), "other/s", evtid.ID{}, records)
	must(t, err)
	for i := 1; i <= 40; i++ {
		write(t, nodes[0], i, i)
	}
	wantSameContent(t, nodes, 40)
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
		"Spans": {"places", func(ctx context.Context, c *client.Client) error {
			_, err := c.Spans(ctx, "other/s", archive.Range{Key: "k5"}, 1)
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
	cfg := electing
	cfg.store = func(v *filestore.Store, entries []filestore.Entry) error {
		if fail.Swap(false) { // the leader stores an entry first
			return errHurt
		}
		return v.StoreEntries(entries)
	}
	nodes := startClusterWith(t, 3, cfg)
	write(t, nodes[0], 1, 100)
	wantSameContent(t, nodes, 100)
	fail.Store(true)
	must(t, newTestClient(t, client.Config{}, nodes...).Drop(t.Context(), feed, archive.Floor{Deleted: archivetest.ID(10)}))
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
	wait.For(t, "the sweep", func() bool {
		return m.store.CollectGarbage(t.Context(), time.Now()) == nil && m.store.LastCollected() > 0
	})
	wreckBucket(t, lead, "places")
	d := startNode(t, Config{Name: "d", Peers: []string{nodes[0].Address(), nodes[1].Address()}, electionTimeout: defaultElectionTimeout})
	wait.For(t, "the new node has both streams", func() bool { return len(d.Status().Streams) == 2 })
}

// A damaged node stops, keeps its files, and names the commands that bring it back.
func TestDamagedNodeStopsAndRejoins(t *testing.T) {
	t.Parallel()
	nodes := filledCluster(t)
	founder, cluster, former := nodes[0], nodes[0].clusterID(), memberID(t, nodes[0])
	founder.current.Load().stop(errHurt)
	wait.Receive(t, "the end of the node", founder.Done())
	wantNextStep(t, founder, founder.Err())
	peers := []string{nodes[1].Address(), nodes[2].Address()}
	for _, address := range peers {
		if !strings.Contains(founder.Err().Error(), address) {
			t.Errorf("the error does not name the peer %s: %v", address, founder.Err())
		}
	}
	if _, err := newTestClient(t, client.Config{}, founder).Verify(t.Context(), founder.Address()); !errors.Is(err, archive.ErrCorrupt) {
		t.Errorf("Verify of the ended node returned %v", err)
	}
	stopNode(t, founder)
	elect(t, nodes[1])
	write(t, nodes[1], 101, 200)

	moved := filepath.Join(t.TempDir(), "damaged")
	must(t, os.Rename(founder.cfg.Dir, moved))
	restart(t, nodes, 0, func(c *Config) { c.Peers = peers })
	wantSameContent(t, nodes, 200)
	awaitVoters(t, nodes, 3)
	if nodes[0].clusterID() != cluster || memberID(t, nodes[0]) == former {
		t.Errorf("%s of %s follows %s of %s", memberID(t, nodes[0]), nodes[0].clusterID(), former, cluster)
	}
	kept, err := filestore.OpenNode(moved)
	must(t, err)
	defer kept.Close()
	if w, err := kept.Watermark(t.Context(), feed); w != archivetest.ID(100) {
		t.Errorf("the kept archive ends with %q: %v", w, err)
	}
}

// The other nodes have a leader and all records, and the damaged node still changes no byte.
func TestDamagedNodeDoesNotStart(t *testing.T) {
	t.Parallel()
	nodes := filledCluster(t)
	cluster := nodes[0].clusterID()
	stopNode(t, nodes[0])
	awaitLeader(t, nodes[1:])
	change := func(t *testing.T, path string, harm func([]byte)) {
		b, err := os.ReadFile(path)
		must(t, err)
		harm(b)
		must(t, os.WriteFile(path, b, 0o600))
	}
	for name, harm := range map[string]func(t *testing.T, n *Node){
		"no raft.db":            func(t *testing.T, n *Node) { must(t, os.Remove(n.path(raftFile))) },
		"no archive.db":         func(t *testing.T, n *Node) { must(t, os.Remove(n.path(archiveFile))) },
		"the id of the cluster": func(t *testing.T, n *Node) { flipBit(t, n, "cluster"+cluster) },
		"the key of that id":    func(t *testing.T, n *Node) { flipBit(t, n, "cluster") },
		"the members":           func(t *testing.T, n *Node) { flipBit(t, n, "\x81\xa7Servers") },
		"the end of the log":    func(t *testing.T, n *Node) { damageEntry(t, n.cfg.Dir, storeAlone(t, n.cfg.Dir)) },
		"a meta page":           func(t *testing.T, n *Node) { change(t, n.path(archiveFile), func(b []byte) { b[40] ^= 1 }) },
		"everything": func(t *testing.T, n *Node) {
			change(t, n.path(archiveFile), func(b []byte) { clear(b[2*os.Getpagesize():]) })
		},
	} {
		t.Run(name, func(t *testing.T) {
			n := &Node{cfg: nodes[0].cfg}
			n.cfg.Dir = t.TempDir()
			n.cfg.Peers = []string{nodes[1].Address(), nodes[2].Address()}
			must(t, os.CopyFS(n.cfg.Dir, os.DirFS(nodes[0].cfg.Dir)))
			harm(t, n)
			before, _ := os.ReadFile(n.path(archiveFile)) // nil if it is missing
			started, err := Start(t.Context(), n.cfg)
			if err == nil {
				stopNode(t, started)
			}
			wantNextStep(t, n, err)
			if after, _ := os.ReadFile(n.path(archiveFile)); !bytes.Equal(before, after) {
				t.Errorf("the start has changed %s", archiveFile)
			}
		})
	}
}

// A node that restarts its Raft after another fault may find the damage only then.
func TestDamageFoundAtARestartEndsTheNode(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1)[0]
	write(t, n, 1, 100)
	must(t, os.Remove(n.path(raftFile)))
	n.current.Load().stop(errStalled)
	wait.Receive(t, "the end of the node", n.Done())
	wantNextStep(t, n, n.Err())
}

func wantNextStep(t *testing.T, n *Node, err error) {
	t.Helper()
	if !errors.Is(err, archive.ErrCorrupt) || !strings.Contains(err.Error(), "mv "+n.cfg.Dir+" ") || !strings.Contains(err.Error(), "--peers") {
		t.Fatalf("the node has ended with %v", err)
	}
}

func TestNodeStopsIfOneOfItsFilesIsDeleted(t *testing.T) {
	t.Parallel()
	for _, name := range []string{archiveFile, raftFile} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := startCluster(t, 1)[0]
			write(t, n, 1, 1)
			must(t, os.Remove(n.path(name)))
			wait.For(t, "the node to stop", func() bool { return errors.Is(n.Err(), archive.ErrCorrupt) })
		})
	}
}
