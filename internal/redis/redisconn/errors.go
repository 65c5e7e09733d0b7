package redisconn

import (
	"crypto/x509"
	"errors"
	"fmt"
	"net"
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
	return fmt.Sprintf("redis: %s at %s: %s; %s", e.Op, e.Addr, e.Message, e.advice)
}

// Redirected reports whether another server may accept the command, as during a failover or slot
// migration. The connection was closed, and the next connection looks up the server again.
func (e *ServerError) Redirected() bool { return e.redirected }

// Known reports whether this package has a specific rule for the message.
func (e *ServerError) Known() bool { return ruleFor(e.Message).prefix != "" }

// Unwrap returns the evtlog sentinel.
func (e *ServerError) Unwrap() error { return e.sentinel }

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
	advice := "the connection is closed, its last commands may or may not have been done"
	switch {
	case errors.Is(e.Err, net.ErrClosed):
		advice = "its last commands may or may not have been done"
	case errors.As(e.Err, new(x509.HostnameError)):
		advice = "if this is the right server, add server_name to the URL: the name in its certificate, or * with ca"
	case errors.Is(e.Err, errNoSlots):
		advice = "join the nodes with redis-cli --cluster create, or name a node of a running cluster"
	case e.Op == opConnect:
		advice = "nothing was asked of it yet; see that Redis serves there and that the URL is right"
	}
	return fmt.Sprintf("redis: %s at %s: %v; %s", e.Op, e.Addr, e.Err, advice)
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
	// advice is appended to the error message.
	advice string
}

// rules classifies all error replies. The first matching prefix applies, so a longer prefix must
// come before a shorter one.
var rules = []rule{
	{"OOM", Backpressure, evtlog.ErrOutOfMemory, false, "raise maxmemory, or let retention make room, and try again"},
	{"MISCONF", Backpressure, evtlog.ErrNotPersisting, false, "see why the server cannot save to disk; writes continue once it can"},
	{"NOREPLICAS", Backpressure, evtlog.ErrUnavailable, false, "too few replicas are connected (min-replicas-to-write); writes continue once they are"},
	{"BUSY ", Backpressure, evtlog.ErrUnavailable, false, "a script is running too long; try again"},
	{"UNKILLABLE", Backpressure, evtlog.ErrUnavailable, false, "a script is running too long; try again"},
	{"TRYAGAIN", Backpressure, evtlog.ErrUnavailable, false, "slots are being moved; try again"},
	{"ERR max number of clients reached", Backpressure, evtlog.ErrUnavailable, true, "raise maxclients, or close connections, and try again"},

	{"LOADING", Transient, evtlog.ErrUnavailable, true, "the server is loading its data; connect again in a moment"},
	{"MASTERDOWN", Transient, evtlog.ErrUnavailable, true, "the replica has lost its primary; connect again in a moment"},
	{"CLUSTERDOWN", Transient, evtlog.ErrUnavailable, true, "the cluster has no quorum; connect again in a moment"},

	{"READONLY", Topology, evtlog.ErrReadOnlyReplica, true, "the server is a replica; connect to the primary"},
	{"MOVED", Topology, evtlog.ErrServer, true, "another node of the cluster has the slot; connect again, to that one"},
	{"ASK ", Topology, evtlog.ErrServer, true, "the slot is being moved to another node; try again when that is done"},
	{"NOGROUP", Topology, evtlog.ErrNoGroup, false, "name an existing group, or start a consumer, which creates it"},
	{"UNBLOCKED the stream key no longer exists", Topology, evtlog.ErrNoGroup, false, "the stream was moved to another node, or deleted with its groups; a consumer continues by itself"},
	{"UNBLOCKED", Topology, evtlog.ErrUnavailable, true, "the blocked read was ended from outside; connect again"},

	{"WRONGTYPE", Terminal, evtlog.ErrWrongType, false, "the key holds another type; choose another stream name"},
	{"NOAUTH", Terminal, evtlog.ErrDenied, true, "the server wants a password; put it into the URL"},
	{"WRONGPASS", Terminal, evtlog.ErrDenied, false, "correct user and password in the URL"},
	{"NOPERM", Terminal, evtlog.ErrDenied, false, "let the ACL user run this command on this key"},
	{"DENIED", Terminal, evtlog.ErrDenied, true, "protected mode is on; set a password or bind an address"},
	{"ERR The user executing the script", Terminal, evtlog.ErrDenied, false, "let the ACL user run the commands of streams, XTRIM and XGROUP included"},
	{"ERR ACL failure in script", Terminal, evtlog.ErrDenied, false, "let the ACL user run the commands of streams, XTRIM and XGROUP included"},
	{"ERR AUTH", Terminal, evtlog.ErrDenied, false, "the server has no password; take it out of the URL"},
	{"ERR DB index", Terminal, evtlog.ErrServer, false, "choose a database that the server has"},
	{"ERR SELECT is not allowed in cluster mode", Terminal, evtlog.ErrServer, false, "a cluster has only database 0; take the number out of the URL"},
	{"ERR This instance has cluster support disabled", Terminal, evtlog.ErrServer, false, "the URL lists servers that are no cluster; name the primary, or its sentinels"},
	{"ERR unknown command", Terminal, evtlog.ErrServer, false, "the server lacks the command, or has it renamed"},
	{"ERR unknown subcommand", Terminal, evtlog.ErrServer, false, "the server lacks the command, or has it renamed"},

	{"ERR The ID specified in XADD", Caller, evtlog.ErrNonMonotonic, false, "another writer is at work; stop one of them"},
	{"ERR The stream has exhausted", Caller, evtlog.ErrNonMonotonic, false, "the stream's top is the last id there is; a foreign writer put it there"},
	{"BUSYGROUP", Caller, evtlog.ErrServer, false, "the group exists already"},
	{"CROSSSLOT", Caller, evtlog.ErrServer, false, "the keys of the command are in different slots"},
	{"EXECABORT", Caller, evtlog.ErrServer, false, "a command of the transaction was rejected when it was queued"},
	{"", Caller, evtlog.ErrServer, false, "the command does not fit this server"},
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
