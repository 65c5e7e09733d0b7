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
	"github.com/evtlog/evtlog/internal/testing/freeport"
)

const (
	clusterID = "bench"
	// leaderKills is the number of kills of a full run.
	leaderKills = 9
)

// processes is a replicated archive of three processes, and a client of it that
// folds one stream.
type processes struct {
	members []*member
	client  *client.Client
	stream  evtlog.StreamName
	folded  int
}

func (e *env) newProcesses(ctx context.Context) (*processes, error) {
	dir, err := e.directory("processes")
	if err != nil {
		return nil, err
	}
	p := &processes{stream: streamOf("failover")}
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
		if err := m.start(p.addressesBut(m)); err != nil {
			p.close()
			return nil, err
		}
	}
	if err := p.healthy(ctx); err != nil {
		p.close()
		return nil, err
	}
	return p, nil
}

func (p *processes) close() {
	for _, m := range p.members {
		m.Kill()
	}
	_ = p.client.Close()
}

func (p *processes) addresses() []string { return p.addressesBut(nil) }

// addressesBut returns the addresses of the other nodes.
func (p *processes) addressesBut(self *member) (out []string) {
	for _, m := range p.members {
		if m != self {
			out = append(out, m.address)
		}
	}
	return out
}

// fold archives the next n records and returns when they are acknowledged.
func (p *processes) fold(ctx context.Context, n int) error {
	if err := foldUpTo(ctx, p.client, p.stream, p.folded, p.folded+n, n); err != nil {
		return err
	}
	p.folded += n
	return nil
}

// healthy waits until one node leads three voters, and the other two have all its entries.
func (p *processes) healthy(ctx context.Context) error {
	return until(ctx, "three nodes vote and keep up", func() (bool, error) {
		var lead, following int
		var indexes []uint64
		for _, m := range p.members {
			st, err := p.client.Status(ctx, m.address)
			if err != nil {
				// It is still starting.
				return false, supervise.Wait(ctx, 20*time.Millisecond)
			}
			switch {
			case st.State == "Leader" && voters(st) == len(p.members):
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
func (p *processes) leader(ctx context.Context) (lead *member, err error) {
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

// killLeader kills the leader and returns how long it took until a fold that
// was begun then was acknowledged.
func (p *processes) killLeader(ctx context.Context) (time.Duration, error) {
	lead, err := p.leader(ctx)
	if err != nil {
		return 0, err
	}
	start := time.Now()
	lead.Kill()
	if err := p.fold(ctx, 1); err != nil {
		return 0, err
	}
	took := time.Since(start)
	if err := lead.start(p.addressesBut(lead)); err != nil {
		return 0, err
	}
	return took, p.healthy(ctx)
}

// failoverTest kills one leader after the other.
func failoverTest(ctx context.Context, e *env) ([]Row, error) {
	p, err := e.newProcesses(ctx)
	if err != nil {
		return nil, err
	}
	defer p.close()
	row := Row{Name: "failover", Unit: "s (p50)"}
	for range e.pick(leaderKills, 3) {
		if err := p.fold(ctx, 1); err != nil {
			return nil, err
		}
		took, err := p.killLeader(ctx)
		if err != nil {
			return nil, err
		}
		row.Rounds = append(row.Rounds, took.Seconds())
	}
	row.Product = median(row.Rounds)
	row.Note = fmt.Sprintf("SIGKILL of the leader to the first acknowledged fold, default settings; the longest of %d took %.2f s", len(row.Rounds), slices.Max(row.Rounds))
	return []Row{row.judge(row.Product, atMost(1.2))}, nil
}

func voters(st archive.NodeStatus) (n int) {
	for _, s := range st.Servers {
		if s.Voter {
			n++
		}
	}
	return n
}

// commands as first argument make this program a part of a measurement, in a
// process of its own that can be killed.
func commands() map[string]func(ctx context.Context, args []string, out io.Writer) error {
	return map[string]func(ctx context.Context, args []string, out io.Writer) error{
		"node":  runNode,
		"serve": runServe,
	}
}

// runNode is the body of a process that is one node of a replicated archive,
// with default settings. args are its directory, name, address and peers.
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

// member is one node of a cluster of processes.
type member struct {
	*child.Process
	name, dir, address string
}

func (m *member) start(peers []string) (err error) {
	m.Process, err = child.Start(child.Self(append([]string{"node", m.dir, m.name, m.address}, peers...)...), nil)
	return err
}
