package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"github.com/spf13/cobra"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/replica"
	"github.com/evtlog/evtlog/archive/replica/client"
	"github.com/evtlog/evtlog/internal/admin/doctor"
	"github.com/evtlog/evtlog/internal/storage/replicaapi"
	"github.com/evtlog/evtlog/keyspace"
	"github.com/evtlog/evtlog/metrics"
)

// This file contains the "evtlog archive" subcommands that run and manage a replicated archive,
// which is a Raft cluster of archive nodes.

// nodeStopTimeout limits the shutdown of a node, including the transfer of leadership.
const nodeStopTimeout = 15 * time.Second

// archiveServeCommand returns the command that runs a node until a signal stops it.
func (a *app) archiveServeCommand() *cobra.Command {
	var (
		cfg    replica.Config
		secure tlsFlags
	)
	cmd := &cobra.Command{
		Use:   "serve",
		Short: "Run an archive node",
		Long: `Run one node of an archive cluster, which replicates the archive with Raft. Start the
first node with --bootstrap, and the other nodes with --peers. A new node joins as a
non-voter, and becomes a voter once it has caught up.

Without TLS, a node listens only on a loopback address unless you pass
--allow-insecure-network. Renewed certificates are loaded automatically. Set
EVTLOG_ARCHIVE_TOKEN to require a token for appends, and EVTLOG_ARCHIVE_ADMIN_TOKEN to
require one for removing nodes and transferring leadership.

On SIGINT or SIGTERM, the node hands over leadership and shuts down. A second signal
stops the node immediately. If the node finds that its files are corrupt, it keeps the
files, prints recovery instructions, and exits with code 6.`,
		Example: `  # In a separate terminal for each node:
  evtlog archive serve --cluster shop --name a --dir node-a --bootstrap
  evtlog archive serve --cluster shop --name b --dir node-b \
    --listen 127.0.0.1:7462 --peers 127.0.0.1:7461
  evtlog archive serve --cluster shop --name c --dir node-c \
    --listen 127.0.0.1:7463 --peers 127.0.0.1:7461`,
		Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if cfg.Bootstrap && cfg.NonVoter {
				return usageError(errors.New("--bootstrap and --non-voter cannot be used together, because the first node of a cluster must be a voter"))
			}
			var err error
			cfg.TLS, err = secure.files()
			if err != nil {
				return err
			}
			cfg.Token, cfg.AdminToken = os.Getenv(tokenVariable), os.Getenv(adminVariable)
			return a.runNode(cmd.Context(), cfg)
		},
	}
	f := cmd.Flags()
	f.StringVar(&cfg.Dir, "dir", "", "`directory` for the node's files, on a local disk (required)")
	f.StringVar(&cfg.Name, "name", "", "unique `name` of the node in the cluster (required)")
	f.StringVar(&cfg.Cluster, "cluster", "", "`name` of the archive cluster (required)")
	f.StringVar(&cfg.Listen, "listen", "127.0.0.1:7461", "`address` to listen on")
	f.StringVar(&cfg.Advertise, "advertise", "", "`address` at which other nodes and clients reach this node (default: --listen)")
	f.StringSliceVar(&cfg.Peers, "peers", nil, "comma-separated `addresses` of other nodes in the cluster")
	f.BoolVar(&cfg.NonVoter, "non-voter", false, "replicate the archive and serve reads without voting in Raft")
	f.BoolVar(&cfg.AllowInsecureNetwork, "allow-insecure-network", false, "allow listening on a non-loopback address without TLS")
	f.BoolVar(&cfg.Bootstrap, "bootstrap", false, "create the cluster unless one of --peers already belongs to it")
	secure.addFlags(cmd)
	f.StringVar(&secure.ClientCA, "tls-client-ca", "", "PEM `file` of the CA that signs client certificates (default: --tls-ca)")
	return cmd
}

