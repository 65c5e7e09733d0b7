package replica

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/replica/client"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/filestore"
	"github.com/evtlog/evtlog/internal/storage/replicaapi"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/long"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// A node that was wiped, or away for too long, gets the leader's file, and can lead with it.
func TestNodeJoinsAfterGarbageCollection(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, 3)
	c := newTestClient(t, client.Config{}, nodes...)
	for round, wipe := range []bool{true, false} {
		i, n := followerOf(nodes), 20*round
		stopNode(t, nodes[i])
		write(t, nodes[(i+1)%3], n+1, n+10)
		write(t, nodes[(i+1)%3], n+11, n+19)
		for range cachedEntries { // or the leader would send the swept entries from memory
			if err := c.Drop(t.Context(), feed, archive.Floor{Deleted: archivetest.ID(n + 10)}); err != nil {
				t.Fatal(err)
			}
		}
		for _, other := range []*Node{nodes[(i+1)%3], nodes[(i+2)%3]} {
			wait.For(t, "the sweep", func() bool {
				m, err := other.member()
				if err != nil || m.store.CollectGarbage(t.Context(), time.Now()) != nil {
					return false
				}
				rep, err := m.verify(t.Context())
				return err == nil && rep.Records == 9
			})
		}
		restart(t, nodes, i, func(cfg *Config) {
			if wipe {
				cfg.Dir = t.TempDir()
			}
		})
		wait.For(t, "the node leads", func() bool {
			_, _ = c.Transfer(t.Context(), nodes[i].cfg.Name) // rejected until it has caught up
			return nodes[i].Status().State == replicaapi.Leader
		})
		write(t, nodes[i], n+20, n+20)
		wait.For(t, "the node has ten records", func() bool {
			rep, err := c.Verify(t.Context(), nodes[i].Address())
			return err == nil && rep.Records == 10
		})
		if alarms := nodes[i].alarms.list(); len(alarms) > 0 {
			t.Error(alarms)
		}
	}
}

func TestBadSnapshotsAreRejected(t *testing.T) {
	t.Parallel()
	n := startCluster(t, 1)[0]
	files := raftFiles{m: n.current.Load()}
	take := func(last int) []byte {
		write(t, n, last, last)
		_, r, err := files.Open("applied")
		if err != nil {
			t.Fatal(err)
		}
		data, _ := io.ReadAll(r)
		return data
	}
	older, newest := take(1), take(2)
	for i, data := range [][]byte{older, newest[:300], bytes.Replace(newest, []byte("\x01n\x012"), []byte("\x01n\x013"), 1)} {
		sink, err := files.Create(1, 0, 0, raft.Configuration{}, 0, nil)
		if err != nil {
			t.Fatal(err)
		}
		_, _ = sink.Write(data)
		err = sink.Close()
		if left, _ := os.ReadDir(n.cfg.Dir); err == nil || len(left) != 2 || len(n.alarms.list()) != i+1 {
			t.Errorf("snapshot %d: %v, files %v, alarms %q", i, err, left, n.alarms.list())
		}
	}
	wantSameContent(t, []*Node{n}, 2)
}

// keptRecords of noiseBytes each make a snapshot that is larger than maxInFlight.
const keptRecords, noiseBytes = 200, 128 << 10

func noise(n int) evtlog.Record { return archivetest.Noise(strconv.Itoa(n%3), n, noiseBytes) }

// expireBehind appends records and deletes all but the newest, until stopped ends.
func expireBehind(ctx, stopped context.Context, c *client.Client, acked *atomic.Int64) {
	for prev, n := (evtid.ID{}), 1; n <= keptRecords && ctx.Err() == nil || sleep(stopped, 50*time.Millisecond); n++ {
		for prev != archivetest.ID(n) && ctx.Err() == nil {
			w, _ := c.Append(ctx, feed, prev, []evtlog.Record{noise(n)})
			prev = evtid.Later(prev, w)
		}
		acked.Store(int64(n))
		if n > keptRecords {
			_ = c.Drop(ctx, feed, archive.Floor{Deleted: archivetest.ID(n - keptRecords)}) // the next one makes up for it
		}
	}
}

