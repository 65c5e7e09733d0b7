// Package exitcode maps errors to the exit codes of the evtlog command. Servers use the same
// mapping, so that a command exits with the same code whether its operation ran locally or on a
// server.
package exitcode

import (
	"context"
	"errors"
	"io/fs"
	"net"
	"slices"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/admin/operation"
	"github.com/evtlog/evtlog/internal/storage/replicaapi"
)

// Scripts depend on these exit codes. "evtlog help exit-codes" documents them.
const (
	OK          = 0
	Failed      = 1
	Usage       = 2
	NotFound    = 3
	Unavailable = 4
	NotAppended = 5
	Integrity   = 6
	Timeout     = 7
	Interrupted = 130
)

// Error attaches an explicit exit code to an error.
type Error struct {
	Code int
	Err  error
}

// Error implements error.
func (e *Error) Error() string { return e.Err.Error() }

// Unwrap returns Err.
func (e *Error) Unwrap() error { return e.Err }

// Of returns the exit code for err: OK for nil, and Failed for an unrecognized error. Detecting an
// interruption is left to the caller.
func Of(err error) int {
	var (
		coded     *Error
		badConfig *evtlog.ConfigError
		badID     *evtid.ParseError
		network   *net.OpError
		file      *fs.PathError
	)
	is := func(targets ...error) bool {
		return slices.ContainsFunc(targets, func(target error) bool { return errors.Is(err, target) })
	}
	switch {
	case err == nil:
		return OK
	case errors.As(err, &coded):
		return coded.Code
	case errors.As(err, &badConfig), errors.As(err, &badID),
		errors.As(err, &file) && errors.Is(file, fs.ErrNotExist), // named on the command line
		is(evtlog.ErrBadWindow, evtid.ErrBeforeUnixEpoch, replicaapi.ErrBadRequest, replicaapi.ErrForeignCluster, replicaapi.ErrDenied, evtlog.ErrDenied):
		return Usage
	case is(operation.ErrNotFound, evtlog.ErrNoGroup, evtlog.ErrNotPending):
		return NotFound
	case is(evtlog.ErrNonMonotonic, evtid.ErrOverflow):
		return NotAppended
	case is(archive.ErrCorrupt):
		return Integrity
	case is(replicaapi.ErrNoLeader, replicaapi.ErrNotReady, archive.ErrLocked):
		return Unavailable
	case is(context.DeadlineExceeded):
		return Timeout
	case is(evtlog.ErrUnavailable), errors.As(err, &network) && network.Op == "dial":
		return Unavailable
	}
	return Failed
}
