package redislog

import (
	"crypto/x509"
	"errors"
	"fmt"
	"net"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/keyspace"
)

// Class says how to react to an error.
type Class uint8

// The classes. The zero Class belongs to a nil error.
const (
	// Transient: nothing is wrong with the request. Connect again with back-off.
	Transient Class = iota + 1
	// BackPressure: the server cannot take this now. Keep the connection, slow
	// down, try again.
	BackPressure
	// Topology: the server is no longer the primary, or the stream or group is gone.
	// Look up the address or the group again, then repeat the request.
	Topology
	// Terminal: it stays refused until a person changes something. Fail a start; later, report
	// it and try again with back-off.
	Terminal
	// Caller: the request itself is wrong. Do not repeat it.
	Caller
)

// String returns the lower-case name, "none" for the zero Class.
func (c Class) String() string {
	names := [...]string{"none", "transient", "back-pressure", "topology", "terminal", "caller"}
	if int(c) >= len(names) {
		return fmt.Sprintf("class(%d)", uint8(c))
	}
	return names[c]
}

// ServerError is an answer of the server that begins with '-'. The command was
// not done. It wraps the evtlog sentinel of its row in the table (ErrOutOfMemory,
// ErrDenied, ErrNoGroup, …); branch with errors.Is, or on Class.
type ServerError struct {
	// Op is the command and its subject, such as "XADD cm/feed".
	Op string
	// Addr is the server's address, without credentials.
	Addr string
	// Message is the server's text.
	Message string
	// Class says how to react.
	Class Class

	sentinel error
	next     string
	// elsewhere is the result of Elsewhere.
	elsewhere bool
}

// Error implements error.
func (e *ServerError) Error() string {
	return fmt.Sprintf("redislog: %s at %s: %s; %s", e.Op, e.Addr, e.Message, e.next)
}

// Elsewhere reports whether another server may accept what this one refused, as during a
// failover or when a cluster moves a slot. The connection ended with the refusal; the next
// one leads to the right server.
func (e *ServerError) Elsewhere() bool { return e.elsewhere }

// Unwrap returns the evtlog sentinel.
func (e *ServerError) Unwrap() error { return e.sentinel }

// opConnect is the Op of making a connection.
const opConnect = "connect"

// ConnError is a connection that could not be made, broke, ran out of time, was
// cancelled or spoke nonsense. It has been closed. What was sent on it may or
// may not have been done: read before repeating anything that is not idempotent.
// It wraps evtlog.ErrUnavailable and the cause. Make a new connection with
// back-off.
type ConnError struct {
	// Op is the operation, Addr the server's address without credentials.
	Op, Addr string
	// Err is the cause; after Close it is net.ErrClosed.
	Err error
}

// Error implements error.
func (e *ConnError) Error() string {
	next := "the connection is closed, its last commands may or may not have been done"
	switch {
	case errors.Is(e.Err, net.ErrClosed):
		next = "its last commands may or may not have been done"
	case errors.As(e.Err, new(x509.HostnameError)):
		next = "if this is the right server, add server_name to the URL: the name in its certificate, or * with ca"
	case e.Op == opConnect:
		next = "nothing was asked of it yet; see that Redis serves there and that the URL is right"
	}
	return fmt.Sprintf("redislog: %s at %s: %v; %s", e.Op, e.Addr, e.Err, next)
}

// Unwrap returns evtlog.ErrUnavailable and the cause.
func (e *ConnError) Unwrap() []error { return []error{evtlog.ErrUnavailable, e.Err} }

// protocolError is an answer that is not what the protocol or the command
// allows. The connection cannot be trusted after it.
type protocolError string

func (e protocolError) Error() string { return "protocol error: " + string(e) }

// Classify returns the class of an error of this package, 0 for nil. A *ConnError
// is Transient unless a refusal is behind it. Errors that are not known here (a
// cancelled context, a network error) are Transient.
func Classify(err error) Class {
	if err == nil {
		return 0
	}
	var (
		server  *ServerError // also behind a connection that was dropped because of it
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

// ArgumentError is a request that was refused before anything was sent.
type ArgumentError struct {
	// Op is the method, Name the argument, Reason the rule it breaks.
	Op, Name, Reason string
}

// Error implements error.
func (e *ArgumentError) Error() string {
	return fmt.Sprintf("redislog: %s: %s refused: %s", e.Op, e.Name, e.Reason)
}

func badArgument(op, name, reason string) error {
	return &ArgumentError{Op: op, Name: name, Reason: reason}
}
