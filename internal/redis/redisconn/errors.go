package redisconn

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"

	"github.com/evtlog/evtlog"
)

// Class tells the caller how to react to an error. The zero Class stands for no error.
type Class uint8

const (
	// Transient means that the request is valid. Reconnect with backoff.
	Transient Class = iota + 1
	// Backpressure means that the server is overloaded. Slow down and retry.
	Backpressure
	// Topology means that the server is no longer the primary, or that the stream or group no
	// longer exists. Look up the server or the group again, and then retry.
	Topology
	// Terminal means that an operator must change something. During startup, fail. Later, report
	// the error and retry with backoff.
	Terminal
	// Caller means that the request is invalid. Do not retry it.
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

// ServerError is an error reply from Redis. It wraps a sentinel such as [evtlog.ErrOutOfMemory],
// [evtlog.ErrDenied] or [evtlog.ErrNoGroup]. Branch on it with errors.Is or by its Class.
type ServerError struct {
	// Op is the command and its subject, such as "XADD shop/orders".
	Op string
	// Addr is the server's address, without credentials.
	Addr string
	// Message is the server's text.
	Message string
	// Class says how to react.
	Class Class

	sentinel   error
	advice     string
	redirected bool
}

// Error implements error.
func (e *ServerError) Error() string {
	request := fmt.Sprintf("%q", e.Op)
	if e.Op == opConnect {
		request = "the connection"
	}
	return fmt.Sprintf("%s rejected %s: %s; %s", serverName(e.Addr), request, strings.TrimSuffix(e.Message, "."), e.advice)
}

// Redirected reports whether another server may accept the command, as during a failover or slot
// migration. The connection was closed, and the next connection looks up the server again.
func (e *ServerError) Redirected() bool { return e.redirected }

// Known reports whether this package has a specific rule for the message.
func (e *ServerError) Known() bool { return ruleFor(e.Message).prefix != "" }

// Unwrap returns the evtlog sentinel.
func (e *ServerError) Unwrap() error { return e.sentinel }

// inProcessAddr is the placeholder address of the in-process Redis.
const inProcessAddr = "in-process"

// serverName names the server at addr in an error message.
func serverName(addr string) string {
	if addr == inProcessAddr {
		return "the in-process Redis"
	}
	return "Redis at " + addr
}

// opConnect is the Op of making a connection.
const opConnect = "connect"

// ConnError reports that a connection could not be opened, broke, timed out, was cancelled, or
// received a malformed reply. The connection is closed, and its last commands may or may not have
// run. Reconnect with backoff, and check the outcome before retrying a command that is not
// idempotent. ConnError wraps [evtlog.ErrUnavailable] and the cause.
type ConnError struct {
	// Op is the operation, Addr the server's address without credentials.
	Op, Addr string
	// Err is the cause; after Close it is net.ErrClosed.
	Err error
}

// Error implements error.
func (e *ConnError) Error() string {
	if errors.Is(e.Err, errClientClosed) {
		return evtlog.ErrStopped.Error() // no command was sent, and Redis is not at fault
	}
	var advice string
	switch {
	case errors.Is(e.Err, net.ErrClosed), errors.Is(e.Err, context.Canceled):
		// This process gave up, so there is nothing to correct.
	case errors.As(e.Err, new(x509.HostnameError)):
		advice = "; if this is the right server, set server_name in the URL to the name in its certificate, or to * together with ca"
	case errors.Is(e.Err, errNoSlots):
		advice = "; create the cluster with redis-cli --cluster create, or connect to a node of a running cluster"
	case e.Op == opConnect:
		advice = "; check that Redis is running and that the URL is correct"
	}
	if e.Op == opConnect {
		return fmt.Sprintf("cannot connect to %s: %v%s", serverName(e.Addr), withoutAddresses(e.Err), advice)
	}
	return fmt.Sprintf("no valid reply from %s to %q, which may or may not have run: %v%s", serverName(e.Addr), e.Op, withoutAddresses(e.Err), advice)
}

// withoutAddresses removes a prefix such as "dial tcp 127.0.0.1:6379: connect: " from a network
// error, because ConnError already names the operation and the address.
func withoutAddresses(err error) error {
	if call, ok := errors.AsType[*os.SyscallError](err); ok {
		return call.Err
	}
	if op, ok := errors.AsType[*net.OpError](err); ok && (op.Addr != nil || op.Op == "dial") {
		return op.Err
	}
	return err
}

// Unwrap returns [evtlog.ErrUnavailable] and the cause.
func (e *ConnError) Unwrap() []error { return []error{evtlog.ErrUnavailable, e.Err} }

// ProtocolError is a reply that is not what the protocol or the command
// allows. The connection cannot be trusted after it.
type ProtocolError string

// Error implements error.
func (e ProtocolError) Error() string { return "protocol error: " + string(e) }

// rule classifies the rejections that begin with prefix.
type rule struct {
	prefix   string
	class    Class
	sentinel error
	// closes is true if the server is no longer the right one, or wants a new login. The
	// connection is closed once its outstanding replies are read.
	closes bool
	// advice is the remedy that is appended to the error message.
	advice string
}

// rules classifies all error replies. The first matching prefix applies, so a longer prefix must
// come before a shorter one.
var rules = []rule{
	{"OOM", Backpressure, evtlog.ErrOutOfMemory, false, "raise maxmemory or lower the stream's retention, and try again"},
	{"MISCONF", Backpressure, evtlog.ErrNotPersisting, false, "check the server's disk and log"},
	{"NOREPLICAS", Backpressure, evtlog.ErrUnavailable, false, "reconnect the replicas, or lower min-replicas-to-write"},
	{"BUSY ", Backpressure, evtlog.ErrUnavailable, false, "try again when the running script has finished"},
	{"UNKILLABLE", Backpressure, evtlog.ErrUnavailable, false, "try again when the running script has finished"},
	{"TRYAGAIN", Backpressure, evtlog.ErrUnavailable, false, "try again when the slot migration has finished"},
	{"ERR max number of clients reached", Backpressure, evtlog.ErrUnavailable, true, "raise maxclients or close other connections, and try again"},

	{"RECOVERING", Transient, evtlog.ErrRecovering, false, "try again in a moment, or run evtlog doctor"}, // from evtlog's own scripts
	{"LOADING", Transient, evtlog.ErrUnavailable, true, "try again in a moment"},
	{"MASTERDOWN", Transient, evtlog.ErrUnavailable, true, "try again when the replica has reconnected to its primary"},
	{"CLUSTERDOWN", Transient, evtlog.ErrUnavailable, true, "try again when the cluster has recovered"},

	{"READONLY", Topology, evtlog.ErrReadOnlyReplica, true, "connect to the primary"},
	{"MOVED", Topology, evtlog.ErrServer, true, "reconnect to the cluster node that owns the slot"},
	{"ASK ", Topology, evtlog.ErrServer, true, "try again when the slot migration has finished"},
	{"NOGROUP", Topology, evtlog.ErrNoGroup, false, "check the group's name, or start a consumer to create the group"},
	{"UNBLOCKED the stream key no longer exists", Topology, evtlog.ErrNoGroup, false, "check whether the stream was deleted or moved to another node"},
	{"UNBLOCKED", Topology, evtlog.ErrUnavailable, true, "reconnect and try again"},

	{"WRONGTYPE", Terminal, evtlog.ErrWrongType, false, "choose another stream name"},
	{"NOAUTH", Terminal, evtlog.ErrDenied, true, "add the password to the URL"},
	{"WRONGPASS", Terminal, evtlog.ErrDenied, false, "correct the user and password in the URL"},
	{"NOPERM", Terminal, evtlog.ErrDenied, false, "grant the ACL user access to this command and key"},
	{"DENIED", Terminal, evtlog.ErrDenied, true, "set a password on the server, or turn off protected mode"},
	{"ERR The user executing the script", Terminal, evtlog.ErrDenied, false, "grant the ACL user all stream commands, including XTRIM and XGROUP"},
	{"ERR ACL failure in script", Terminal, evtlog.ErrDenied, false, "grant the ACL user all stream commands, including XTRIM and XGROUP"},
	{"ERR AUTH", Terminal, evtlog.ErrDenied, false, "remove the password from the URL"},
	{"ERR DB index", Terminal, evtlog.ErrServer, false, "correct the database number in the URL"},
	{"ERR SELECT is not allowed in cluster mode", Terminal, evtlog.ErrServer, false, "remove the database number from the URL"},
	{"ERR This instance has cluster support disabled", Terminal, evtlog.ErrServer, false, "use the URL of the primary or its sentinels instead of a cluster URL"},
	{"ERR unknown command", Terminal, evtlog.ErrServer, false, "check that the server supports the command and has not renamed it"},
	{"ERR unknown subcommand", Terminal, evtlog.ErrServer, false, "check that the server supports the command and has not renamed it"},

	{"ERR The ID specified in XADD", Caller, evtlog.ErrNonMonotonic, false, "stop the stream's other writer"},
	{"ERR The stream has exhausted", Caller, evtlog.ErrNonMonotonic, false, "use a new stream, because another Redis client has appended the highest possible ID"},
	{"BUSYGROUP", Caller, evtlog.ErrServer, false, "use the existing group, or choose another name"},
	{"CROSSSLOT", Caller, evtlog.ErrServer, false, "use Redis keys with the same hash tag"},
	{"EXECABORT", Caller, evtlog.ErrServer, false, "check the server's version and configuration"},
	{"", Caller, evtlog.ErrServer, false, "check the server's version and configuration"},
}

func ruleFor(message string) rule {
	for _, r := range rules {
		if strings.HasPrefix(message, r.prefix) {
			return r
		}
	}
	return rules[len(rules)-1]
}

// Rejection classifies the text of an error reply.
func Rejection(op, addr, message string) *ServerError {
	r := ruleFor(message)
	return &ServerError{Op: op, Addr: addr, Message: message, Class: r.class, sentinel: r.sentinel, advice: r.advice}
}
