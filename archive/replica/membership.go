package replica

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"connectrpc.com/connect"
	"github.com/hashicorp/raft"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/storage/replicaapi"
	pb "github.com/evtlog/evtlog/internal/storage/replicapb"
)

// A node joins a cluster by calling Join on the leader repeatedly. Each call advances one step: the
// leader removes a former member with the same name or address, adds the node as a non-voter, and
// promotes it once it has caught up. Members keep calling Join, which is how they learn that they
// were removed.
const (
	// joinRetryInterval is the delay between requests while a node is joining.
	joinRetryInterval = 250 * time.Millisecond
	// confirmInterval is how often a member confirms that it still belongs to the cluster.
	confirmInterval = 2 * time.Second
	// changeTimeout limits one membership change.
	changeTimeout = 10 * time.Second
)

// findCluster returns the ID of the cluster that an empty node should join, or "" if the node
// should bootstrap a new cluster. It polls the peers until their replies are conclusive or ctx
// ends.
func (n *Node) findCluster(ctx context.Context) (cluster string, err error) {
	s, cfg := n.server, n.cfg
	s.waiting.Store(true)
	defer s.waiting.Store(false)
	var cause error
	for {
		replies := make([]*archive.NodeStatus, len(cfg.Peers))
		var failed error
		for i, address := range cfg.Peers {
			st, err := s.status(ctx, address)
			if err != nil {
				failed = errors.Join(failed, fmt.Errorf("%s: %w", address, err))
				continue
			}
			replies[i] = &st
		}
		cluster, decided, err := decideJoinOrBootstrap(cfg, n.address, replies)
		if err != nil {
			return cluster, err
		}
		if decided {
			return cluster, nil
		}
		if cause == nil || ctx.Err() == nil { // keep the real cause rather than a cancellation
			cause = failed
		}
		if !sleep(ctx, joinRetryInterval) {
			return "", fmt.Errorf("new node %s cannot join cluster %s: no reachable peer belongs to the cluster: %w: %w", n.cfg.Name, n.cfg.Cluster, ctx.Err(), cause)
		}
	}
}

// maintainMembership joins the cluster and then keeps confirming the membership. It returns nil
// when ctx ends, or an error wrapping replicaapi.ErrRemoved if the member was removed.
func (n *Node) maintainMembership(ctx context.Context, m *member) error {
	req := &pb.JoinRequest{Member: m.id, Address: n.address, Voter: !n.cfg.NonVoter, Known: m.store.State().Sequence > 0}
	var last string
	for {
		done, err := n.server.join(ctx, m, req)
		switch {
		case errors.Is(err, replicaapi.ErrRemoved):
			return err
		case err == nil:
			req.Known = req.Known || done
			last = ""
		case err.Error() != last && ctx.Err() == nil:
			last = err.Error()
			n.cfg.Logger.Info("waiting to join the archive cluster", "member", m.id, "err", err)
		}
		delay := joinRetryInterval
		if done {
			delay = confirmInterval
		}
		if !sleep(ctx, delay) {
			return nil
		}
	}
}

// join sends one Join request to the leader, which it finds through any known node.
func (s *server) join(ctx context.Context, m *member, req *pb.JoinRequest) (done bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	for _, address := range slices.Concat([]string{s.node.address}, s.node.cfg.Peers, m.peers()) {
		res, askErr := callNode(ctx, s.stubs.Node(address).Join, m.cluster, req)
		var notLeader *replicaapi.NotLeaderError
		if errors.As(askErr, &notLeader) && notLeader.LeaderAddress != "" {
			res, askErr = callNode(ctx, s.stubs.Node(notLeader.LeaderAddress).Join, m.cluster, req)
		}
		if askErr == nil || errors.Is(askErr, replicaapi.ErrRemoved) || errors.Is(askErr, replicaapi.ErrMembership) {
			return res.GetDone(), askErr
		}
		err = errors.Join(err, fmt.Errorf("%s: %w", address, askErr))
	}
	return false, err
}

