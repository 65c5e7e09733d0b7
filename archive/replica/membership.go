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

const (
	// askEvery is the pause between two requests to the peers.
	askEvery = 250 * time.Millisecond
	// confirmEvery is how often a member makes sure that it still is one.
	confirmEvery = 2 * time.Second
	// changeTimeout bounds one change of the members.
	changeTimeout = 10 * time.Second
)

// findCluster returns the id of the cluster that an empty node joins, or "" if the node founds
// one. It asks the peers until their replies decide it, or ctx ends.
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
		cluster, decided, err := decideBeginning(cfg, n.address, replies)
		if err != nil || decided {
			return cluster, err
		}
		if cause == nil || ctx.Err() == nil { // a round that was cut short would hide the cause
			cause = failed
		}
		if !sleep(ctx, askEvery) {
			return "", fmt.Errorf("replica: node %s is empty, and none of its peers knows cluster %s: %w: %w", n.cfg.Name, n.cfg.Cluster, ctx.Err(), cause)
		}
	}
}

// keepMembership makes m a member as configured, with or without a vote, and then makes sure
// that it stays one. It returns nil when ctx ends, and an error that wraps replicaapi.ErrRemoved if
// the member was removed.
func (n *Node) keepMembership(ctx context.Context, m *member) error {
	req := &pb.JoinRequest{Member: m.id, Address: n.address, Voter: !n.cfg.NonVoter, Known: m.vol.State().Sequence > 0}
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
			n.cfg.Logger.Info("the node is not a member yet", "member", m.id, "error", err)
		}
		pause := askEvery
		if done {
			pause = confirmEvery
		}
		if !sleep(ctx, pause) {
			return nil
		}
	}
}

// join asks the leader for the next step. Its own node or one of the others knows the leader.
func (s *server) join(ctx context.Context, m *member, req *pb.JoinRequest) (done bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	for _, address := range slices.Concat([]string{s.node.address}, s.node.cfg.Peers, m.peers()) {
		res, askErr := ask(ctx, s.stubs.Node(address).Join, m.cluster, req)
		var notLeader *replicaapi.NotLeaderError
		if errors.As(askErr, &notLeader) && notLeader.LeaderAddress != "" {
			res, askErr = ask(ctx, s.stubs.Node(notLeader.LeaderAddress).Join, m.cluster, req)
		}
		if askErr == nil || errors.Is(askErr, replicaapi.ErrRemoved) || errors.Is(askErr, replicaapi.ErrMembership) {
			return res.GetDone(), askErr
		}
		err = errors.Join(err, fmt.Errorf("%s: %w", address, askErr))
	}
	return false, err
}

// admit takes the next step for a node that asks to be a member, on the leader m. It does not
// rely on the request: it asks the node itself, at the given address.
func (s *server) admit(ctx context.Context, m *member, req *pb.JoinRequest) (done bool, err error) {
	m.changes.Lock()
	defer m.changes.Unlock()
	if ctx.Err() != nil { // the caller asks again
		return false, ctx.Err()
	}
	step, former, err := decideJoin(m.servers(), req)
	if err != nil || step == joined {
		return step == joined, err
	}
	st, err := s.status(ctx, req.GetAddress())
	switch {
	case err != nil:
		return false, fmt.Errorf("replica: %w: the leader cannot reach %s: %w", replicaapi.ErrMembership, req.GetAddress(), err)
	case st.Member != req.GetMember():
		return false, fmt.Errorf("replica: %w: at %s is member %q, not %q", replicaapi.ErrMembership, req.GetAddress(), st.Member, req.GetMember())
	case step == giveVote && !caughtUp(st, m.raft.CommitIndex()):
		return false, nil
	case step == replaceMember:
		if st, err := s.status(ctx, hostOf(former.Address)); err == nil && st.Member == string(former.ID) {
			return false, fmt.Errorf("replica: %w: member %s at %s has the name of %s: give each node its own", replicaapi.ErrMembership, former.ID, hostOf(former.Address), req.GetMember())
		}
	}
	id, address := raft.ServerID(req.GetMember()), raftAddress(req.GetAddress(), req.GetMember())
	switch step {
	case addMember:
		err = change(ctx, func() raft.Future { return m.raft.AddNonvoter(id, address, 0, changeTimeout) })
	case replaceMember:
		err = change(ctx, func() raft.Future { return m.raft.RemoveServer(former.ID, 0, changeTimeout) })
	default:
		err = change(ctx, func() raft.Future { return m.raft.AddVoter(id, address, 0, changeTimeout) })
	}
	if err != nil {
		return false, err
	}
	s.node.cfg.Logger.Info("the members changed", "step", step, "member", req.GetMember(), "address", req.GetAddress(), "former", former.ID)
	return step == giveVote || step == correctVoter, nil
}