func (a *app) runNode(ctx context.Context, cfg replica.Config) error {
	ignoreBrokenPipe()
	// Operators often send SIGHUP after renewing a certificate. The node reloads certificates
	// automatically, so the signal only has to be kept from killing the process.
	signal.Ignore(syscall.SIGHUP)
	cfg.Logger = slog.New(slog.NewTextHandler(a.stderr, nil))
	registry := prometheus.NewRegistry()
	registry.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	cfg.Handlers = map[string]http.Handler{"/metrics": promhttp.HandlerFor(registry, promhttp.HandlerOpts{})}
	node, err := replica.Start(ctx, cfg)
	if err != nil {
		return err
	}
	registry.MustRegister(metrics.NewArchive(func() archive.NodeStatus { return node.Status() }), metrics.NewDisk("archive", cfg.Dir))
	fmt.Fprintf(a.stdout, "node %s of cluster %s serves at %s\n", cfg.Name, cfg.Cluster, node.Address())
	select {
	case <-ctx.Done():
	case <-node.Done():
	}
	stopCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), nodeStopTimeout)
	defer cancel()
	return joinStopErrors(node.Err(), node.Stop(stopCtx))
}

// clusterFlags are the flags with which a command reaches a replicated archive.
type clusterFlags struct {
	nodes   []string
	cluster string
	timeout time.Duration
	tls     tlsFlags
}

// addFlags declares the flags of a command that manages the cluster. --timeout limits the wait for
// each reply, so the whole command may take longer.
func (f *clusterFlags) addFlags(cmd *cobra.Command, timeout time.Duration) {
	cmd.Flags().DurationVar(&f.timeout, "timeout", timeout, "timeout for each request to the archive nodes")
	f.addNodeFlags(cmd, []string{"127.0.0.1:7461"})
	beforeRun(cmd, func() error { return f.check("timeout") })
}

func (f *clusterFlags) addNodeFlags(cmd *cobra.Command, defaultValue []string) {
	cmd.Flags().StringSliceVar(&f.nodes, "nodes", defaultValue, "comma-separated `addresses` of archive nodes")
	cmd.Flags().StringVar(&f.cluster, "cluster", "", "expected `name` of the archive cluster (default: any)")
	f.tls.addFlags(cmd)
}

// check validates the addresses and the timeout. timeoutFlag is the flag name for error messages.
func (f *clusterFlags) check(timeoutFlag string) error {
	for _, address := range f.nodes {
		if replicaapi.CheckHostPort(address) != nil {
			return usageError(fmt.Errorf("invalid --nodes %q; use host:port, such as archive-1:7461", address))
		}
	}
	return checkPositive(timeoutFlag, f.timeout)
}

// nodesCommand returns a command that calls do with a client of the nodes.
func (a *app) nodesCommand(use, short, long string, do func(ctx context.Context, where *clusterFlags, c *client.Client) error) *cobra.Command {
	var where clusterFlags
	cmd := &cobra.Command{
		Use: use, Short: short, Long: long, Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return where.withClient(cmd, func(ctx context.Context, c *client.Client) error { return do(ctx, &where, c) })
		},
	}
	where.addFlags(cmd, 10*time.Second)
	a.addOutputFlag(cmd, "table")
	return cmd
}

// withClient calls do with a client for the cluster, and closes the client afterwards.
func (f *clusterFlags) withClient(cmd *cobra.Command, do func(ctx context.Context, c *client.Client) error) error {
	c, err := f.open()
	if err != nil {
		return err
	}
	defer c.Close()
	return do(cmd.Context(), c)
}

func (f *clusterFlags) open() (*client.Client, error) {
	files, err := f.tls.files()
	if err != nil {
		return nil, err
	}
	secure, err := files.Client()
	if err != nil {
		return nil, err
	}
	return client.New(client.Config{
		Addresses: f.nodes, Cluster: cmp.Or(f.cluster, replicaapi.AnyCluster), TLS: secure, Timeout: f.timeout,
		Token: cmp.Or(os.Getenv(adminVariable), os.Getenv(tokenVariable)),
	})
}

