package replica

import (
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/replica/api"
	pb "github.com/evtlog/evtlog/internal/replica/replicapb"
)

// decideBeginning says how an empty node begins. replies are those of its peers;
// a peer that did not reply is nil. cluster is the id of the cluster to join, "" if the
// node founds one. decided is false if the peers have to be asked again. The error wraps
// api.ErrForeignCluster or api.ErrBadRequest.
func decideBeginning(cfg Config, address string, replies []*archive.NodeStatus) (cluster string, decided bool, err error) {
	founds := cfg.Bootstrap
	for _, st := range replies {
		switch {
		case st == nil:
			founds = false
		case st.Cluster != "" && !api.SameCluster(st.Cluster, cfg.Cluster):
			return "", false, &evtlog.ConfigError{
				Field: "Cluster", Value: cfg.Cluster, Err: api.ErrForeignCluster,
				Reason: fmt.Sprintf("the peer %s is of cluster %s", st.Address, st.Cluster), Hint: "correct it, or name other peers",
			}
		case st.Cluster != "":
			return st.Cluster, true, nil
		case st.State != api.Waiting, st.Bootstrap && st.Address < address:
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
// the member to replace. The error wraps api.ErrRemoved.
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
		return joined, former, fmt.Errorf("replica: member %s: %w: delete its directory to let it join again", req.GetMember(), api.ErrRemoved)
	}
	for _, s := range servers {
		if api.Name(string(s.ID)) == api.Name(req.GetMember()) || hostOf(s.Address) == req.GetAddress() {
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
// error wraps api.ErrMembership.
func findMember(servers []raft.Server, id string) (found raft.Server, err error) {
	n := 0
	for _, s := range servers {
		if string(s.ID) == id {
			return s, nil
		}
		if api.Name(string(s.ID)) == id {
			found = s
			n++
		}
	}
	if n != 1 {
		return found, fmt.Errorf("replica: %w: %d members are called %q; see the status for their ids", api.ErrMembership, n, id)
	}
	return found, nil
}

// checkRemove reports whether a member may be removed. The error wraps
// api.ErrMembership.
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
		return fmt.Errorf("replica: %w: %s is the last voter", api.ErrMembership, leaving.ID)
	case voters <= 3 && !force:
		return fmt.Errorf("replica: %w: without %s only %d voters remain, and none of them may fail: add another node first, or force it", api.ErrMembership, leaving.ID, voters-1)
	}
	return nil
}

// successors returns the voter that id names, or with "" all voters but the leader. It returns
// at least one, or an error that wraps api.ErrMembership.
func successors(servers []raft.Server, leader, id string) (voters []raft.Server, err error) {
	if id != "" {
		to, err := findMember(servers, id)
		if err == nil && to.Suffrage != raft.Voter {
			err = fmt.Errorf("replica: %w: %s has no vote", api.ErrMembership, to.ID)
		}
		return []raft.Server{to}, err
	}
	for _, s := range servers {
		if s.Suffrage == raft.Voter && string(s.ID) != leader {
			voters = append(voters, s)
		}
	}
	if len(voters) == 0 {
		return nil, fmt.Errorf("replica: %w: %s is the only voter; add a node first", api.ErrMembership, leader)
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
