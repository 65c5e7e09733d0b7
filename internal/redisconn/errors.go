package redisconn

import (
	"crypto/x509"
	"errors"
	"fmt"
	"net"

	"github.com/evtlog/evtlog"
)

// Class says how to react to an error.
type Class uint8

// The classes. The zero Class belongs to a nil error.
const (
	// Transient: nothing is wrong with the request. Connect again with backoff.
	Transient Class = iota + 1
	// BackPressure: the server cannot take this now. Keep the connection, slow
	// down, try again.
	BackPressure
	// Topology: the server is no longer the primary, or the stream or group is gone.
	// Look up the address or the group again, then repeat the request.
	Topology
	// Terminal: it stays rejected until a person changes something. Fail a start; later, report
	// it and try again with backoff.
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

// ServerError is a reply of the server that begins with '-'. The command was
// not done. It wraps the evtlog sentinel of its row in the table (ErrOutOfMemory,
// ErrDenied, ErrNoGroup, …); branch with errors.Is, or on Class.
type ServerError struct {
	// Op is the command and its subject, such as "XADD shop/orders".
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
	return fmt.Sprintf("redis: %s at %s: %s; %s", e.Op, e.Addr, e.Message, e.next)
}

// Elsewhere reports whether another server may accept what this one rejected, as during a
// failover or when a cluster moves a slot. The connection ended with the rejection; the next
// one leads to the right server.
func (e *ServerError) Elsewhere() bool { return e.elsewhere }

// Known reports whether the table of rejections has a row for the message.
func (e *ServerError) Known() bool { return lookUp(e.Message).prefix != "" }

// Unwrap returns the evtlog sentinel.
func (e *ServerError) Unwrap() error { return e.sentinel }

// opConnect is the Op of making a connection.
const opConnect = "connect"

// ConnError is a connection that could not be made, broke, ran out of time, was
// cancelled or sent a malformed reply. It has been closed. What was sent on it may or
// may not have been done: read before repeating anything that is not idempotent.
// It wraps [evtlog.ErrUnavailable] and the cause. Make a new connection with
// backoff.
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
	case errors.Is(e.Err, evtlog.ErrNoSpace):
		next = "nothing was asked of it yet"
	case errors.Is(e.Err, net.ErrClosed):
		next = "its last commands may or may not have been done"
	case errors.As(e.Err, new(x509.HostnameError)):
		next = "if this is the right server, add server_name to the URL: the name in its certificate, or * with ca"
	case errors.Is(e.Err, errNoSlots):
		next = "join the nodes with redis-cli --cluster create, or name a node of a running cluster"
	case e.Op == opConnect:
		next = "nothing was asked of it yet; see that Redis serves there and that the URL is right"
	}
	return fmt.Sprintf("redis: %s at %s: %v; %s", e.Op, e.Addr, e.Err, next)
}

// Unwrap returns [evtlog.ErrUnavailable] and the cause.
func (e *ConnError) Unwrap() []error { return []error{evtlog.ErrUnavailable, e.Err} }

// ProtocolError is a reply that is not what the protocol or the command
// allows. The connection cannot be trusted after it.
type ProtocolError string

// Error implements error.
func (e ProtocolError) Error() string { return "protocol error: " + string(e) }