// Tokens are read from the environment, because flags are visible in the process list. The admin
// token includes all permissions of the ordinary token.
const (
	tokenVariable = "EVTLOG_ARCHIVE_TOKEN"
	adminVariable = "EVTLOG_ARCHIVE_ADMIN_TOKEN"
)

// tlsFlags holds the certificate, key and CA files for mutual TLS. Either all three or none must be
// set.
type tlsFlags struct{ client.TLS }

func (f *tlsFlags) addFlags(cmd *cobra.Command) {
	cmd.Flags().StringVar(&f.Cert, "tls-cert", "", "PEM certificate `file` for mutual TLS with archive nodes")
	cmd.Flags().StringVar(&f.Key, "tls-key", "", "PEM private key `file` for --tls-cert")
	cmd.Flags().StringVar(&f.CA, "tls-ca", "", "PEM `file` of the CA that signs the archive nodes' certificates")
}

func (f *tlsFlags) files() (client.TLS, error) {
	anySet := f.Cert+f.Key+f.CA+f.ClientCA != ""
	complete := f.Cert != "" && f.Key != "" && f.CA != ""
	if anySet && !complete {
		return client.TLS{}, usageError(errors.New("--tls-cert, --tls-key and --tls-ca must be used together; pass all three flags, or none"))
	}
	return f.TLS, nil
}

// nodeStatus is the result of a status request to one address.
type nodeStatus struct {
	address string
	status  archive.NodeStatus
	err     error
}

// belongsTo reports whether n is the result for cluster member m. A reply is matched by member ID,
// and a failed request by address.
func (n nodeStatus) belongsTo(m archive.ClusterMember) bool {
	if n.err != nil {
		return n.address == m.Address
	}
	return n.status.Member == m.ID
}

// noReplyError reports that an address returned no valid status, for example because another
// program listens there. It matches [evtlog.ErrUnavailable].
type noReplyError struct {
	address string
	err     error
}

func (e *noReplyError) Error() string { return e.address + ": " + e.err.Error() }

func (e *noReplyError) Unwrap() []error { return []error{e.err, evtlog.ErrUnavailable} }

// fetchStatuses requests the status of every node in --nodes. It returns an error only if no node
// replied.
func (f *clusterFlags) fetchStatuses(ctx context.Context, c *client.Client) ([]nodeStatus, error) {
	out := make([]nodeStatus, len(f.nodes))
	var errs []error
	for i, address := range f.nodes {
		st, err := c.Status(ctx, address)
		out[i] = nodeStatus{address: address, status: st, err: err}
		if err != nil {
			errs = append(errs, &noReplyError{address, err})
		}
	}
	if len(errs) == len(f.nodes) {
		return out, errors.Join(errs...)
	}
	return out, nil
}

// mostCurrentStatus returns the status of the leader or, if no leader replied, of the member that
// has applied the most log entries.
func mostCurrentStatus(nodes []nodeStatus) (best archive.NodeStatus) {
	for _, n := range nodes {
		switch st := n.status; {
		case n.err != nil:
		case len(st.Servers) == 0: // the node has not joined the cluster yet
		case st.State == replicaapi.Leader:
			return st
		case st.Applied >= best.Applied:
			best = st
		}
	}
	return best
}

func (a *app) archiveStatusCommand() *cobra.Command {
	return a.nodesCommand("status", "Show the status of the archive nodes and their streams",
		`Show the Raft state and health of every node in the cluster, followed by the archived
streams. One reachable address in --nodes is enough to discover the other nodes. APPLIED
and BEHIND LEADER count Raft log entries, not records.`,
		func(ctx context.Context, where *clusterFlags, c *client.Client) error {
			nodes, err := where.fetchStatuses(ctx, c)
			if err != nil {
				return err
			}
			return a.showStatus(append(nodes, fetchOtherStatuses(ctx, c, nodes)...))
		})
}