// admit performs the next step of a Join request on the leader m. Before changing anything, it
// verifies the request by contacting the node at the given address.
func (s *server) admit(ctx context.Context, m *member, req *pb.JoinRequest) (done bool, err error) {
	m.membershipMu.Lock()
	defer m.membershipMu.Unlock()
	if ctx.Err() != nil { // the caller asks again
		return false, ctx.Err()
	}
	step, former, err := decideJoin(m.servers(), req)
	if err != nil {
		return false, err
	}
	if step == joined {
		return true, nil
	}
	st, err := s.status(ctx, req.GetAddress())
	switch {
	case err != nil:
		return false, fmt.Errorf("%w: the leader cannot reach %s: %w", replicaapi.ErrMembership, req.GetAddress(), err)
	case st.Member != req.GetMember():
		return false, fmt.Errorf("%w: the node at %s is member %q, not %q", replicaapi.ErrMembership, req.GetAddress(), st.Member, req.GetMember())
	case step == promote && !caughtUp(st, m.raft.CommitIndex()):
		return false, nil
	case step == replaceMember:
		if st, err := s.status(ctx, hostOf(former.Address)); err == nil && st.Member == string(former.ID) {
			return false, fmt.Errorf("%w: member %s at %s already uses the name of %s; give each node a unique name", replicaapi.ErrMembership, former.ID, hostOf(former.Address), req.GetMember())
		}
	}
	id, address := raft.ServerID(req.GetMember()), raftAddress(req.GetAddress(), req.GetMember())
	switch step {
	case addMember:
		err = changeMembership(ctx, func() raft.Future { return m.raft.AddNonvoter(id, address, 0, changeTimeout) })
	case replaceMember:
		err = changeMembership(ctx, func() raft.Future { return m.raft.RemoveServer(former.ID, 0, changeTimeout) })
	default:
		err = changeMembership(ctx, func() raft.Future { return m.raft.AddVoter(id, address, 0, changeTimeout) })
	}
	if err != nil {
		return false, err
	}
	s.node.cfg.Logger.Info("cluster membership changed", "step", step, "member", req.GetMember(), "address", req.GetAddress(), "former", former.ID)
	return step == promote || step == updateVoterAddress, nil
}

// changeMembership waits for a Raft configuration change and translates its error. The caller must
// hold membershipMu, so that the configuration is still the one that it inspected.
func changeMembership(ctx context.Context, start func() raft.Future) error {
	err := await(ctx, start)
	switch {
	case err == nil:
		return nil
	case errors.Is(err, raft.ErrNotLeader), errors.Is(err, raft.ErrLeadershipLost), errors.Is(err, raft.ErrLeadershipTransferInProgress):
		return &replicaapi.NotLeaderError{}
	}
	return fmt.Errorf("cannot change the cluster membership: %w: %w", replicaapi.ErrNotReady, err)
}

// remove takes a member out of the cluster, on the leader m. A leader does not remove itself:
// it transfers the leadership, and the caller finds the new leader.
func (m *member) remove(ctx context.Context, id string, force bool) error {
	m.membershipMu.Lock()
	defer m.membershipMu.Unlock()
	if ctx.Err() != nil { // the caller asks again
		return ctx.Err()
	}
	servers := m.servers()
	leaving, err := findMember(servers, id)
	if err != nil {
		return err
	}
	if err := checkRemove(servers, leaving, force); err != nil {
		return err
	}
	if string(leaving.ID) == m.id {
		if _, err := m.transfer(ctx, ""); err != nil {
			return err
		}
		return &replicaapi.NotLeaderError{}
	}
	if err := m.checkRemaining(ctx, servers, leaving); err != nil {
		return err
	}
	return changeMembership(ctx, func() raft.Future { return m.raft.RemoveServer(leaving.ID, 0, changeTimeout) })
}

