package redisconn

import (
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"strings"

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
// cancelled or sent a malformed reply. It has been closed. Its last commands may or
// may not have run: read before repeating anything that is not idempotent.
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

// rule classifies the rejections that begin with prefix.
type rule struct {
	prefix   string
	class    Class
	sentinel error
	// closes is true if the server is no longer the right one, or wants a new login. The
	// connection is closed once its outstanding replies are read.
	closes bool
	// next is the advice at the end of the message.
	next string
}

// rules is the only place that knows the server's rejections. The first row whose
// prefix fits decides, so longer prefixes stand before shorter ones.
var rules = []rule{
	{"OOM", BackPressure, evtlog.ErrOutOfMemory, false, "raise maxmemory, or let retention make room, and try again"},
	{"MISCONF", BackPressure, evtlog.ErrNotPersisting, false, "see why the server cannot save to disk; writes continue once it can"},
	{"NOREPLICAS", BackPressure, evtlog.ErrUnavailable, false, "too few replicas are connected (min-replicas-to-write); writes continue once they are"},
	{"BUSY ", BackPressure, evtlog.ErrUnavailable, false, "a script is running too long; try again"},
	{"UNKILLABLE", BackPressure, evtlog.ErrUnavailable, false, "a script is running too long; try again"},
	{"TRYAGAIN", BackPressure, evtlog.ErrUnavailable, false, "slots are being moved; try again"},
	{"ERR max number of clients reached", BackPressure, evtlog.ErrUnavailable, true, "raise maxclients, or close connections, and try again"},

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

// lookUp returns the rule of a message.
func lookUp(message string) rule {
	for _, r := range rules {
		if strings.HasPrefix(message, r.prefix) {
			return r
		}
	}
	return rules[len(rules)-1]
}

// Rejection makes the typed error of a rejection.
func Rejection(op, addr, message string) *ServerError {
	r := lookUp(message)
	return &ServerError{Op: op, Addr: addr, Message: message, Class: r.class, sentinel: r.sentinel, next: r.next}
}
