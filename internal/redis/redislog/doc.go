// Package redislog contains every command and Lua script that evtlog sends to Redis. [Open] returns
// a [Client], from which the other handles are derived:
//
//   - [Log] reads, trims and inspects one stream. It hands out a handle for each kind of state that
//     evtlog keeps beside the records: [Epoch], [KeyIndex], [IdempotencyKeys], [Snapshots] and [StoredLease].
//   - [Group] manages one consumer group. [Groups], [Positions], [CatchUp] and [GroupCopies] work on all
//     groups of a stream.
//   - [Writer] pipelines the appends to a stream on a dedicated connection.
//   - [GroupReader] reads and acknowledges for one member of a group, also on a dedicated
//     connection.
//   - [Watcher] waits for appends, and [Subscription] for announcements.
//
// A change to several keys is a single script or transaction that first checks its assumptions, so
// a process may crash or stall at any point. All keys of a stream share a hash tag, so this also
// works on Redis Cluster.
//
// Each file in the folder scripts is one Lua script, and scripts/lib contains the functions that they share.
//
// An error reply is a [*ServerError]. After a [*ConnError], the last commands may or may not have
// run. [Classify] tells the caller how to react. A command that is new to this package must also be
// added to package memredis.
//
// # Terms
//
//   - The live stream is the Redis stream that receives a log's appends.
//   - An entry ID is Redis's "ms-seq" form of an ID. Every record ID has an entry ID, but other
//     clients can write foreign entries whose entry ID is not a valid record ID.
//   - The published watermark is Redis's copy of the ID of the newest archived record.
//   - The trim mark is the newest ID that evtlog has trimmed from the live stream.
//   - A catch-up stream holds one group's copies of records that were trimmed before the group had
//     finished them. A group that reads new records from there is lagging.
//   - A member is one consumer in a group.
//   - An adopted stream was created by other programs, under a Redis key of their choice.
package redislog