// change changes the members. Only one change is made at a time, so that each is decided on the
// members that it changes. raft does not reply if the member ends meanwhile.
func change(ctx context.Context, start func() raft.Future) error {
	err := await(ctx, start)
	switch {
	case err == nil:
		return nil
	case errors.Is(err, raft.ErrNotLeader), errors.Is(err, raft.ErrLeadershipLost), errors.Is(err, raft.ErrLeadershipTransferInProgress):
		return &replicaapi.NotLeaderError{}
	}
	return fmt.Errorf("replica: change of members: %w: %w", replicaapi.ErrNotReady, err)
}

// remove takes a member out of the cluster, on the leader m. A leader does not remove itself:
// it transfers the leadership, and the caller finds the new leader.
func (m *member) remove(ctx context.Context, id string, force bool) error {
	m.changes.Lock()
	defer m.changes.Unlock()
	if ctx.Err() != nil { // the caller asks again
		return ctx.Err()
	}
	servers := m.servers()
	leaving, err := findMember(servers, id)
	if err == nil {
		err = checkRemove(servers, leaving, force)
	}
	if err != nil {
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
	return change(ctx, func() raft.Future { return m.raft.RemoveServer(leaving.ID, 0, changeTimeout) })
}

// checkRemaining returns an error unless a majority of the voters that would remain replies. raft
// uses new members before they are committed, so a removal without that majority would stop the
// cluster. raft's VerifyLeader cannot check this: it also counts the replies of other members.
func (m *member) checkRemaining(ctx context.Context, servers []raft.Server, leaving raft.Server) error {
	voters := slices.DeleteFunc(slices.Clone(servers), func(s raft.Server) bool { return s.Suffrage != raft.Voter || s.ID == leaving.ID })
	runs := make(chan bool, len(voters))
	for _, s := range voters {
		go func() {
			if string(s.ID) == m.id {
				runs <- true
				return
			}
			st, err := m.n.server.status(ctx, hostOf(s.Address))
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
	return fmt.Errorf("replica: remove %s: %w: only %d of the %d other voters reply; start the others first", leaving.ID, replicaapi.ErrNotReady, running, len(voters))
}

// ask makes a call to another node. cluster is the id of the caller's cluster, "" if it has
// none yet.
func ask[Q, A any](ctx context.Context, call func(context.Context, *connect.Request[Q]) (*connect.Response[A], error), cluster string, msg *Q) (*A, error) {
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
	st, err := ask(ctx, s.stubs.Node(address).Status, s.node.clusterID(), &pb.StatusRequest{})
	if err != nil {
		return archive.NodeStatus{}, fmt.Errorf("replica: status of %s: %w", address, err)
	}
	return replicaapi.StatusFromWire(st), nil
}

// decideBeginning says how an empty node begins. replies are those of its peers;
// a peer that did not reply is nil. cluster is the id of the cluster to join, "" if the
// node founds one. decided is false if the peers have to be asked again. The error wraps
// replicaapi.ErrForeignCluster or replicaapi.ErrBadRequest.
func decideBeginning(cfg Config, address string, replies []*archive.NodeStatus) (cluster string, decided bool, err error) {
	founds := cfg.Bootstrap
	for _, st := range replies {
		switch {
		case st == nil:
			founds = false
		case st.Cluster != "" && !replicaapi.SameCluster(st.Cluster, cfg.Cluster):
			return "", false, &evtlog.ConfigError{
				Field: "Cluster", Value: cfg.Cluster, Err: replicaapi.ErrForeignCluster,
				Reason: fmt.Sprintf("the peer %s is of cluster %s", st.Address, st.Cluster), Hint: "correct it, or name other peers",
			}
		case st.Cluster != "":
			return st.Cluster, true, nil
		case st.State != replicaapi.Waiting, st.Bootstrap && st.Address < address:
			// The peer may be in a cluster and not have read its files yet. If several
			// nodes may found the cluster, the one with the lowest address does.
			founds = false
		}
	}
	if !founds && len(replies) == 0 {
		return "", false, badConfig("Bootstrap", "false", "the directory is empty", "name the Peers to join, or set Bootstrap to found a cluster")
	}
	return "", founds, nil
}

// joinStep is the next step of the leader for a node that asks to be a member, as the log
// names it.
type joinStep string

const (
	// joined: the node is a member as requested, and nothing is left to do.
	joined joinStep = "joined"
	// addMember: let the node in without a vote, or correct its address.
	addMember joinStep = "added without a vote"
	// giveVote: give the node its vote once it has caught up.
	giveVote joinStep = "given a vote"
	// correctVoter: correct the address of a voter.
	correctVoter joinStep = "address corrected"
	// replaceMember: remove a former member that the node replaces.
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
			return correctVoter, former, nil
		case moved:
			return addMember, former, nil
		case voter || !req.GetVoter():
			return joined, former, nil
		}
		return giveVote, former, nil
	}
	if req.GetKnown() {
		return joined, former, fmt.Errorf("replica: member %s: %w: delete its directory to let it join again", req.GetMember(), replicaapi.ErrRemoved)
	}
	for _, s := range servers {
		if replicaapi.Name(string(s.ID)) == replicaapi.Name(req.GetMember()) || hostOf(s.Address) == req.GetAddress() {
			return replaceMember, s, nil
		}
	}
	return addMember, former, nil
}

// maxBehind is how many entries a node may lack when it gets its vote: from then
// on it counts for the majority.
const maxBehind = 64

// caughtUp reports whether a node may get its vote.
func caughtUp(st archive.NodeStatus, committed uint64) bool {
	return st.Applied > 0 && st.Applied+maxBehind >= committed
}

// findMember returns the member with an id, or the only one with that name. The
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
		return found, fmt.Errorf("replica: %w: %d members are called %q; see the status for their ids", replicaapi.ErrMembership, n, id)
	}
	return found, nil
}

