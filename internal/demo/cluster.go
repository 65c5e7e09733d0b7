package demo

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/replica/client"
)

// clusterID names the demonstration's archive.
const clusterID = "evtlog-demo"

// pollInterval is the time between two checks of a condition.
const pollInterval = 20 * time.Millisecond

// cluster is an archive of three nodes, each in a process of its own, and a client that knows
// only their addresses.
type cluster struct {
	*client.Client
	nodes []*archiveNode
}

// archiveNode is one node. Its address stays the same when it is started again.
type archiveNode struct {
	id, address string
	command     func() *exec.Cmd
	*process
}

func (n *archiveNode) start() (err error) {
	n.process, err = startProcess(n.command(), func(string, string) {})
	return err
}

// startCluster starts the nodes one after another. The first node bootstraps the cluster.
func startCluster(ctx context.Context, dir string, child func(redisURL string, args ...string) *exec.Cmd) (c *cluster, err error) {
	c = &cluster{}
	defer func() {
		if err != nil {
			err = errors.Join(err, c.stop())
		}
	}()
	var addresses []string
	for _, id := range []string{"arch-1", "arch-2", "arch-3"} {
		args := []string{"node", "--dir", filepath.Join(dir, id), "--name", id}
		if len(addresses) > 0 {
			args = append(args, "--peers", strings.Join(addresses, ","))
		}
		n := &archiveNode{id: id, command: func() *exec.Cmd { return child("", args...) }}
		if err := n.start(); err != nil {
			return c, fmt.Errorf("archive node %s: %w", id, err)
		}
		n.address = n.ready
		again := append(slices.Clone(args), "--listen", n.address)
		n.command = func() *exec.Cmd { return child("", again...) }
		c.nodes = append(c.nodes, n)
		addresses = append(addresses, n.address)
	}
	c.Client, err = client.New(client.Config{Addresses: addresses, Cluster: clusterID})
	if err != nil {
		return c, err
	}
	return c, c.awaitVoters(ctx)
}

func (c *cluster) addresses() (all []string) {
	for _, n := range c.nodes {
		all = append(all, n.address)
	}
	return all
}

// awaitVoters waits until all three have a vote: only then does an acknowledged append
// survive the loss of any of them.
func (c *cluster) awaitVoters(ctx context.Context) error {
	return waitUntil(ctx, "every archive node is a voter", func() bool {
		status, err := c.Status(ctx, c.nodes[0].address)
		voters := 0
		for _, s := range status.Servers {
			if s.Voter {
				voters++
			}
		}
		return err == nil && voters == len(c.nodes)
	})
}

// leader returns the leader, or nil if no node reports that it leads.
func (c *cluster) leader(ctx context.Context) *archiveNode {
	for _, n := range c.nodes {
		if status, err := c.Status(ctx, n.address); err == nil && strings.EqualFold(status.State, "leader") {
			return n
		}
	}
	return nil
}

func (c *cluster) stop() error {
	errs := make([]error, len(c.nodes)+1)
	var wg sync.WaitGroup
	for i, n := range c.nodes {
		wg.Go(func() { errs[i] = n.Stop() })
	}
	wg.Wait()
	if c.Client != nil {
		errs[len(c.nodes)] = c.Client.Close()
	}
	return errors.Join(errs...)
}

// consistent reports whether all nodes store the same blocks with valid checksums. No record may be
// appended during the call.
func (c *cluster) consistent(ctx context.Context) (bool, error) {
	nodes := make([]archive.NodeStatus, len(c.nodes))
	err := waitUntil(ctx, "all archive nodes have the same entries", func() bool {
		for i, n := range c.nodes {
			var err error
			nodes[i], err = c.Status(ctx, n.address)
			if err != nil {
				return false
			}
		}
		return !slices.ContainsFunc(nodes, func(st archive.NodeStatus) bool { return st.Applied != nodes[0].Applied })
	})
	if err != nil {
		return false, err
	}
	for i, n := range c.nodes {
		_, err := c.Verify(ctx, n.address)
		if errors.Is(err, archive.ErrCorrupt) {
			return false, nil
		}
		if err != nil {
			return false, err
		}
		if nodes[i].Chain != nodes[0].Chain {
			return false, nil
		}
	}
	return true, nil
}

// waitUntil waits until a condition holds. The error names the condition.
func waitUntil(ctx context.Context, what string, holds func() bool) error {
	for !holds() {
		select {
		case <-ctx.Done():
			return fmt.Errorf("gave up waiting until %s: %w", what, ctx.Err())
		case <-time.After(pollInterval):
		}
	}
	return nil
}