// While all nodes sweep, one is wiped. Then it, or every node, is killed during or just after the copy.
func TestLongKilledDuringGarbageCollectionAndSnapshot(t *testing.T) {
	long.Test(t)
	t.Parallel()
	p := startProcesses(t)
	c := newTestClient(t, client.Config{Addresses: p.addresses})
	var acked atomic.Int64
	var writer sync.WaitGroup
	stopped, stop := context.WithCancel(t.Context())
	writer.Go(func() { expireBehind(t.Context(), stopped, c, &acked) })
	awaitLevel := func(n int64) {
		wait.For(t, fmt.Sprint("three voters with record ", n), func() bool {
			return !slices.ContainsFunc(p.addresses, func(address string) bool {
				st, _ := c.Status(t.Context(), address)
				votes := slices.ContainsFunc(st.Servers, func(s archive.ClusterMember) bool { return s.ID == st.Member && s.Voter })
				return !votes || len(st.Streams) == 0 || st.Streams[0].Watermark.Less(archivetest.ID(int(n)))
			})
		})
	}
	awaitLevel(keptRecords + 80)
	for round := range 6 {
		i, file := round%3, []string{filestore.PartFile, filestore.PartFile, filestore.NextFile}[round/2]
		p.kill(i)
		if err := os.RemoveAll(p.path(i)); err != nil {
			t.Fatal(err)
		}
		p.start(i)
		wait.For(t, file, func() bool {
			_, err := os.Stat(filepath.Join(p.path(i), file))
			info, _ := os.Stat(filepath.Join(p.path(i), archiveFile))
			return err == nil || info != nil && info.Size() > maxInFlight
		})
		sleep(t.Context(), rand.N(100*time.Millisecond))
		left, _ := os.ReadDir(p.path(i))
		t.Logf("round %d: killed with %v", round, left)
		for j := range p.running {
			if j == i || round%2 == 1 {
				p.kill(j)
				p.start(j)
			}
		}
		awaitLevel(acked.Load() + 40)
	}
	stop()
	writer.Wait()
	awaitLevel(acked.Load())
	for i := range p.running {
		p.kill(i)
		wantNewest(t, p.path(i), int(acked.Load()))
	}
}

// wantNewest checks that a swept file has exactly the records between its floor and last, by their keys.
func wantNewest(t *testing.T, dir string, last int) {
	t.Helper()
	v, err := filestore.OpenNode(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer v.Close()
	if rep, err := v.Verify(t.Context()); err != nil || int(rep.Records) >= last {
		t.Errorf("%s: %+v of %d records, %v", dir, rep, last, err)
	}
	f, _ := v.Floor(t.Context(), feed)
	for newest := last - 2; newest <= last; newest++ {
		n := newest
		for rec, err := range v.Read(t.Context(), feed, archive.Range{Key: noise(n).Key(), Reverse: true}) {
			if err != nil || !slices.Equal(rec.Fields, noise(n).Fields) {
				t.Fatalf("%s: record %d is %s, %v", dir, n, rec.ID, err)
			}
			n -= 3
		}
		if f.Deleted.Less(archivetest.ID(n)) || n > last-keptRecords {
			t.Errorf("%s lacks record %d of %d", dir, n, last)
		}
	}
}

func TestReadTimeoutAppliesOnlyWithinARequest(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ours, theirs := net.Pipe()
		conn, b := newRaftLayer("a:1", "a", "test", nil).track(ours, true), make([]byte, 1)
		time.AfterFunc(time.Hour, func() { _, _ = theirs.Write([]byte{1}) })
		_, idle := conn.Read(b)
		if _, begun := conn.Read(b); idle != nil || !errors.Is(begun, os.ErrDeadlineExceeded) {
			t.Errorf("while idle: %v; within a request: %v", idle, begun)
		}
	})
}
