package redistest

import (
	"net"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog/internal/testing/wait"
)

// Cluster is a Redis Cluster of masters with one replica each.
type Cluster struct {
	// Masters and Replicas are in the same order as at the start: Replicas[i] follows
	// Masters[i]. Failovers change the roles, not the fields.
	Masters, Replicas []*Server
}

// StartCluster starts a cluster of n masters, each with a replica. A stall of the machine
// causes no failover; see [Cluster.SetNodeTimeout].
func StartCluster(t testing.TB, n int, args ...string) *Cluster {
	t.Helper()
	c := &Cluster{}
	buses := map[*Server]string{}
	start := func() *Server {
		_, bus, _ := net.SplitHostPort(FreeAddr(t))
		s := Start(t, append([]string{
			"--cluster-enabled", "yes", "--cluster-port", bus, "--cluster-node-timeout", "1000",
			"--cluster-replica-validity-factor", "0", "--cluster-replica-no-failover", "yes",
		}, args...)...)
		buses[s] = bus
		return s
	}
	for i := range n {
		c.Masters, c.Replicas = append(c.Masters, start()), append(c.Replicas, start())
		first, last := i*16384/n, (i+1)*16384/n-1
		c.Masters[i].Do("CLUSTER", "ADDSLOTSRANGE", strconv.Itoa(first), strconv.Itoa(last))
	}
	all := append(append([]*Server{}, c.Masters...), c.Replicas...)
	// Nodes that choose their own epochs can give a replica the same epoch as its master. The other
	// nodes then ignore that replica's CLUSTER FAILOVER TAKEOVER.
	for i, s := range all {
		if reply := s.Do("CLUSTER", "SET-CONFIG-EPOCH", strconv.Itoa(i+1)); reply != "+OK" {
			t.Fatalf("redistest: SET-CONFIG-EPOCH: %s", reply)
		}
	}
	for _, s := range all[1:] {
		meet(t, all[0], s, buses[s])
		meet(t, s, all[0], buses[all[0]])
	}
	for i, replica := range c.Replicas {
		id := c.Masters[i].Do("CLUSTER", "MYID")
		wait.For(t, "a replica to follow its master", func() bool { return replica.Do("CLUSTER", "REPLICATE", id) == "+OK" })
	}
	complete := func() bool {
		for i, s := range all {
			info := s.Do("CLUSTER", "INFO")
			if !strings.Contains(info, "cluster_state:ok") || !strings.Contains(info, "cluster_known_nodes:"+strconv.Itoa(2*n)) {
				return false
			}
			if i >= n && !strings.Contains(s.Do("INFO", "replication"), "master_link_status:up") {
				return false
			}
		}
		return true
	}
	wait.For(t, "a complete cluster", complete) // with a short timeout, the nodes gossip quickly
	c.SetNodeTimeout(15 * time.Second)
	wait.For(t, "a complete cluster", complete)
	for _, s := range all {
		s.Do("CONFIG", "SET", "cluster-replica-no-failover", "no")
	}
	return c
}

// meet returns when one node knows another. A node forgets a handshake that takes longer than the node timeout.
func meet(t testing.TB, node, other *Server, bus string) {
	t.Helper()
	id := other.Do("CLUSTER", "MYID")
	host, port, _ := net.SplitHostPort(other.Addr)
	wait.For(t, "two nodes to meet", func() bool {
		known := node.Do("CLUSTER", "NODES")
		if !strings.Contains(known, other.Addr+"@") {
			node.Do("CLUSTER", "MEET", host, port, bus)
		}
		return strings.Contains(known, id)
	})
}

// SetNodeTimeout sets how long a master may be silent before it is replaced. All servers must run.
func (c *Cluster) SetNodeTimeout(d time.Duration) {
	for _, s := range slices.Concat(c.Masters, c.Replicas) {
		s.Do("CONFIG", "SET", "cluster-node-timeout", strconv.FormatInt(d.Milliseconds(), 10))
	}
}

// URL names one node; the others are found from there.
func (c *Cluster) URL() string { return "redis://" + c.Masters[0].Addr }