// checkRemove reports whether a member may be removed. The error wraps
// replicaapi.ErrMembership.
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
		return fmt.Errorf("replica: %w: %s is the last voter", replicaapi.ErrMembership, leaving.ID)
	case voters <= 3 && !force:
		return fmt.Errorf("replica: %w: without %s only %d voters remain, and none of them may fail: add another node first, or force it", replicaapi.ErrMembership, leaving.ID, voters-1)
	}
	return nil
}

// successors returns the voter that id names, or with "" all voters but the leader. It returns
// at least one, or an error that wraps replicaapi.ErrMembership.
func successors(servers []raft.Server, leader, id string) (voters []raft.Server, err error) {
	if id != "" {
		to, err := findMember(servers, id)
		if err == nil && to.Suffrage != raft.Voter {
			err = fmt.Errorf("replica: %w: %s has no vote", replicaapi.ErrMembership, to.ID)
		}
		return []raft.Server{to}, err
	}
	for _, s := range servers {
		if s.Suffrage == raft.Voter && string(s.ID) != leader {
			voters = append(voters, s)
		}
	}
	if len(voters) == 0 {
		return nil, fmt.Errorf("replica: %w: %s is the only voter; add a node first", replicaapi.ErrMembership, leader)
	}
	return voters, nil
}

// checkSuccessor returns an error if the status of a voter shows that it cannot take over the
// leadership at once.
func checkSuccessor(s raft.Server, st archive.NodeStatus, committed uint64, electionTimeout time.Duration) error {
	switch {
	case st.Member != string(s.ID):
		return fmt.Errorf("%s does not run at %s", s.ID, hostOf(s.Address))
	case st.LastContactMS < 0 || st.LastContactMS > electionTimeout.Milliseconds():
		return fmt.Errorf("%s gets no heartbeats from the leader", s.ID)
	case !caughtUp(st, committed):
		return fmt.Errorf("%s has applied only %d of %d entries", s.ID, st.Applied, committed)
	}
	return nil
}
