package console

import (
	"context"
	"strings"
	"sync"
	"time"

	"github.com/evtlog/evtlog/archive"
)

// measureNodes polls the archive's Raft nodes and marks leader changes on the timelines. It has its
// own loop because measure blocks while there is no leader.
func (c *collector) measureNodes(time.Time) (delay time.Duration) {
	ctx, cancel := context.WithTimeout(context.Background(), replyTimeout)
	defer cancel()
	nodes := queryNodes(ctx, c.opts)
	c.mu.Lock()
	before := c.leader
	for _, n := range nodes {
		if n.State == "leader" {
			c.leader = n.ID
		}
	}
	c.nodes = nodes
	elected := before != "" && c.leader != before
	leader := c.leader
	c.mu.Unlock()
	if elected {
		c.addMark(Mark{Text: "new leader: " + leader})
	}
	return measureInterval
}

// node is the JSON form of the status of an archive node.
type node struct {
	ID      string `json:"id"`
	Address string `json:"address"`
	// State is "leader", "follower", "candidate", "starting", or "silent" if the node
	// did not reply; Error then says why.
	State string `json:"state"`
	Error string `json:"error,omitempty"`
	// Behind counts the Raft log entries that the leader has applied and this node has not.
	Behind uint64 `json:"behind"`
	// Contact is the time since the node last heard from the leader, in milliseconds.
	Contact int64  `json:"contact"`
	Disk    uint64 `json:"disk"`
	Term    uint64 `json:"term"`
	applied uint64
	streams []archive.Stream
}

// queryNodes queries all nodes concurrently, and computes how far each is behind the leader.
func queryNodes(ctx context.Context, opts Options) []node {
	nodes := make([]node, len(opts.Nodes))
	var wg sync.WaitGroup
	for i, address := range opts.Nodes {
		wg.Go(func() {
			status, err := opts.NodeStatus(ctx, address)
			nodes[i] = nodeOf(address, status, err)
		})
	}
	wg.Wait()
	var newest uint64
	for _, n := range nodes {
		if n.State == "leader" {
			newest = max(newest, n.applied)
		}
	}
	for i, n := range nodes {
		if n.State != "silent" && newest > n.applied {
			nodes[i].Behind = newest - n.applied
		}
	}
	return nodes
}

func nodeOf(address string, s archive.NodeStatus, err error) node {
	if err != nil {
		return node{ID: address, Address: address, State: "silent", Error: err.Error()}
	}
	return node{
		ID: s.Node, Address: address, State: strings.ToLower(s.State), Contact: s.LastContactMS,
		Disk: s.FileBytes, Term: s.Term, applied: s.Applied, streams: s.Streams,
	}
}

// leadingNode returns the leader of the last measurement.
func (c *collector) leadingNode() (leader node, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, n := range c.nodes {
		if n.State == "leader" {
			return n, true
		}
	}
	return node{}, false
}
