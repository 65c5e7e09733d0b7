package redislog

import (
	"errors"
	"fmt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/redis/redisconn"
	"github.com/evtlog/evtlog/keyspace"
)

// These aliases let callers handle errors without importing package redisconn.
type (
	// ServerError is a command that the server has rejected.
	ServerError = redisconn.ServerError
	// ConnError is a connection that has failed.
	ConnError = redisconn.ConnError
	// VersionError is a server that is too old.
	VersionError = redisconn.VersionError

	protocolError = redisconn.ProtocolError
)

// The results of [Classify]; see [redisconn.Class].
const (
	Transient    = redisconn.Transient
	Backpressure = redisconn.Backpressure
	Topology     = redisconn.Topology
	Terminal     = redisconn.Terminal
	Caller       = redisconn.Caller
)

// Classify tells the caller how to react to an error from this package. It returns 0 for nil, and
// Transient for errors that it does not recognise, such as network errors.
func Classify(err error) redisconn.Class {
	if err == nil {
		return 0
	}
	var (
		server  *ServerError // may also be wrapped in a ConnError
		config  *evtlog.ConfigError
		version *VersionError
		name    *keyspace.NameError
		arg     *ArgumentError
	)
	switch {
	case errors.As(err, &server):
		return server.Class
	case errors.As(err, &config), errors.As(err, &version), errors.Is(err, evtlog.ErrForeignFormat):
		return Terminal
	case errors.As(err, &name), errors.As(err, &arg), errors.Is(err, evtlog.ErrNonMonotonic),
		errors.Is(err, evtlog.ErrBadField), errors.Is(err, evtlog.ErrTooLarge), errors.Is(err, evtlog.ErrBadWindow):
		return Caller
	}
	return Transient
}

// ArgumentError is a request that was rejected before anything was sent.
type ArgumentError struct {
	// Op is the method, Name the argument, Reason the rule it breaks.
	Op, Name, Reason string
}

// Error implements error.
func (e *ArgumentError) Error() string {
	return fmt.Sprintf("invalid %s for %s: %s", e.Name, e.Op, e.Reason)
}

func badArgument(op, name, reason string) error {
	return &ArgumentError{Op: op, Name: name, Reason: reason}
}
