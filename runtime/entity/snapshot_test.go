package entity_test

import (
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/keyspace"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/embedded"
	"github.com/evtlog/evtlog/runtime/entity"
)

var withSnapshots = config{Version: "1", MaxActive: 1}

// snapshotHash and snapshotField follow docs/contributing/formats/wire.md.
const snapshotHash = "emq:{bank}:stream:accounts:snapshot:newer"

func snapshotField(key string) string {
	sum := sha256.Sum256([]byte(key))
	return base64.RawURLEncoding.EncodeToString(sum[:18])
}

func hasSnapshot(srv *redistest.Server, key string) bool {
	return slices.Contains(srv.List("HKEYS", snapshotHash), snapshotField(key))
}

// wantRebuild checks the balance of a key that is not in memory, and how many events its rebuild applies.
func (p *process) wantRebuild(key string, balance, events int) {
	p.t.Helper()
	p.evict()
	before := p.applied.Load()
	p.wantBalance(key, balance)
	if n := p.applied.Load() - before; n != int64(events) {
		p.t.Fatalf("the rebuild has applied %d events, want %d", n, events)
	}
}

func TestASnapshotShortensTheRebuild(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	p := startProcess(t, srv.URL(), runtime.StreamConfig{Archive: evtlogtest.NewArchive(), Durability: runtime.Batch(10_000)}, withSnapshots)
	p.fill("ada", snapshotEvery+3)
	p.wantRebuild("ada", snapshotEvery+3, 3)

	records := evtlogtest.Records(t, p.stream)
	stored := srv.Do("HGET", snapshotHash, snapshotField("ada"))
	want := fmt.Sprintf(`","count":1000,"first":"%s","last":"%s","state":{"Balance":1000,"Events":1000}}`, records[0].ID, records[999].ID)
	if !strings.HasPrefix(stored, `{"version":"1 `) || !strings.HasSuffix(stored, want) {
		t.Errorf("the snapshot is %s", stored)
	}
	ms, _ := strconv.Atoi(strings.TrimPrefix(srv.Do("PTTL", snapshotHash), ":"))
	if ttl := time.Duration(ms) * time.Millisecond; ttl <= 29*day || ttl > 30*day {
		t.Errorf("the snapshot lives for %s", ttl)
	}

	for _, useless := range []string{
		"no JSON",
		strings.Replace(stored, `"1 `, `"2 `, 1),
		strings.Replace(stored, records[999].ID.String(), records[1002].ID.Next().String(), 1), // ahead of the log
	} {
		srv.Do("HSET", snapshotHash, snapshotField("ada"), strings.Replace(useless, `"Balance":1000`, `"Balance":-1`, 1))
		p.wantRebuild("ada", snapshotEvery+3, snapshotEvery+3)
	}
	p.wantRebuild("ada", snapshotEvery+3, 0)

	check(t, p.stream.ArchiveAndTrim(wait.Context(t)))
	srv.Do("FLUSHALL")
	p.wantRebuild("ada", snapshotEvery+3, snapshotEvery+3)
}

func TestASnapshotOfAnotherTypeIsIgnored(t *testing.T) {
	t.Parallel()
	p := oneProcess(t, withSnapshots)
	p.fill("ada", snapshotEvery)
	check(t, p.stream.Close(wait.Context(t)))
	type account struct{ Balance, Events, Deposits int }
	accounts, err := entity.Start(t.Context(), evtlogtest.Open(t, p.rt, runtime.StreamConfig{Name: streamName}), entity.Config[account, event]{
		Apply: func(a *account, _ event) { a.Deposits++ }, Types: eventTypes, Version: "1",
	})
	check(t, err)
	if a, _, err := accounts.State(t.Context(), "ada"); a.Deposits != snapshotEvery || err != nil {
		t.Error(a, err)
	}
}

func TestSnapshotSkipsLossyOrOversizedState(t *testing.T) {
	t.Parallel()
	type notes struct {
		ByName map[string]string `json:",omitempty"`
	}
	srv := redistest.Start(t)
	stream := startRuntime(t, srv.URL(), runtime.StreamConfig{}).Stream(streamName)
	all, err := entity.Start(t.Context(), stream, entity.Config[notes, int]{
		Version: "1",
		Apply: func(n *notes, size int) {
			n.ByName = map[string]string{}
			if size > 0 {
				n.ByName["a"] = strings.Repeat("x", size)
			}
		},
	})
	check(t, err)
	for size, want := range map[int]bool{0: false, 1: true, 1 << 20: false} {
		key, sizes := fmt.Sprint(size), append(make([]int, snapshotEvery/2-1), size)
		for range 2 {
			_, err := all.Do(t.Context(), key, func(notes) ([]int, error) { return sizes, nil })
			check(t, err)
		}
		if hasSnapshot(srv, key) != want {
			t.Errorf("a state of %d bytes has a snapshot: %t", size, !want)
		}
	}
}