// fetchOtherStatuses requests the status of the cluster members that are missing from nodes.
func fetchOtherStatuses(ctx context.Context, c *client.Client, nodes []nodeStatus) (others []nodeStatus) {
	for _, m := range mostCurrentStatus(nodes).Servers {
		if slices.ContainsFunc(nodes, func(n nodeStatus) bool { return n.belongsTo(m) }) {
			continue
		}
		n := nodeStatus{address: m.Address}
		n.status, n.err = c.Status(ctx, m.Address)
		if !n.belongsTo(m) {
			n.err = fmt.Errorf("the address belongs to Raft member %s instead of %s", n.status.Member, m.ID)
		}
		others = append(others, n)
	}
	return others
}

// statusView is a node as "archive status" shows it.
type statusView struct {
	Address string `json:"address"`
	// Node is the node's name. It is empty if the address did not reply and belongs to no known
	// member.
	Node  string `json:"node,omitempty"`
	Voter bool   `json:"voter"`
	// BehindLeader is the number of applied log entries by which the node trails the leader. It is
	// nil if either of them did not reply.
	BehindLeader *uint64             `json:"behind_leader,omitempty"`
	Error        string              `json:"error,omitempty"`
	Status       *archive.NodeStatus `json:"status,omitempty"`
}

// view returns the output for one node. cluster is the result of mostCurrentStatus.
func (n nodeStatus) view(cluster archive.NodeStatus) statusView {
	v := statusView{Address: n.address}
	if i := slices.IndexFunc(cluster.Servers, n.belongsTo); i >= 0 {
		v.Node = replicaapi.Name(cluster.Servers[i].ID)
		v.Voter = cluster.Servers[i].Voter
	}
	if n.err != nil {
		v.Error = n.err.Error()
		return v
	}
	n.status.Streams = withoutPositions(n.status.Streams)
	v.Node = n.status.Node
	v.Status = &n.status
	if cluster.State == replicaapi.Leader {
		v.BehindLeader = new(cluster.Applied - min(cluster.Applied, n.status.Applied))
	}
	return v
}

func (a *app) showStatus(nodes []nodeStatus) error {
	cluster := mostCurrentStatus(nodes)
	views := mapSlice(nodes, func(n nodeStatus) statusView { return n.view(cluster) })
	return a.printList(views, "NODE\tADDRESS\tVOTER\tSTATE\tTERM\tAPPLIED\tBEHIND LEADER\tFILE\tCHECKS", func(w io.Writer) {
		for _, v := range views {
			v.writeRows(w)
		}
		fmt.Fprintln(w, "\nSTREAM\tRECORDS ON NODES\tWATERMARK\tDROPPED UP TO")
		for _, s := range withoutPositions(cluster.Streams) {
			fmt.Fprintf(w, "%s\t%d\t%s\t%s\n", s.Name, s.Records, idAndTime(s.Watermark), idAndTime(s.Floor.Dropped))
		}
	})
}

// writeRows writes the row of a node, and one for each of its alarms.
func (v statusView) writeRows(w io.Writer) {
	fmt.Fprintf(w, "%s\t%s\t%t\t", cmp.Or(v.Node, "-"), v.Address, v.Voter)
	if v.Status == nil {
		fmt.Fprintf(w, "no reply\t\t\t\t\t%s\n", v.Error)
		return
	}
	behind := "-"
	if v.BehindLeader != nil {
		behind = fmt.Sprint(*v.BehindLeader)
	}
	st := *v.Status
	fmt.Fprintf(w, "%s\t%d\t%d\t%s\t%d bytes\t%s\n", st.State, st.Term, st.Applied, behind, st.FileBytes, cmp.Or(doctor.FailingChecks(st), "ok"))
	for _, alarm := range st.Alarms {
		fmt.Fprintf(w, "\t\t\talarm\t\t\t\t\t%s\n", alarm)
	}
}

