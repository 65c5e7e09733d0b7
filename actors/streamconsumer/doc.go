// Package streamconsumer consumes a stream as one member of a consumer group: it reads
// records, calls the program's handler, and acknowledges them. It connects to Redis only.
//
// # How it works
//
//	own pending records ─┐
//	records of dead      ├─▶ loop ─▶ workers ─▶ handler
//	members              │    ▲                    │
//	new records ─────────┘    └──── finish ◀───────┘
//	                      acknowledge, retry, or dead-letter
//
// Begin with actor.go. The actor decides when to connect, to pause and to stop. One goroutine, the
// loop, uses the connection. It gives the records to the workers, and acknowledges, retries or
// dead-letters each result. The other files are:
//
//   - consumer.go: the handle, its configuration and its counters
//   - loop.go: the order of the work, the connection, and why a member reads nothing
//   - read.go: new records, also those of a delayed group
//   - pending.go: the member's own pending records, and those of dead members
//   - workers.go: the calls of the handler, and records that may have crashed a process
//   - unarchived.go: records that wait for the archive
//   - delivery.go: one record from its read to its acknowledgement or dead letter
//   - retry.go: failed records, the requests of operators, and retried dead letters
//   - ordered.go: the order of each key
//   - lease.go: the renewal of the member's records and name
//   - group.go: the creation of the group, and its position
//
// New records come from the live stream and from the group's late stream, with one command:
// if records are trimmed before the group has read them, the process that trims puts them into
// the late stream.
//
// # What is promised
//
// At least once: a record is acknowledged after its handler returned nil or after it was stored
// in the dead stream, never before. Acknowledgements travel with the next read. A crash repeats
// at most three times [Config.FetchSize] records. Handlers deduplicate on Delivery.ID.
//
// Two members never handle one record at the same time, as long as each reaches Redis once per
// MinIdle. A handler may take longer than that: its record is renewed. If another member has
// taken it over all the same, the handler's context is cancelled with [evtlog.ErrNotOwner].
//
// A handler that hangs holds its own record only. Records behind it go to a free worker, or,
// after MinIdle, to another member.
//
// A record that ends the process counts as failed, because the server counts deliveries. So do the
// records beside it. After two crashes they are suspects: the member runs fewer of them at a time
// and is [notice.Degraded]. A suspect's last attempt runs alone, so only the deadly one is dead-lettered.
//
// A pending record that another program has trimmed comes again from the archive. If no archive has
// it, or it was deleted with XDEL, it is reported as [notice.Lost].
package streamconsumer
