package positions_test

import (
	"io/fs"
	"path/filepath"
	"strings"
	"testing"

	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/archive/replica"
	"github.com/evtlog/evtlog/archive/replica/client"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

func TestGroupsAreRestoredFromANodeAboveABucket(t *testing.T) {
	w, bucket := newTestEnv(t), t.TempDir()
	node, err := replica.Start(w.ctx, replica.Config{Dir: t.TempDir(), Name: "a", Cluster: "shop", Bootstrap: true, Listen: "127.0.0.1:0"})
	must(t, err)
	t.Cleanup(func() { must(t, node.Stop(wait.Context(t))) })
	nodes, err := client.New(client.Config{Addresses: []string{node.Address()}, Cluster: "shop"})
	must(t, err)
	t.Cleanup(func() { must(t, nodes.Close()) })
	w.store, err = history.New(nodes, history.Config{Bucket: bucket})
	must(t, err)
	start := func() *process {
		return w.open(runtime.StreamConfig{Name: name, Archive: w.store, Durability: runtime.Batch(10_000)})
	}

	p := start()
	ids := p.add(20)
	must(t, p.consume(&handler{}, plain).Stop(w.ctx))
	replayWithFailure(p, ids, errFails)
	p.stop()
	w.wipe()
	// The erasure moves all records to the bucket, the pending one too.
	p = start()
	p.archiveAndTrim()
	if n, err := p.stream.Erase(w.ctx, "5"); n != 2 || err != nil {
		t.Fatalf("Erase = %d, %v", n, err)
	}
	p.stop()
	w.wipe()
	p = start()
	p.expect(plain, ids[1])
	must(t, filepath.WalkDir(bucket, func(path string, _ fs.DirEntry, err error) error {
		if strings.Contains(path, "positions") {
			t.Errorf("the bucket has %s", path)
		}
		return err
	}))
	must(t, p.stream.Delete(w.ctx))
}

func TestErasedPendingRecordIsNotRestored(t *testing.T) {
	w := newTestEnv(t)
	var err error
	w.store, err = history.New(w.store, history.Config{Bucket: t.TempDir()})
	must(t, err)
	p, ids := startCaughtUp(w, 10)
	replayWithFailure(p, ids, errFails)
	p.stop()
	w.wipe()
	p = w.open(runtime.StreamConfig{Name: name, Archive: w.store, ReadOnly: true})
	if n, err := p.stream.Erase(w.ctx, "1"); n != 1 || err != nil {
		t.Fatalf("Erase = %d, %v", n, err)
	}
	w.open(runtime.StreamConfig{Name: name, Archive: w.store, Durability: runtime.Batch(10_000)}).expect(plain)
}

func TestGroupsAreRestoredInARedisCluster(t *testing.T) {
	t.Parallel()
	cluster := redistest.StartCluster(t, 3)
	w := &testEnv{t: t, ctx: wait.Context(t), url: cluster.URL(), store: openFile(t)}
	threeRestarts(w, plain, true, func() {
		for _, master := range cluster.Masters {
			master.Do("FLUSHALL")
		}
	})
}
