// Package redislog has all commands and scripts that evtlog sends to Redis. Read client.go and
// command.go first. [Open] returns a [Client], which makes the other handles:
//
//   - [Log] runs short commands on one stream, on pooled connections.
//   - [Writer] is the append pipeline of a stream.
//   - [GroupReader] reads and acknowledges for one member of a group.
//   - [Watcher] waits for appends, [Subscription] for the announcements of a queue.
//
// The connections come from [redisconn], and redigo does the protocol. Only records.go converts
// by hand: XADD, its receipt, and stream entries.
//
// A rejected command is a [*ServerError]. A broken connection is a [*ConnError]: its last
// commands may or may not have run. [Classify] says how to react to any error.
//
// All keys of a queue carry one hash tag, so a queue lives on one node of a cluster. The package
// also works with the stand-in, which has only the commands that it sends: add a new one to internal/redis/memredis.
package redislog
