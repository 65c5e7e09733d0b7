package api

import (
	"errors"
	"fmt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
)

// Nothing was done. Make the same call again, now or on another node.
var (
	// ErrNotLeader is wrapped by every *NotLeaderError.
	ErrNotLeader = errors.New("node is not the leader")
	// ErrNoLeader means that no node replied as leader in time. Check the
	// status of the nodes.
	ErrNoLeader = errors.New("archive cluster has no leader")
	// ErrNotReady means that the node is starting, damaged, out of disk space, or
	// stopping.
	ErrNotReady = errors.New("archive node is not ready")
)

// The call was rejected. Making it again gives the same reply.
var (
	// ErrForeignCluster means that the two sides belong to different clusters.
	// Correct the address, or the directory of the node.
	ErrForeignCluster = errors.New("foreign archive cluster")
	// ErrDenied means that the token or the certificate does not allow the call.
	ErrDenied = errors.New("access denied")
	// ErrBadRequest means that the request or the configuration breaks a rule that
	// the message names.
	ErrBadRequest = errors.New("bad request")
	// ErrRemoved means that the node was removed from the cluster. To add it
	// again, delete its directory and start it.
	ErrRemoved = errors.New("node was removed from the cluster")
	// ErrMembership means that a change of the members or of the leader was rejected. The
	// message says why, and what to do instead.
	ErrMembership = errors.New("membership change rejected")
)

// ErrUncertain is wrapped by every *UncertainError.
var ErrUncertain = errors.New("outcome of the append is unknown")

// NotLeaderError is the reply of a node that does not lead. Nothing was done.
type NotLeaderError struct {
	// LeaderID is the member id of the leader, and LeaderAddress its "host:port".
	// Both are empty if the node knows no leader.
	LeaderID, LeaderAddress string
}

// Error implements error.
func (e *NotLeaderError) Error() string {
	if e.LeaderAddress == "" {
		return "replica: not the leader, and no leader is known; ask again"
	}
	return fmt.Sprintf("replica: not the leader; ask %s at %s", e.LeaderID, e.LeaderAddress)
}

// Unwrap returns ErrNotLeader.
func (e *NotLeaderError) Unwrap() error { return ErrNotLeader }

// UncertainError is returned by an append whose reply was lost: the records may
// be archived, now or a moment later. Append the same records with the same prev
// again. The archive recognises a repetition, so nothing is archived twice.
type UncertainError struct {
	Stream evtlog.StreamName
	// The append had the records in (Prev, Last].
	Prev, Last evtid.ID
	// Err says how the reply was lost.
	Err error
}

// Error implements error.
func (e *UncertainError) Error() string {
	return fmt.Sprintf("replica: append of (%q, %q] to %s is uncertain: %v; repeat the same append", e.Prev, e.Last, e.Stream, e.Err)
}

// Unwrap returns ErrUncertain and the cause.
func (e *UncertainError) Unwrap() []error { return []error{ErrUncertain, e.Err} }
