package replicaapi

import (
	"context"
	"errors"
	"fmt"

	"connectrpc.com/connect"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/block"
	pb "github.com/evtlog/evtlog/internal/storage/replicapb"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// These errors are temporary. Retry the call, possibly on another node.
var (
	// ErrNotLeader is wrapped by every *NotLeaderError.
	ErrNotLeader = errors.New("node is not the leader")
	// ErrNoLeader means that no node replied as leader in time. Check the
	// status of the nodes.
	ErrNoLeader = errors.New("cannot reach a leader of the archive cluster")
	// ErrNotReady means that the node is starting, damaged, out of disk space, or
	// stopping.
	ErrNotReady = errors.New("archive node is not ready")
)

// These errors are permanent. A retry would fail in the same way.
var (
	// ErrForeignCluster means that the two sides belong to different clusters.
	// Correct the address, or the directory of the node.
	ErrForeignCluster = errors.New("wrong archive cluster")
	// ErrDenied means that the token or the certificate does not allow the call.
	ErrDenied = errors.New("access denied")
	// ErrBadRequest means that the request or the configuration breaks a rule that
	// the message names.
	ErrBadRequest = errors.New("invalid argument")
	// ErrRemoved means that the node was removed from the cluster. To add it
	// again, delete its directory and start it.
	ErrRemoved = errors.New("node was removed from the cluster")
	// ErrMembership means that a change of the members or of the leader was rejected. The
	// message says why, and what to do instead.
	ErrMembership = errors.New("membership change rejected")
)

// ErrUncertain is wrapped by every *UncertainError.
var ErrUncertain = errors.New("outcome of the append is uncertain")

// NotLeaderError is the reply of a node that does not lead. Nothing was done.
type NotLeaderError struct {
	// LeaderID is the member ID of the leader, and LeaderAddress its "host:port".
	// Both are empty if the node knows no leader.
	LeaderID, LeaderAddress string
}

// Error implements error.
func (e *NotLeaderError) Error() string {
	if e.LeaderAddress == "" {
		return "node is not the leader, and no leader is known"
	}
	return fmt.Sprintf("node is not the leader (the leader is %s at %s)", e.LeaderID, e.LeaderAddress)
}

// Unwrap returns ErrNotLeader.
func (e *NotLeaderError) Unwrap() error { return ErrNotLeader }

// UncertainError is returned when the reply to an append was lost, so that the records may or may
// not be archived. Retry with the same arguments, which never stores a record twice.
type UncertainError struct {
	Stream evtlog.StreamName
	// The append had the records in (Prev, Last].
	Prev, Last evtid.ID
	// Err says how the reply was lost.
	Err error
}

// Error implements error.
func (e *UncertainError) Error() string {
	return fmt.Sprintf("outcome of archiving the records after %q up to %q of %s is uncertain (retrying is safe): %v", e.Prev, e.Last, e.Stream, e.Err)
}

// Unwrap returns ErrUncertain and the cause.
func (e *UncertainError) Unwrap() []error { return []error{ErrUncertain, e.Err} }

// IDFromWire parses the text form of an ID, where "" is the zero ID. The error wraps ErrBadRequest.
func IDFromWire(s string) (evtid.ID, error) {
	if s == "" {
		return evtid.ID{}, nil
	}
	id, err := evtid.Parse(s)
	if err != nil {
		return evtid.ID{}, fmt.Errorf("%w: %w", ErrBadRequest, err)
	}
	return id, nil
}

// classes maps each sentinel error to its representation in an RPC.
var classes = []struct {
	err  error
	kind pb.Fault_Kind
	code connect.Code
}{
	{archive.ErrConflict, pb.Fault_KIND_CONFLICT, connect.CodeFailedPrecondition},
	{ErrNotLeader, pb.Fault_KIND_NOT_LEADER, connect.CodeUnavailable},
	{ErrUncertain, pb.Fault_KIND_UNCERTAIN, connect.CodeAborted},
	{archive.ErrRejected, pb.Fault_KIND_REJECTED, connect.CodeInvalidArgument},
	{archive.ErrBehind, pb.Fault_KIND_BEHIND, connect.CodeUnavailable},
	{archive.ErrCorrupt, pb.Fault_KIND_CORRUPT, connect.CodeDataLoss},
	{ErrForeignCluster, pb.Fault_KIND_FOREIGN_CLUSTER, connect.CodePermissionDenied},
	{ErrDenied, pb.Fault_KIND_DENIED, connect.CodeUnauthenticated},
	{ErrRemoved, pb.Fault_KIND_REMOVED, connect.CodeFailedPrecondition},
	{ErrMembership, pb.Fault_KIND_MEMBERSHIP, connect.CodeFailedPrecondition},
	{ErrNotReady, pb.Fault_KIND_NOT_READY, connect.CodeUnavailable},
	{ErrBadRequest, pb.Fault_KIND_BAD_REQUEST, connect.CodeInvalidArgument},
}

// ToWire converts err into an RPC error that [FromWire] can decode. It returns nil for nil.
func ToWire(err error) error {
	if err == nil {
		return nil
	}
	fault := &pb.Fault{Message: err.Error()}
	code := connect.CodeInternal
	switch {
	case errors.Is(err, context.Canceled):
		code = connect.CodeCanceled
	case errors.Is(err, context.DeadlineExceeded):
		code = connect.CodeDeadlineExceeded
	}
	for _, c := range classes {
		if errors.Is(err, c.err) {
			code = c.code
			fault.Kind = c.kind
			break
		}
	}
	addFields(fault, err)
	if fault.Kind == pb.Fault_KIND_FLOOR || fault.Kind == pb.Fault_KIND_GAP {
		code = connect.CodeOutOfRange
	}
	out := connect.NewError(code, errors.New(fault.Message))
	if detail, err := connect.NewErrorDetail(fault); err == nil {
		out.AddDetail(detail)
	}
	return out
}

// addFields copies the fields of the errors that keep their type across the wire.
func addFields(fault *pb.Fault, err error) {
	if e, ok := errors.AsType[*archive.ConflictError](err); ok {
		fault.Stream = e.Stream.String()
		fault.Prev = e.Prev.String()
		fault.Watermark = e.Watermark.String()
	}
	if e, ok := errors.AsType[*NotLeaderError](err); ok {
		fault.LeaderId = e.LeaderID
		fault.LeaderAddress = e.LeaderAddress
	}
	if e, ok := errors.AsType[*archive.FloorError](err); ok {
		fault.Kind = pb.Fault_KIND_FLOOR
		fault.Stream = e.Stream.String()
		fault.Floor = block.EncodeFloor(e.Floor)
	}
	if e := tier.AsGap(err); e != nil {
		fault.Kind = pb.Fault_KIND_GAP
		fault.Stream = e.Stream.String()
		fault.Reason = e.Reason
		fault.Gap = block.AppendSpans(nil, archive.Span{First: e.After.Next(), Last: e.To})
	}
}

// remoteError contains the message and the sentinel of an error that a node returned.
type remoteError struct {
	text  string
	class error
}

func (e *remoteError) Error() string { return e.text }
func (e *remoteError) Unwrap() error { return e.class }

// FromWire reconstructs an error that a node encoded with [ToWire]. Other errors, such as network
// errors, are returned unchanged.
func FromWire(err error) error {
	var ce *connect.Error
	if !errors.As(err, &ce) {
		return err
	}
	for _, d := range ce.Details() {
		if v, valueErr := d.Value(); valueErr == nil {
			if f, ok := v.(*pb.Fault); ok {
				return fromFault(f, err)
			}
		}
	}
	return err
}

func fromFault(f *pb.Fault, err error) error {
	switch f.GetKind() {
	case pb.Fault_KIND_CONFLICT:
		prev, prevErr := IDFromWire(f.GetPrev())
		watermark, wErr := IDFromWire(f.GetWatermark())
		if err := errors.Join(prevErr, wErr); err != nil {
			return fmt.Errorf("invalid reply from the archive node: %w", err)
		}
		return &archive.ConflictError{Stream: evtlog.StreamName(f.GetStream()), Prev: prev, Watermark: watermark}
	case pb.Fault_KIND_FLOOR:
		if at, ok := block.DecodeFloor(f.GetFloor()); ok {
			return &archive.FloorError{Stream: evtlog.StreamName(f.GetStream()), Floor: at}
		}
	case pb.Fault_KIND_GAP:
		if s, _ := block.DecodeSpans(f.GetGap()); len(s) == 1 {
			return &evtlog.GapError{Stream: evtlog.StreamName(f.GetStream()), After: s[0].First.Prev(), To: s[0].Last, Reason: f.GetReason()}
		}
	case pb.Fault_KIND_NOT_LEADER:
		return &NotLeaderError{LeaderID: f.GetLeaderId(), LeaderAddress: f.GetLeaderAddress()}
	}
	for _, c := range classes {
		if c.kind == f.GetKind() {
			return &remoteError{text: f.GetMessage(), class: c.err}
		}
	}
	return err
}
