package redislog

import (
	"net"
	"strings"
	"testing"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// Redis 8 cannot load a snapshot in which a node of a stream has deleted entries only. The other
// servers keep such a node too, so the test counts nodes: on the primary, on a replica, and
// after the append-only file was replayed.
func TestTrimsLeaveNoEmptyNode(t *testing.T) {
	t.Parallel()
	trim := "5 S S:trimmed S:archived S:checkpoint S:rewound 99-0 99-1 S:late: "
	for name, c := range map[string]struct {
		setup            string
		script           *redis.Script
		call, key, nodes string
	}{
		"a late stream ends with a deleted entry": {
			"GROUP g " + positionWhileLate + "; XADD S:late:g 1-0 n 1; XADD S:late:g 2-0 x y; XDEL S:late:g 2-0; XGROUP SETID S:late:g g 2-0",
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
