// Package redislog is the only package that sends commands to Redis. It has the
// connections, the commands on streams and consumer groups, the announcements,
// and a table that classifies the server's errors.
//
// A Client is made by Open. It holds a small pool for short commands, which all
// carry a deadline. Commands that block or stream use connections of their own:
//
//	Log          short commands on one stream; cheap, safe for concurrent use
//	Writer       the append pipeline of a stream
//	GroupReader  the blocking reads and acknowledgements of one group member
//	Subscription the announcements of a queue
//
// # Connections
//
// redigo dials, authenticates, names and selects every connection. After that, this package
// speaks the protocol itself, because the cost per entry counts. A
// connection that saw a time-out, a cancelled context, an answer that does not
// fit the question, or a server that is no longer a primary is closed and never
// used again: no answer can reach the wrong caller.
//
// # Errors
//
// A refusal of the server is a *ServerError that wraps one of evtlog's
// sentinels and carries its Class. A broken connection is a *ConnError: what
// was sent on it may or may not have been done. Classify returns the class of
// any error.
//
// # Limits
//
// One primary with its replicas, found by its address or by sentinels, or a Redis
// Cluster. All keys of a queue carry one hash tag, so a queue lives on one node of
// it. While its slot is being moved the queue waits: ASK is not followed.
//
// The package also works with miniredis, for tests and demonstrations. What that
// does not report, such as its version or a group's lag, is unknown.
package redislog
