package recovery

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/replica"
	"github.com/evtlog/evtlog/archive/replica/client"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/keyspace"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
)

// loss is a Redis that loses every write between the calls of begin and strike.
type loss struct {
	url           string
	begin, strike func()
}

func lossByCommand(t *testing.T, command ...string) loss {
	server := redistest.Start(t)
	return loss{server.URL(), func() {}, func() { server.Do(command...) }}
}

func lossByRestart(t *testing.T, args ...string) loss {
	redistest.Needs(t, redistest.Persistence)
	server := redistest.Start(t, args...)
	return loss{server.URL(), func() { server.Do("SAVE") }, func() {
		server.Kill()
		server.Restart()
	}}
}

// cutReplication disconnects the replicas once they have the stream's watermark.
func cutReplication(t *testing.T, primary *redistest.Server, replicas ...*redistest.Server) {
	for _, r := range replicas {
		wait.For(t, "replication", func() bool { return len(r.List("KEYS", payments.Archived())) == 1 })
	}
	primary.Do("ACL", "SETUSER", "default", "-psync", "-sync")
	primary.Do("CLIENT", "KILL", "TYPE", "replica")
}

var losses = map[string]func(*testing.T) loss{
	"FLUSHALL":     func(t *testing.T) loss { return lossByCommand(t, "FLUSHALL") },
	"DEL":          func(t *testing.T) loss { return lossByCommand(t, "DEL", payments.Key()) },
	"old snapshot": func(t *testing.T) loss { return lossByRestart(t) },
	"without INFO": func(t *testing.T) loss { return lossByRestart(t, "--rename-command", "INFO", "") },
	"Sentinel": func(t *testing.T) loss {
		group := redistest.StartSentinels(t)
		primary := group.Primary()
		return loss{group.URL(), func() { cutReplication(t, primary, group.Servers...) }, primary.Kill}
	},
	"Cluster": func(t *testing.T) loss {
		cluster := redistest.StartCluster(t, 3)
		owner, replica := cluster.Owner(t, int(keyspace.Slot(payments.Key())))
		return loss{cluster.URL(), func() { cutReplication(t, owner, replica) }, func() {
			owner.Kill()
			replica.Do("CLUSTER", "FAILOVER", "TAKEOVER")
		}}
	},
}

func startNodes(t *testing.T) archive.Archive {
	var addresses []string
	for _, name := range []string{"a", "b", "c"} {
		node, err := replica.Start(wait.Context(t), replica.Config{
			Dir: t.TempDir(), Name: name, Cluster: "bank", Listen: "127.0.0.1:0",
			Bootstrap: name == "a", Peers: addresses, Logger: slog.New(slog.DiscardHandler),
		})
		check(t, err)
		t.Cleanup(func() { node.Stop(context.Background()) })
		addresses = append(addresses, node.Address())
	}
	nodes, err := client.New(client.Config{Cluster: "bank", Addresses: addresses})
	check(t, err)
	t.Cleanup(func() { nodes.Close() })
	return nodes
}

// Redis loses a payment that is on its way to the archive nodes. The client retries, and the recovered
// Redis accepts the retry under a new ID. Only then does the first copy reach the archive.
func TestLateArchiveWriteDuplicatesNothing(t *testing.T) {
	t.Parallel()
	for name, newLoss := range losses {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			redis := newLoss(t)
			store := &lateArchive{Archive: startNodes(t)}
			writer := start(t, redis.url, runtime.StreamConfig{Archive: store, Durability: runtime.Commit})
			reader := start(t, redis.url, runtime.StreamConfig{ExternalArchive: true, ReadOnly: true})
			reader.consume()
			first := writer.pay("first")
			reader.expectHandled(first)

			redis.begin()
			store.slow.Store(true)
			writer.payOnlyInRedis("second")
			store.awaitDelayed(t)
			redis.strike()
			writer.payOnlyInRedis("second")
			writer.expectLog(first)
			second := store.deliver(t)

			if retried := writer.pay("second"); retried != second {
				t.Errorf("the retry returned %s, want the archived record %s", retried, second)
			}
			third := writer.pay("third")
			writer.expectLog(first, second, third)
			reader.expectHandled(first, second, third)
			if !slices.ContainsFunc(noticesOf[notice.Recovered](writer), func(r notice.Recovered) bool { return r.Diverged && r.Undone == 1 }) {
				t.Errorf("no recovery undid the retry: %+v", noticesOf[notice.Recovered](writer))
			}
			if lost := noticesOf[notice.Lost](writer); len(lost) > 0 {
				t.Errorf("no acknowledged record was lost, but evtlog reported %+v", lost)
			}
		})
	}
}

