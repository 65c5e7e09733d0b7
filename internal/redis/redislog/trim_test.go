package redislog

import (
	"errors"
	"net"
	"strings"
	"testing"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// publish makes the stream ready, and publishes a record's ID as the watermark.
func publish(t *testing.T, l *Log, through int) {
	t.Helper()
	if err := l.PublishWatermark(t.Context(), readyState(t, l), at(through)); err != nil {
		t.Fatal(err)
	}
}

// Redis comes back without 4 to 6, which are archived. What was read from it before is not
// published, and nothing is trimmed, although the writer of 6, which got no reply, sent its
// record again.
func TestServerComesBackWithOlderData(t *testing.T) {
	t.Parallel()
	srv, l := realLog(t)
	fill(t, l, 1, 3)
	createGroup(t, l, "g", Oldest())
	if _, err := readerOf(t, l, "g", "m").ReadNew(10, 0); err != nil {
		t.Fatal(err)
	}
	publish(t, l, 3)
	srv.Do("SAVE")
	fill(t, l, 4, 6)
	run, err := l.ReadBatch(t.Context(), at(3), 10)
	if err != nil || !run.State.Ready() {
		t.Fatal(run, err)
	}
	srv.Kill()
	srv.Restart()
	wait.For(t, "it is back", func() bool { _, err := l.PublishedWatermark(t.Context()); return err == nil })
	fill(t, l, 6, 6)
	if err := l.PublishWatermark(t.Context(), run.State, at(6)); !errors.Is(err, evtlog.ErrRecovering) {
		t.Errorf("published what the server does not have: %v", err)
	}
	if _, err := l.TrimThrough(t.Context(), at(3), at(3)); !errors.Is(err, evtlog.ErrRecovering) {
		t.Errorf("trimmed before a recovery: %v", err)
	}
}

// A stream that another program archives is not trimmed by a process without its archive.
func TestTrimNeedsTheWatermark(t *testing.T) {
	t.Parallel()
	_, l := realLog(t)
	fill(t, l, 1, 9)
	publish(t, l, 5)
	var moved *WatermarkError
	if _, err := l.TrimThrough(t.Context(), at(3), evtid.ID{}); !errors.As(err, &moved) || moved.Published != at(5).String() {
		t.Fatal(err)
	}
	if _, err := l.TrimThrough(t.Context(), at(3), at(6)); !errors.As(err, &moved) || moved.Expected != at(6).String() {
		t.Fatal(err)
	}
	// The watermark may advance between the caller's read and its trim.
	if res, err := l.TrimThrough(t.Context(), at(3), at(4)); err != nil || res.Removed != 3 {
		t.Fatal(res, err)
	}
}

// A group that appears between TrimThrough's check and its script still holds the trim.
func TestTrimScriptChecksForeignGroupsAgain(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	l := openAt(t, Config{URL: srv.URL()}).Log("orders")
	srv.Do("XADD", "orders", "1-0", "n", "1")
	keys := []string{l.stream.Key(), TrimMarkKey(l.stream), l.stream.Archived()}
	for _, step := range [][2]string{{"XGROUP CREATE orders g 0", ":1"}, {"XREADGROUP GROUP g w STREAMS orders >", ":1"}, {"XACK orders g 1-0", ":0"}} {
		srv.Do(strings.Fields(step[0])...)
		err := l.exec(t.Context(), "trim", l.evalReady(trimScript, keys, "1-0", "1-1", l.stream.CatchUpStream(""), "", true, ""), nil)
		if n := srv.Do("XLEN", "orders"); err != nil || n != step[1] {
			t.Errorf("after %s the length is %s: %v", step[0], n, err)
		}
	}
}

// Redis 8 cannot load a snapshot in which a node of a stream has deleted entries only. The other
// servers keep such a node too, so the test counts nodes: on the primary, on a replica, and
// after the append-only file was replayed.
func TestTrimsLeaveNoEmptyNode(t *testing.T) {
	t.Parallel()
	trim := "4 S S:trimmed S:archived S:epoch 99-0 99-1 S:late:  0  "
	for name, c := range map[string]struct {
		setup            string
		script           *redis.Script
		call, key, nodes string
	}{
		"a catch-up stream ends with a deleted entry": {
			"GROUP g " + laggingPosition + "; XADD S:late:g 1-0 n 1; XADD S:late:g 2-0 x y; XDEL S:late:g 2-0; XGROUP SETID S:late:g g 2-0",
			pruneScript, "2 S S:late:g g", "S:late:g", "0",
		},
		"another program deleted the newest record":         {"FILL 1 100; XDEL S 100-0", trimScript, trim, "S", "0"},
		"another program deleted the last record of a node": {"FILL 1 150; XDEL S 100-0", trimScript, trim, "S", "1"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			primary := redistest.Start(t, "--appendonly", "yes", "--repl-diskless-sync-delay", "0")
			host, port, _ := net.SplitHostPort(primary.Addr)
			replica := redistest.Start(t, "--replicaof", host+" "+port)
			wait.For(t, "the replica follows", func() bool { return strings.Contains(replica.Do("INFO", "replication"), "master_link_status:up") })
			p := dialPlain(t, primary.Addr)
			for line := range strings.SplitSeq(c.setup, ";") {
				setUp(p, strings.Fields(line))
			}
			p.do(append([]string{"EVALSHA", p.load(c.script)}, strings.Split(c.call, " ")...)...)
			p.do("WAIT", "1", "0")
			check := func(where string, srv *redistest.Server) {
				if info := dialPlain(t, srv.Addr).do("XINFO", "STREAM", c.key); !strings.Contains(info, `"radix-tree-keys" `+c.nodes+" ") {
					t.Errorf("%s: want %s nodes: %s", where, c.nodes, info)
				}
			}
			check("primary", primary)
			check("replica", replica)
			p.do("DEBUG", "LOADAOF")
			check("append-only file", primary)
		})
	}
}

func TestRemovedIncludesAnotherClientsTrimBeyondTheMark(t *testing.T) {
	t.Parallel()
	srv, l := realLog(t)
	fill(t, l, 1, 9)
	wantRemoved := func(want evtid.ID) {
		t.Helper()
		if removed, err := l.Removed(t.Context()); err != nil || removed != want {
			t.Errorf("removed through %s, %v; want %s", removed, err, want)
		}
	}
	for _, n := range []int{2, 6} {
		if _, err := l.TrimThrough(t.Context(), at(n), evtid.ID{}); err != nil {
			t.Fatal(err)
		}
		wantRemoved(at(n))
		srv.Do("XTRIM", l.stream.Key(), "MINID", at(n+2).Entry())
		wantRemoved(at(n + 2).Prev())
	}
}