func (a *app) archiveRemoveCommand() *cobra.Command {
	var (
		node  string
		force bool
	)
	cmd := a.nodesCommand("remove --node NAME", "Remove a node from the archive cluster",
		`Remove a node from the archive cluster. The node shuts down within seconds, and its copy
of the archive remains on its disk. To add the node again, empty its directory and start
the node with --peers.`,
		func(ctx context.Context, _ *clusterFlags, c *client.Client) error {
			if node == "" {
				return usageError(errors.New("--node is required; pass the name or Raft member ID of the node to remove"))
			}
			if err := c.Remove(ctx, node, force); err != nil {
				return err
			}
			return a.printObject(map[string]string{"removed": node}, [][2]string{{"removed", node}})
		})
	cmd.Flags().StringVar(&node, "node", "", "`name` or Raft member ID of the node to remove (required)")
	requireYes(cmd, "removes the node from the cluster")
	cmd.Flags().BoolVar(&force, "force", false, "remove the node even if fewer than three voters remain")
	return cmd
}

func (a *app) archiveTransferCommand() *cobra.Command {
	var node string
	cmd := a.nodesCommand("transfer [--to NAME]", "Transfer Raft leadership to another node", "", func(ctx context.Context, _ *clusterFlags, c *client.Client) error {
		leader, err := c.Transfer(ctx, node)
		if err != nil {
			return err
		}
		return a.printObject(map[string]string{"leader": replicaapi.Name(leader)}, [][2]string{{"leader", replicaapi.Name(leader)}})
	})
	cmd.Flags().StringVar(&node, "to", "", "`name` or Raft member ID of the new leader (default: any up-to-date node)")
	return cmd
}

func (a *app) archiveRecoverCommand() *cobra.Command {
	var (
		cfg replica.RecoverConfig
		yes bool
	)
	cmd := &cobra.Command{
		Use: "recover --dir DIR", Short: "Rebuild an archive cluster that has lost its quorum", Args: noArgs,
		Long: `Create a new cluster from one surviving node after a majority of the nodes has been
permanently lost. Records that were stored only on the other nodes are lost.

Stop all nodes, run the command with --dry-run on each survivor, and choose the node
with the highest last entry. Run the command with --yes on that node, and start the node
as usual. Then start the other nodes with empty directories.`,
		Example: `  # With an archive cluster:
  evtlog archive recover --cluster shop --name a --dir node-a --dry-run`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if cfg.Dir == "" || cfg.Name == "" || cfg.Cluster == "" {
				return usageError(errors.New("--dir, --name and --cluster are required; pass the values that the surviving node was started with"))
			}
			if err := errors.Join(checkName("name", cfg.Name, keyspace.CheckGroup), checkName("cluster", cfg.Cluster, keyspace.CheckGroup)); err != nil {
				return err
			}
			cfg.DryRun = !yes
			plan, err := replica.Recover(cfg)
			if err != nil {
				return err
			}
			return a.showRecovery(plan, yes)
		},
	}
	f := cmd.Flags()
	f.StringVar(&cfg.Dir, "dir", "", "`directory` of the surviving node (required)")
	f.StringVar(&cfg.Name, "name", "", "`name` of the surviving node (required)")
	f.StringVar(&cfg.Cluster, "cluster", "", "`name` of the archive cluster (required)")
	f.StringVar(&cfg.Advertise, "advertise", "127.0.0.1:7461", "`address` at which other nodes and clients will reach this node")
	addConfirmFlags(cmd, &yes, "replaces the cluster with one that contains only this node")
	a.addOutputFlag(cmd, "table")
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

func (a *app) showRecovery(plan replica.RecoverPlan, yes bool) error {
	return a.printObject(recoveryView(plan), [][2]string{
		{"state", outcomeLabel(yes, "recovered", dryRunState)},
		{"last entry", fmt.Sprint(plan.LastEntry)},
		{"members before", strings.Join(plan.Before, ", ")},
		{"member after", plan.After},
		{"cluster", plan.OldCluster + " → " + plan.NewCluster},
	})
}