func TestEraseAndDeleteRemoveSnapshots(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	p := startProcess(t, srv.URL(), runtime.StreamConfig{Archive: withBucket(t), Durability: runtime.Batch(10_000)}, withSnapshots)
	p.fill("ada", snapshotEvery)
	p.fill("bob", snapshotEvery)
	p.erase("ada")
	if hasSnapshot(srv, "ada") {
		t.Error("the erasure has left the snapshot")
	}
	p.wantRebuild("bob", snapshotEvery, 0)
	p.fill("ada", snapshotEvery)
	p.wantRebuild("ada", snapshotEvery, 0)
	check(t, p.stream.Delete(wait.Context(t)))
	if left := srv.List("KEYS", "*snapshot*"); len(left) > 0 {
		t.Errorf("the deletion has left %v", left)
	}
}

// slowAccount is a state whose MarshalJSON blocks until the test releases it.
type slowAccount struct{ account }

// encodings receives a channel from each blocked MarshalJSON call. Closing that channel releases
// the call.
var encodings = make(chan chan struct{})

func (a slowAccount) MarshalJSON() ([]byte, error) {
	proceed := make(chan struct{})
	encodings <- proceed
	<-proceed
	return fmt.Appendf(nil, `{"Balance":%d,"Events":%d}`, a.Balance, a.Events), nil
}

func TestASnapshotInFlightDoesNotOutliveItsRecords(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name   string
		stream runtime.StreamConfig
		remove func(*process)
	}{
		{"erasure", runtime.StreamConfig{Archive: withBucket(t), Durability: runtime.Batch(10_000)}, func(p *process) { p.erase("ada") }},
		{"deletion", runtime.StreamConfig{}, func(p *process) { check(t, p.stream.Delete(wait.Context(t))) }},
	} {
		srv := redistest.Start(t)
		remover := startProcess(t, srv.URL(), c.stream, config{})
		stream := startRuntime(t, srv.URL(), c.stream).Stream(streamName)
		accounts, err := entity.Start(t.Context(), stream, entity.Config[slowAccount, event]{Apply: (*slowAccount).apply, Types: eventTypes, Version: "1"})
		check(t, err)
		remover.fill("ada", snapshotEvery)
		result := make(chan error, 1)
		go func() {
			_, _, err := accounts.State(t.Context(), "ada")
			result <- err
		}()
		proceed := wait.Receive(t, "the snapshot", encodings)
		c.remove(remover)
		close(proceed)
		check(t, wait.Receive(t, "State", result))
		if hasSnapshot(srv, "ada") {
			t.Errorf("a snapshot has outlived the %s", c.name)
		}
	}
}

func TestAnErasureRemovesASnapshotFromTheFilesOfADirectory(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	rt, err := embedded.Start(wait.Context(t), dir, runtime.Config{Logger: slog.New(slog.DiscardHandler)})
	check(t, err)
	t.Cleanup(func() { _ = rt.Stop(wait.Context(t)) })
	p := startEntities(t, rt, evtlogtest.Open(t, rt, runtime.StreamConfig{Name: streamName}), withSnapshots)
	p.fill("ada", snapshotEvery)
	inFiles := func() (found bool) {
		_ = filepath.WalkDir(dir, func(path string, _ fs.DirEntry, _ error) error {
			data, _ := os.ReadFile(path)
			found = found || strings.Contains(string(data), `"Balance":1000`)
			return nil
		})
		return found
	}
	wait.For(t, "the snapshot in a file", inFiles)
	p.erase("ada")
	if inFiles() {
		t.Error("a file still has the snapshot")
	}
}

func TestEntitiesOnACluster(t *testing.T) {
	t.Parallel()
	cluster := redistest.StartCluster(t, 3)
	p := startProcess(t, cluster.URL(), runtime.StreamConfig{Archive: withBucket(t), Durability: runtime.Batch(10_000)}, withSnapshots)
	owner, _ := cluster.Owner(t, int(keyspace.Slot(snapshotHash)))
	for _, key := range []string{"ada", "{bob}"} {
		p.fill(key, snapshotEvery)
		p.wantWritten(key, "r1", deposit(1))
		p.wantRebuild(key, snapshotEvery+1, 1)
		p.wantDuplicate(key, "r1", withdraw(1_000_000))
	}
	p.erase("ada")
	if hasSnapshot(owner, "ada") || !hasSnapshot(owner, "{bob}") {
		t.Errorf("the erasure has left %v", owner.List("KEYS", "*snapshot*"))
	}
	check(t, p.stream.Delete(wait.Context(t)))
	if hasSnapshot(owner, "{bob}") {
		t.Error("the deletion has left a snapshot")
	}
}