// Owner returns the server that has a slot now, and a replica of it, or nil if it has none.
func (c *Cluster) Owner(t testing.TB, slot int) (owner, replica *Server) {
	t.Helper()
	running := slices.DeleteFunc(slices.Concat(c.Masters, c.Replicas), func(s *Server) bool { return !s.Running() })
	asked := -1
	wait.For(t, "a node of the cluster that is in order", func() bool {
		asked = slices.IndexFunc(running, func(s *Server) bool { return strings.Contains(s.Do("CLUSTER", "INFO"), "cluster_state:ok") })
		return asked >= 0
	})
	id := slotOwner(running[asked].Do("CLUSTER", "NODES"), slot)
	for _, s := range running {
		switch nodes := s.Do("CLUSTER", "NODES"); {
		case s.Do("CLUSTER", "MYID") == id:
			owner = s
		case strings.Contains(nodes, "myself,slave "+id):
			replica = s
		}
	}
	return owner, replica
}

// slotOwner reads the ID of a slot's owner out of CLUSTER NODES.
func slotOwner(nodes string, slot int) string {
	for line := range strings.Lines(nodes) {
		words := strings.Fields(line)
		for _, r := range words[min(8, len(words)):] {
			first, last, isRange := strings.Cut(r, "-")
			if !isRange {
				last = first
			}
			if !strings.HasPrefix(r, "[") && number(first) <= slot && slot <= number(last) {
				return words[0]
			}
		}
	}
	return ""
}

// MoveSlot moves a slot and its keys to another master, step by step as an operator's tool
// does. between is called during the move.
func (c *Cluster) MoveSlot(t testing.TB, slot int, to *Server, between func()) {
	t.Helper()
	from, _ := c.Owner(t, slot)
	s, fromID, toID := strconv.Itoa(slot), from.Do("CLUSTER", "MYID"), to.Do("CLUSTER", "MYID")
	to.Do("CLUSTER", "SETSLOT", s, "IMPORTING", fromID)
	from.Do("CLUSTER", "SETSLOT", s, "MIGRATING", toID)
	host, port, _ := net.SplitHostPort(to.Addr)
	for from.Do("CLUSTER", "COUNTKEYSINSLOT", s) != ":0" {
		for _, key := range from.List("CLUSTER", "GETKEYSINSLOT", s, "100") {
			if reply := from.Do("MIGRATE", host, port, key, "0", "10000"); reply != "+OK" && reply != "+NOKEY" {
				t.Fatalf("redistest: MIGRATE %s: %s", key, reply)
			}
		}
	}
	between()
	for _, s2 := range []*Server{to, from} {
		if reply := s2.Do("CLUSTER", "SETSLOT", s, "NODE", toID); reply != "+OK" {
			t.Fatalf("redistest: SETSLOT: %s", reply)
		}
	}
}

// SentinelGroup is a primary named "main", with two replicas and three sentinels.
type SentinelGroup struct {
	Servers, Sentinels []*Server
}

// StartSentinels starts a SentinelGroup. The sentinels replace a primary that does not reply for a
// second.
func StartSentinels(t testing.TB) *SentinelGroup {
	t.Helper()
	w := &SentinelGroup{Servers: []*Server{Start(t)}}
	host, port, _ := net.SplitHostPort(w.Servers[0].Addr)
	for range 2 {
		w.Servers = append(w.Servers, Start(t, "--replicaof", host+" "+port))
	}
	for range 3 {
		s := startSentinel(t)
		s.Do("SENTINEL", "MONITOR", "main", host, port, "2")
		s.Do("SENTINEL", "SET", "main", "down-after-milliseconds", "1000")
		s.Do("SENTINEL", "SET", "main", "failover-timeout", "5000")
		w.Sentinels = append(w.Sentinels, s)
	}
	wait.For(t, "the sentinels to know each other and the replicas", func() bool {
		for _, s := range w.Sentinels {
			if len(s.List("SENTINEL", "SENTINELS", "main")) < 2 || len(s.List("SENTINEL", "REPLICAS", "main")) < 2 {
				return false
			}
		}
		return strings.Contains(w.Servers[0].Do("INFO", "replication"), "connected_slaves:2")
	})
	return w
}

// URL names the sentinels.
func (w *SentinelGroup) URL() string {
	var hosts []string
	for _, s := range w.Sentinels {
		hosts = append(hosts, s.Addr)
	}
	return "redis+sentinel://" + strings.Join(hosts, ",") + "/main"
}

// Primary returns the server that the first sentinel names.
func (w *SentinelGroup) Primary() *Server {
	at := w.Sentinels[0].List("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "main")
	for _, s := range w.Servers {
		if len(at) == 2 && s.Addr == net.JoinHostPort(at[0], at[1]) {
			return s
		}
	}
	return nil
}

func number(s string) int {
	n, err := strconv.Atoi(s)
	if err != nil {
		return -1
	}
	return n
}
