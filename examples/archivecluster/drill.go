package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive/replica/client"
	"github.com/evtlog/evtlog/evtlogtest"
)

const (
	streamName = evtlog.StreamName("archivecluster/feed")
	// hot is how many records stay in Redis.
	hot = 200
	// killEvery is the time between two kills of the leader.
	killEvery = 3 * time.Second
	// timeout bounds each wait for the cluster.
	timeout = 30 * time.Second
)

// cluster is the set of node processes.
type cluster struct {
	dir      string
	client   *client.Client
	members  []*member
	fourth   *member // joins later
	progress io.Writer
	// delta counts restarts after which a node was sent only what it lacked, and
	// received the bytes that the restarted and new nodes were sent.
	delta    int
	received uint64
}

// drill runs the whole scenario.
func drill(ctx context.Context, duration time.Duration, progress io.Writer) (r report, err error) {
	dir, err := os.MkdirTemp("", "evtlog-archivecluster-")
	if err != nil {
		return r, err
	}
	defer os.RemoveAll(dir)
	url := os.Getenv("EVTLOG_REDIS_URL")
	if url == "" {
		var stop func()
		if url, stop, err = evtlogtest.StartRedis(ctx); err != nil {
			return r, err
		}
		defer stop()
	}
	c, err := startCluster(ctx, dir, progress)
	if err != nil {
		return r, err
	}
	defer c.stop()
	g, err := startGame(ctx, url, c.client)
	if err != nil {
		return r, err
	}
	stopped := false
	stop := func() error {
		if stopped {
			return nil
		}
		stopped = true
		return g.stop()
	}
	defer func() { err = errors.Join(err, stop()) }()
	if err := c.disturb(ctx, duration, g, &r); err != nil {
		return r, err
	}
	g.quiesce()
	after, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*timeout)
	defer cancel()
	if err := g.reconcile(after, &r); err != nil {
		return r, err
	}
	return r, c.compare(after, &r)
}

func startCluster(ctx context.Context, dir string, progress io.Writer) (*cluster, error) {
	c := &cluster{dir: dir, progress: progress}
	var addresses []string
	for _, id := range []string{"a", "b", "c", "d"} {
		m, err := newMember(dir, id)
		if err != nil {
			return nil, err
		}
		c.members = append(c.members, m)
		addresses = append(addresses, m.address)
	}
	var err error
	// The client knows the address of the fourth from the start.
	if c.client, err = client.New(client.Config{Addresses: addresses, Cluster: clusterID, CallTimeout: time.Second}); err != nil {
		return nil, err
	}
	c.fourth, c.members = c.members[3], c.members[:3:3]
	for _, m := range c.members {
		if err := m.start(c.peers(m)); err != nil {
			c.stop()
			return nil, err
		}
	}
	if err := c.awaitVoters(ctx, 3); err != nil {
		c.stop()
		return nil, err
	}
	fmt.Fprintln(progress, "three nodes form a cluster")
	return c, nil
}

// peers are the addresses of all others.
func (c *cluster) peers(of *member) (out []string) {
	for _, m := range c.members {
		if m != of {
			out = append(out, m.address)
		}
	}
	return out
}

func (c *cluster) stop() {
	var wg sync.WaitGroup
	for _, m := range c.members {
		if m.cmd != nil {
			wg.Go(m.stop)
		}
	}
	wg.Wait()
	_ = c.client.Close()
}

// leader returns the leader, and its status.
func (c *cluster) leader(ctx context.Context) (*member, client.Status) {
	for _, m := range c.members {
		if m.cmd == nil {
			continue
		}
		if st, err := c.status(ctx, m); err == nil && st.State == "Leader" {
			return m, st
		}
	}
	return nil, client.Status{}
}

func (c *cluster) status(ctx context.Context, m *member) (client.Status, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	return c.client.Status(ctx, m.address)
}

// until waits for a condition.
func until(ctx context.Context, what string, done func() bool) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for !done() {
		select {
		case <-ctx.Done():
			return fmt.Errorf("waiting for %s: %w", what, ctx.Err())
		case <-time.After(50 * time.Millisecond):
		}
	}
	return nil
}

func (c *cluster) awaitVoters(ctx context.Context, n int) error {
	return until(ctx, fmt.Sprintf("%d voters", n), func() bool {
		_, st := c.leader(ctx)
		voters := 0
		for _, s := range st.Servers {
			if s.Voter {
				voters++
			}
		}
		return voters == n
	})
}