// checkRemaining returns an error unless a majority of the remaining voters is reachable. Raft
// adopts a new configuration before committing it, so removing a member without that majority would
// halt the cluster. VerifyLeader is not sufficient, because it also counts the member that is
// leaving.
func (m *member) checkRemaining(ctx context.Context, servers []raft.Server, leaving raft.Server) error {
	voters := slices.DeleteFunc(slices.Clone(servers), func(s raft.Server) bool { return s.Suffrage != raft.Voter || s.ID == leaving.ID })
	runs := make(chan bool, len(voters))
	for _, s := range voters {
		go func() {
			if string(s.ID) == m.id {
				runs <- true
				return
			}
			st, err := m.node.server.status(ctx, hostOf(s.Address))
			runs <- err == nil && st.Member == string(s.ID)
		}()
	}
	running := 0
	for range voters {
		if <-runs {
			running++
		}
		if running > len(voters)/2 {
			return nil
		}
	}
	return fmt.Errorf("cannot remove %s: %w: only %d of the %d other voters are reachable; start the others first", leaving.ID, replicaapi.ErrNotReady, running, len(voters))
}

// callNode sends one RPC to another node. cluster is the caller's cluster ID, or "" if it has none
// yet.
func callNode[Q, A any](ctx context.Context, call func(context.Context, *connect.Request[Q]) (*connect.Response[A], error), cluster string, msg *Q) (*A, error) {
	req := connect.NewRequest(msg)
	req.Header().Set(replicaapi.HeaderCluster, cluster)
	res, err := call(ctx, req)
	if err != nil {
		return nil, replicaapi.FromWire(err)
	}
	return res.Msg, nil
}

// status returns the status of a node, without the list of its streams.
func (s *server) status(ctx context.Context, address string) (archive.NodeStatus, error) {
	ctx, cancel := context.WithTimeout(ctx, headerTimeout)
	defer cancel()
	st, err := callNode(ctx, s.stubs.Node(address).Status, s.node.clusterID(), &pb.StatusRequest{})
	if err != nil {
		return archive.NodeStatus{}, fmt.Errorf("cannot get the status of %s: %w", address, err)
	}
	return replicaapi.StatusFromWire(st), nil
}

// decideJoinOrBootstrap decides what an empty node does, given the status of each peer (nil if the
// peer did not reply). cluster is the ID of the cluster to join, or "" to bootstrap one. If decided
// is false, the peers must be asked again. The error wraps replicaapi.ErrForeignCluster or
// replicaapi.ErrBadRequest.
func decideJoinOrBootstrap(cfg Config, address string, replies []*archive.NodeStatus) (cluster string, decided bool, err error) {
	bootstraps := cfg.Bootstrap
	for _, st := range replies {
		switch {
		case st == nil:
			bootstraps = false
		case st.Cluster != "" && !replicaapi.SameCluster(st.Cluster, cfg.Cluster):
			return "", false, &evtlog.ConfigError{
				Field: "Cluster", Value: cfg.Cluster, Err: replicaapi.ErrForeignCluster,
				Reason: fmt.Sprintf("peer %s belongs to cluster %s", st.Address, st.Cluster), Hint: "check the cluster name and the peer addresses",
			}
		case st.Cluster != "":
			return st.Cluster, true, nil
		case st.State != replicaapi.Waiting, st.Bootstrap && st.Address < address:
			// A starting peer may belong to a cluster but not have read its files yet. If several
			// nodes may bootstrap, only the node with the lowest address does.
			bootstraps = false
		}
	}
	if !bootstraps && len(replies) == 0 {
		return "", false, badConfig("Bootstrap", "false", "a new node must join or create a cluster", "set Peers to join a cluster, or Bootstrap to create one")
	}
	return "", bootstraps, nil
}

// joinStep is the leader's next action for a Join request. Its value appears in the log.
type joinStep string

const (
	// joined means that the node is already a member as requested.
	joined joinStep = "joined"
	// addMember adds the node as a non-voter, or updates a non-voter's address.
	addMember joinStep = "added as non-voter"
	// promote makes the node a voter, once it has caught up.
	promote joinStep = "promoted to voter"
	// updateVoterAddress records that a voter has moved.
	updateVoterAddress joinStep = "address updated"
	// replaceMember removes a former member with the same name or address.
	replaceMember joinStep = "former member removed"
)