func TestWithoutCommitUndoneAppendsAreReported(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	store := &lateArchive{Archive: evtlogtest.NewArchive()}
	store.slow.Store(true)
	p := start(t, server.URL(), runtime.StreamConfig{Archive: store, Durability: runtime.Batch(10_000)})
	p.pay("payment")
	store.awaitDelayed(t)
	server.Do("FLUSHALL")
	undone := p.pay("payment")
	plain, err := p.Append(wait.Context(t), evtlog.F("data", "plain"))
	check(t, err)
	archived := store.deliver(t)
	check(t, p.ArchiveAndTrim(wait.Context(t)))
	p.expectLog(archived, plain)
	if !slices.ContainsFunc(noticesOf[notice.Lost](p), func(l notice.Lost) bool { return l.To == undone && strings.Contains(l.Reason, "rolled back") }) {
		t.Errorf("record %s was not reported: %+v", undone, noticesOf[notice.Lost](p))
	}
}

func TestHarmlessEventsDiscardNothing(t *testing.T) {
	t.Parallel()
	for name, prepare := range map[string]func(*testing.T) (url string, event func()){
		"restart": func(t *testing.T) (string, func()) {
			redis := lossByRestart(t, "--appendonly", "yes", "--appendfsync", "always")
			return redis.url, redis.strike
		},
		"slot migration": func(t *testing.T) (string, func()) {
			cluster := redistest.StartCluster(t, 3)
			slot := int(keyspace.Slot(payments.Key()))
			owner, _ := cluster.Owner(t, slot)
			next := cluster.Masters[(slices.Index(cluster.Masters, owner)+1)%3]
			return cluster.URL(), func() { cluster.MoveSlot(t, slot, next, func() {}) }
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			url, event := prepare(t)
			store := &lateArchive{Archive: evtlogtest.NewArchive()}
			p := start(t, url, runtime.StreamConfig{Archive: store, Durability: runtime.Batch(10_000)})
			p.consume()
			first := p.pay("first")
			check(t, p.ArchiveAndTrim(wait.Context(t)))
			store.slow.Store(true)
			unarchived := p.pay("second")
			event()
			p.pay("second")
			p.expectLog(first, unarchived)

			wait.For(t, "the result", func() bool { return len(noticesOf[notice.Recovered](p)) > 0 })
			starts, results := noticesOf[notice.RecoveryStarted](p), noticesOf[notice.Recovered](p)
			if len(starts) != 1 || len(results) != 1 || results[0].Diverged {
				t.Errorf("got %+v and %+v, want one recovery without a divergence", starts, results)
			}
			if restored := noticesOf[notice.GroupRestored](p); len(restored) > 0 {
				t.Errorf("a group was moved: %+v", restored)
			}
		})
	}
}

func TestRecoveryWorksAtTheMemoryLimit(t *testing.T) {
	t.Parallel()
	redistest.Needs(t, redistest.MemoryLimit)
	server := redistest.Start(t)
	p := start(t, server.URL(), runtime.StreamConfig{Archive: evtlogtest.NewArchive(), Durability: runtime.Commit})
	p.consume()
	first := p.pay("first")
	server.Do("CONFIG", "SET", "maxmemory", "1")
	server.Do("FLUSHALL")
	check(t, p.ArchiveAndTrim(wait.Context(t)))
	p.expectLog(first)
}

func TestUserWithoutINFOSharesAStream(t *testing.T) {
	t.Parallel()
	redistest.Needs(t, redistest.Users)
	server := redistest.Start(t)
	server.Do("ACL", "SETUSER", "reader", "on", ">secret", "~*", "&*", "+@all", "-info")
	first := start(t, server.URL(), runtime.StreamConfig{Archive: evtlogtest.NewArchive(), Durability: runtime.Commit}).pay("first")
	reader := start(t, "redis://reader:secret@"+server.Addr, runtime.StreamConfig{ExternalArchive: true, ReadOnly: true})
	reader.consume()
	reader.expectHandled(first)
}