// disturb kills leaders, adds the fourth node after a third of the time, and removes a
// follower after two thirds. On a slow machine it takes longer, so that no step is left out.
func (c *cluster) disturb(ctx context.Context, duration time.Duration, g *game, r *report) error {
	begin := time.Now()
	joined, removed := false, false
	for ctx.Err() == nil && (time.Since(begin) < duration-killEvery || !removed || r.LeaderKills < 2) {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(killEvery):
		}
		var err error
		switch passed := time.Since(begin); {
		case !joined && passed > duration/3:
			joined = true
			err = c.join(ctx)
		case !removed && passed > duration*2/3:
			removed = true
			err = c.removeFollower(ctx)
		default:
			err = c.killLeader(ctx, g, r)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// killLeader kills the leader, waits for the next fold, and brings it back.
func (c *cluster) killLeader(ctx context.Context, g *game, r *report) error {
	var (
		leader *member
		before client.Status
	)
	if err := until(ctx, "a leader", func() bool { leader, before = c.leader(ctx); return leader != nil }); err != nil {
		return err
	}
	at := time.Now()
	leader.kill()
	r.LeaderKills++
	if err := until(ctx, "a fold after the kill", func() bool { return g.foldedSince(at) }); err != nil {
		return err
	}
	gap := g.firstFoldAfter(at).Sub(at).Milliseconds()
	r.MaxUnavailableMS = max(r.MaxUnavailableMS, gap)
	fmt.Fprintf(c.progress, "leader %s killed; %d ms until the next fold\n", leader.name, gap)
	// The node must be down long enough to miss records.
	if err := until(ctx, "more folds", func() bool { return g.foldedSince(at.Add(time.Second)) }); err != nil {
		return err
	}
	if err := leader.start(c.peers(leader)); err != nil {
		return err
	}
	return c.awaitCaughtUp(ctx, leader, before.Applied)
}

// awaitCaughtUp waits until a node that was started is within a second of the leader, and
// counts the bytes that it received. had is the newest entry that the node had.
func (c *cluster) awaitCaughtUp(ctx context.Context, m *member, had uint64) error {
	var st client.Status
	err := until(ctx, "node "+m.name+" to catch up", func() bool {
		_, lead := c.leader(ctx)
		var err error
		st, err = c.status(ctx, m)
		return err == nil && lead.State != "" && st.Applied > had && st.Applied+200 >= lead.Committed
	})
	if err != nil {
		return err
	}
	c.received += st.ReceivedBytes
	if had > 0 {
		c.delta++
	}
	fmt.Fprintf(c.progress, "node %s had %d of %d entries; it was sent %d bytes\n", m.name, had, st.Applied, st.ReceivedBytes)
	return nil
}

func (c *cluster) join(ctx context.Context) error {
	if err := c.fourth.start(c.peers(c.fourth)); err != nil {
		return err
	}
	c.members = append(c.members, c.fourth)
	if err := c.awaitVoters(ctx, 4); err != nil {
		return err
	}
	fmt.Fprintln(c.progress, "node d has joined and votes")
	return c.awaitCaughtUp(ctx, c.fourth, 0)
}

// removeFollower removes a follower from the cluster.
func (c *cluster) removeFollower(ctx context.Context) error {
	var leader *member
	if err := until(ctx, "a leader", func() bool { leader, _ = c.leader(ctx); return leader != nil }); err != nil {
		return err
	}
	i := slices.IndexFunc(c.members, func(m *member) bool { return m != leader })
	m := c.members[i]
	if err := c.client.Remove(ctx, m.name, false); err != nil {
		return fmt.Errorf("remove %s: %w", m.name, err)
	}
	m.stop()
	c.members = slices.Concat(c.members[:i], c.members[i+1:])
	fmt.Fprintf(c.progress, "node %s was removed\n", m.name)
	return nil
}

// compare waits until all members have applied the same, and compares their
// chains.
func (c *cluster) compare(ctx context.Context, r *report) error {
	r.RestoredByDelta, r.ReceivedBytes, r.Nodes = c.delta, c.received, len(c.members)
	var lead client.Status
	if err := until(ctx, "a leader", func() bool { _, lead = c.leader(ctx); return lead.State != "" }); err != nil {
		return err
	}
	r.ChainsEqual = true
	for _, m := range c.members {
		var st client.Status
		err := until(ctx, "node "+m.name+" to hold everything", func() bool {
			var err error
			st, err = c.status(ctx, m)
			return err == nil && st.Applied >= lead.Applied
		})
		if err != nil {
			return err
		}
		r.ChainsEqual = r.ChainsEqual && st.Chain == lead.Chain
	}
	for _, s := range lead.Streams {
		r.Folded += int(s.Records)
	}
	return nil
}