// decideJoin returns the next step for a node that asks to be a member. former is
// the member to replace. The error wraps replicaapi.ErrRemoved.
func decideJoin(servers []raft.Server, req *pb.JoinRequest) (step joinStep, former raft.Server, err error) {
	for _, s := range servers {
		if string(s.ID) != req.GetMember() {
			continue
		}
		moved, voter := hostOf(s.Address) != req.GetAddress(), s.Suffrage == raft.Voter
		switch {
		case voter && moved:
			return updateVoterAddress, former, nil
		case moved:
			return addMember, former, nil
		case voter || !req.GetVoter():
			return joined, former, nil
		}
		return promote, former, nil
	}
	if req.GetKnown() {
		return joined, former, fmt.Errorf("member %s: %w; delete the node's directory to let it join again", req.GetMember(), replicaapi.ErrRemoved)
	}
	for _, s := range servers {
		if replicaapi.Name(string(s.ID)) == replicaapi.Name(req.GetMember()) || hostOf(s.Address) == req.GetAddress() {
			return replaceMember, s, nil
		}
	}
	return addMember, former, nil
}

// maxLagEntries is how far a node may lag when it becomes a voter. A voter that lags further would
// delay the quorum.
const maxLagEntries = 64

// caughtUp reports whether a node may get its vote.
func caughtUp(st archive.NodeStatus, committed uint64) bool {
	return st.Applied > 0 && st.Applied+maxLagEntries >= committed
}

// findMember returns the member with an ID, or the only one with that name. The
// error wraps replicaapi.ErrMembership.
func findMember(servers []raft.Server, id string) (found raft.Server, err error) {
	n := 0
	for _, s := range servers {
		if string(s.ID) == id {
			return s, nil
		}
		if replicaapi.Name(string(s.ID)) == id {
			found = s
			n++
		}
	}
	if n != 1 {
		return found, fmt.Errorf(`%w: %d members match %q; run "evtlog archive status" to see the member IDs`, replicaapi.ErrMembership, n, id)
	}
	return found, nil
}

// checkRemove returns an error wrapping replicaapi.ErrMembership if too few voters would remain.
func checkRemove(servers []raft.Server, leaving raft.Server, force bool) error {
	voters := 0
	for _, s := range servers {
		if s.Suffrage == raft.Voter {
			voters++
		}
	}
	switch {
	case leaving.Suffrage != raft.Voter:
		return nil
	case voters == 1:
		return fmt.Errorf("%w: %s is the last voter", replicaapi.ErrMembership, leaving.ID)
	case voters <= 3 && !force:
		return fmt.Errorf("%w: removing %s would leave only %d voters, which cannot tolerate a failure; add another node first, or force the removal", replicaapi.ErrMembership, leaving.ID, voters-1)
	}
	return nil
}

// successors returns the candidates for a leadership transfer: the voter with the given ID or name,
// or all other voters if id is empty. If there is none, the error wraps replicaapi.ErrMembership.
func successors(servers []raft.Server, leader, id string) (voters []raft.Server, err error) {
	if id != "" {
		to, err := findMember(servers, id)
		if err != nil {
			return nil, err
		}
		if to.Suffrage != raft.Voter {
			return nil, fmt.Errorf("%w: %s is not a voter", replicaapi.ErrMembership, to.ID)
		}
		return []raft.Server{to}, nil
	}
	for _, s := range servers {
		if s.Suffrage == raft.Voter && string(s.ID) != leader {
			voters = append(voters, s)
		}
	}
	if len(voters) == 0 {
		return nil, fmt.Errorf("%w: %s is the only voter; add a node first", replicaapi.ErrMembership, leader)
	}
	return voters, nil
}

// checkSuccessor returns an error if a voter's status shows that it cannot become the leader
// immediately.
func checkSuccessor(s raft.Server, st archive.NodeStatus, committed uint64, electionTimeout time.Duration) error {
	switch {
	case st.Member != string(s.ID):
		return fmt.Errorf("%s is not running at %s", s.ID, hostOf(s.Address))
	case st.LastContactMS < 0 || st.LastContactMS > electionTimeout.Milliseconds():
		return fmt.Errorf("%s is not receiving heartbeats from the leader", s.ID)
	case !caughtUp(st, committed):
		return fmt.Errorf("%s has applied only %d of %d entries", s.ID, st.Applied, committed)
	}
	return nil
}
