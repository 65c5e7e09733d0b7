package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/replica"
	"github.com/evtlog/evtlog/archive/replica/client"
	"github.com/evtlog/evtlog/internal/demo/child"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/freeport"
	"github.com/evtlog/evtlog/runtime"
)

const (
	clusterID = "bench"
	// leaderKills is the number of failovers that a full run measures.
	leaderKills = 9
)

// A cluster is a replicated archive of three child processes, together with a client that appends
// to one stream.
type cluster struct {
	members     []*member
	client      *client.Client
	stream      evtlog.StreamName
	recordCount int
}

func (e *env) startCluster(ctx context.Context) (*cluster, error) {
	dir, err := e.makeDir("processes")
	if err != nil {
		return nil, err
	}
	p := &cluster{stream: streamOf("failover")}
	for i := range 3 {
		m := &member{name: "n" + strconv.Itoa(i), dir: filepath.Join(dir, strconv.Itoa(i))}
		m.address, err = freeport.Address()
		if err != nil {
			return nil, err
		}
		p.members = append(p.members, m)
	}
	p.client, err = client.New(client.Config{Addresses: p.addresses(), Cluster: clusterID})
	if err != nil {
		return nil, err
	}
	for _, m := range p.members {
		if err := m.start(p.addressesExcept(m)); err != nil {
			p.close()
			return nil, err
		}
	}
	if err := p.waitUntilHealthy(ctx); err != nil {
		p.close()
		return nil, err
	}
	return p, nil
}

func (p *cluster) close() {
	for _, m := range p.members {
		m.Kill()
	}
	_ = p.client.Close()
}

func (p *cluster) addresses() []string { return p.addressesExcept(nil) }

// addressesExcept returns the addresses of all nodes other than self.
func (p *cluster) addressesExcept(self *member) (out []string) {
	for _, m := range p.members {
		if m != self {
			out = append(out, m.address)
		}
	}
	return out
}

// appendRecords archives the next n records and waits for the acknowledgement.
func (p *cluster) appendRecords(ctx context.Context, n int) error {
	if err := extendArchive(ctx, p.client, p.stream, p.recordCount, p.recordCount+n, n); err != nil {
		return err
	}
	p.recordCount += n
	return nil
}

// waitUntilHealthy waits until the cluster has one leader and two followers, all of which are
// voters and have applied the same entries.
func (p *cluster) waitUntilHealthy(ctx context.Context) error {
	return waitUntil(ctx, "three nodes vote and keep up", func() (bool, error) {
		var lead, following int
		var indexes []uint64
		for _, m := range p.members {
			st, err := p.client.Status(ctx, m.address)
			if err != nil {
				// The node is probably still starting.
				return false, supervise.Wait(ctx, 20*time.Millisecond)
			}
			switch {
			case st.State == "Leader" && countVoters(st) == len(p.members):
				lead++
			case st.State == "Follower" && st.LeaderID != "":
				following++
			}
			indexes = append(indexes, st.Applied)
		}
		return lead == 1 && following == 2 && slices.Min(indexes) == slices.Max(indexes), nil
	})
}

// leader returns the member that leads in the newest term.
func (p *cluster) leader(ctx context.Context) (lead *member, err error) {
	var term uint64
	for _, m := range p.members {
		st, err := p.client.Status(ctx, m.address)
		if err != nil {
			return nil, err
		}
		if st.State == "Leader" && st.Term >= term {
			lead = m
		}
		term = max(term, st.Term)
	}
	if lead == nil {
		return nil, errors.New("no node leads")
	}
	return lead, nil
}

// killLeader kills the leader and returns the time until the next append is acknowledged. Before
// returning, it restarts the killed node and waits for that node to catch up.
func (p *cluster) killLeader(ctx context.Context) (time.Duration, error) {
	lead, err := p.leader(ctx)
	if err != nil {
		return 0, err
	}
	start := time.Now()
	lead.Kill()
	if err := p.appendRecords(ctx, 1); err != nil {
		return 0, err
	}
	took := time.Since(start)
	if err := lead.start(p.addressesExcept(lead)); err != nil {
		return 0, err
	}
	return took, p.waitUntilHealthy(ctx)
}

// measureLatency measures one caller whose appends wait for Redis and for the cluster.
func (p *cluster) measureLatency(ctx context.Context, e *env) (sample, error) {
	name, err := e.resetRedis(ctx)
	if err != nil {
		return sample{}, err
	}
	rt, log, err := e.start(ctx, fixture.Process{Streams: []runtime.StreamConfig{{Name: streamOf(name), Archive: p.client, Durability: runtime.Commit}}})
	if err != nil {
		return sample{}, err
	}
	defer e.stop(ctx, rt)
	s, err := e.measureCalls(e.scale(1000), 1, func() error {
		_, err := log.Append(ctx, smallRecord...)
		return err
	})
	if err != nil {
		return s, err
	}
	return s, checkArchiveCount(ctx, p.client, log.Name(), s.records)
}

// runCluster measures the latency of appends on three archive nodes. It then repeatedly kills the
// Raft leader, and reports the median time for which appends to the archive were unavailable.
func runCluster(ctx context.Context, e *env) ([]Row, error) {
	p, err := e.startCluster(ctx)
	if err != nil {
		return nil, err
	}
	defer p.close()
	latency, err := comparison{name: "cluster-append", unit: "µs (p50)", informative: true, product: p.measureLatency, metric: sample.median}.run(ctx, e)
	if err != nil {
		return nil, err
	}
	row := Row{Name: "cluster-append-failover", Unit: "s (p50)", Informative: true}
	for range e.pick(leaderKills, 3) {
		if err := p.appendRecords(ctx, 1); err != nil {
			return nil, err
		}
		took, err := p.killLeader(ctx)
		if err != nil {
			return nil, err
		}
		row.Rounds = append(row.Rounds, took.Seconds())
	}
	row.Product = median(row.Rounds)
	row.Note = fmt.Sprintf("SIGKILL of the leader to the first acknowledged append, default settings; the longest of %d took %.2f s", len(row.Rounds), slices.Max(row.Rounds))
	row.Ratio = row.Product
	return []Row{latency, row}, nil
}

func countVoters(st archive.NodeStatus) (n int) {
	for _, s := range st.Servers {
		if s.Voter {
			n++
		}
	}
	return n
}

// runNode runs one archive node with default settings in a child process. args contains the node's
// directory, name and address, followed by the addresses of its peers.
func runNode(ctx context.Context, args []string, _ io.Writer) error {
	node, err := replica.Start(ctx, replica.Config{
		Cluster: clusterID, Dir: args[0], Name: args[1], Listen: args[2], Peers: args[3:], Bootstrap: args[1] == "n0",
	})
	if err != nil {
		return err
	}
	select {
	case <-ctx.Done():
	case <-node.Done():
	}
	stop, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
	defer cancel()
	return errors.Join(node.Err(), node.Stop(stop))
}

// A member is one node of a cluster.
type member struct {
	*child.Process
	name, dir, address string
}

func (m *member) start(peers []string) (err error) {
	m.Process, err = child.Start(child.Self(append([]string{"node", m.dir, m.name, m.address}, peers...)...), nil)
	return err
}
