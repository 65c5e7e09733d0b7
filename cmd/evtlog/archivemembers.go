package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/evtlog/evtlog/archive/replica"
	"github.com/evtlog/evtlog/archive/replica/client"
	"github.com/evtlog/evtlog/internal/replica/api"
	"github.com/evtlog/evtlog/keyspace"
)

// adminTimeout limits the commands that change members.
const adminTimeout = 10 * time.Second

// peerView is one member of the cluster.
type peerView struct {
	ID        string `json:"id"`
	Node      string `json:"node"`
	Address   string `json:"address"`
	State     string `json:"state"`
	Voter     bool   `json:"voter"`
	Committed uint64 `json:"committed"`
	Applied   uint64 `json:"applied"`
	// BehindLeader is -1 if it is not known.
	BehindLeader int64 `json:"behind_leader"`
}

func (a *app) peersCommand() *cobra.Command {
	return a.nodesCommand("peers", "Members, their state, and how far each is behind the leader", "", adminTimeout, func(ctx context.Context, where *clusterFlags, c *client.Client) error {
		nodes, err := where.ask(ctx, c)
		if err != nil {
			return err
		}
		views, err := peerViews(ctx, c, nodes)
		if err != nil {
			return err
		}
		return a.showPeers(views)
	})
}

// peerViews lists the members as the leader knows them, and asks each of them.
func peerViews(ctx context.Context, c *client.Client, nodes []nodeStatus) ([]peerView, error) {
	members := authority(nodes).Servers
	if len(members) == 0 {
		return nil, fmt.Errorf("%w: none of the nodes that replied knows the members", api.ErrNoLeader)
	}
	var newest uint64
	views := make([]peerView, len(members))
	for i, m := range members {
		views[i] = peerView{ID: m.ID, Node: api.Name(m.ID), Address: m.Address, Voter: m.Voter, State: "no reply", BehindLeader: -1}
		st, err := c.Status(ctx, m.Address)
		if err != nil || st.Member != m.ID {
			continue
		}
		views[i].State, views[i].Committed, views[i].Applied = st.State, st.Committed, st.Applied
		if st.State == api.Leader {
			newest = st.Applied
		}
	}
	for i, v := range views {
		if v.State != "no reply" && newest > 0 {
			views[i].BehindLeader = max(0, int64(newest)-int64(v.Applied))
		}
	}
	return views, nil
}

func (a *app) showPeers(views []peerView) error {
	return a.list(views, "NODE\tADDRESS\tSTATE\tVOTER\tCOMMITTED\tAPPLIED\tBEHIND LEADER", func(w io.Writer) {
		for _, v := range views {
			behind := "unknown"
			if v.BehindLeader >= 0 {
				behind = fmt.Sprint(v.BehindLeader)
			}
			fmt.Fprintf(w, "%s\t%s\t%s\t%v\t%d\t%d\t%s\n", v.Node, v.Address, v.State, v.Voter, v.Committed, v.Applied, behind)
		}
	})
}

func (a *app) removeCommand() *cobra.Command {
	var (
		cmd        *cobra.Command
		node       string
		yes, force bool
	)
	cmd = a.nodesCommand("remove --node NAME", "Take a node out of the cluster",
		"The node ends by itself within seconds. Its copy of the archive stays on its disk. To\n"+
			"add it again, empty its directory and start it.",
		adminTimeout, func(ctx context.Context, _ *clusterFlags, c *client.Client) error {
			if node == "" {
				return usage(errors.New("--node is needed: the name or member id of the node to remove"))
			}
			if err := confirmed(cmd, yes, "take node "+node+" out of the cluster"); err != nil {
				return err
			}
			if err := c.Remove(ctx, node, force); err != nil {
				return err
			}
			return a.show(map[string]string{"removed": node}, [][2]string{{"removed", node}})
		})
	cmd.Flags().StringVar(&node, "node", "", "name or member id of the node to remove")
	cmd.Flags().BoolVar(&yes, "yes", false, "do it")
	cmd.Flags().BoolVar(&force, "force", false, "also if fewer than three voters remain")
	return cmd
}

func (a *app) transferCommand() *cobra.Command {
	var node string
	cmd := a.nodesCommand("transfer [--to NAME]", "Hand the leadership to another node", "", adminTimeout, func(ctx context.Context, _ *clusterFlags, c *client.Client) error {
		leader, err := c.Transfer(ctx, node)
		if err != nil {
			return err
		}
		return a.show(map[string]string{"leader": api.Name(leader)}, [][2]string{{"leader", api.Name(leader)}})
	})
	cmd.Flags().StringVar(&node, "to", "", "name or member id of the new leader (default: any node that is up to date)")
	return cmd
}

func (a *app) recoverCommand() *cobra.Command {
	var (
		cfg replica.RecoverConfig
		yes bool
	)
	cmd := &cobra.Command{
		Use: "recover --dir DIR", Short: "Make one node the start of a cluster that has lost its majority", Args: noArgs,
		Long: "Offline: no node of the cluster may run. Run it with --dry-run on each node that is\n" +
			"left, and choose the one with the highest last entry. What only the others had\n" +
			"acknowledged is lost. Then start this node as usual, and the others with empty\n" +
			"directories.",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if cfg.Dir == "" || cfg.Name == "" || cfg.Cluster == "" {
				return usage(errors.New("--dir, --name and --cluster are needed: whose files are kept"))
			}
			if err := errors.Join(named("name", cfg.Name, keyspace.CheckGroup), named("cluster", cfg.Cluster, keyspace.CheckGroup)); err != nil {
				return err
			}
			if !cfg.DryRun {
				if err := confirmed(cmd, yes, "found cluster "+cfg.Cluster+" again with node "+cfg.Name+" alone"); err != nil {
					return err
				}
			}
			plan, err := replica.Recover(cfg)
			if err != nil {
				return err
			}
			return a.showRecovery(plan, cfg.DryRun)
		},
	}
	f := cmd.Flags()
	f.StringVar(&cfg.Dir, "dir", "", "directory of the node whose files are kept")
	f.StringVar(&cfg.Name, "name", "", "its name")
	f.StringVar(&cfg.Cluster, "cluster", "", "name of the cluster")
	f.StringVar(&cfg.Advertise, "advertise", "127.0.0.1:7461", "address where nodes and clients will reach it")
	f.BoolVar(&cfg.DryRun, "dry-run", false, "only show the plan")
	f.BoolVar(&yes, "yes", false, "do it")
	a.outputFlag(cmd, "table")
	return cmd
}

// recoveryView is a replica.RecoverPlan as -o json prints it.
type recoveryView struct {
	LastEntry  uint64   `json:"last_entry"`
	Before     []string `json:"members_before"`
	After      string   `json:"member_after"`
	OldCluster string   `json:"old_cluster"`
	NewCluster string   `json:"new_cluster"`
}

func (a *app) showRecovery(plan replica.RecoverPlan, dry bool) error {
	state := "recovered"
	if dry {
		state = "plan only, nothing was changed"
	}
	return a.show(recoveryView(plan), [][2]string{
		{"state", state},
		{"last entry", fmt.Sprint(plan.LastEntry)},
		{"members before", strings.Join(plan.Before, ", ")},
		{"member after", plan.After},
		{"cluster", plan.OldCluster + " → " + plan.NewCluster},
	})
}
