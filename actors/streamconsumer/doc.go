// Package streamconsumer implements one member of a consumer group. It reads records from Redis,
// calls the handler, and acknowledges them. Programs use it through package runtime, and its own
// API may change without notice.
//
// # How it works
//
//	own pending records ─┐
//	records of dead      ├─▶ loop ─▶ queue ─▶ workers ─▶ handler
//	  members            │    ▲                             │
//	new records ─────────┘    └─────────── result ──────────┘
//	                      acknowledge, retry or dead-letter
//
// The actor decides when to connect, pause and stop. One goroutine, the loop, owns a blocking
// connection. After connecting, it first scans the records that are already pending under its name,
// and then alternates between new records, retries and the claiming of dead members' records. A
// scheduler, chosen at the start, contains everything that differs between ordered and unordered
// groups.
//
// A member never reads the archive. If a trim overtakes the group, the archiver copies the missing
// records into the group's catch-up stream, which the member reads together with the live stream.
//
// # Guarantees
//
// Delivery is at least once. A record is acknowledged only after its handler has returned nil or
// its dead letter is stored. A crash causes the redelivery of at most three times
// [Config.FetchSize] records.
//
// With Commit durability, a record is handled or dead-lettered only after it has been archived. If
// Redis may have lost data of an archived stream, the member waits for the recovery and joins again.
//
// Two members do not handle the same record concurrently, as long as each can reach Redis once per
// MinIdle. A member renews its claims while its handlers run. If it loses a claim anyway, the
// handler's context is cancelled with [evtlog.ErrNotOwner].
//
// A handler that hangs blocks only its own record, or its own key in an ordered group. A record
// that crashes the process is eventually dead-lettered without taking its neighbours with it.
//
// A record that another Redis client removes is still delivered if it was archived. Otherwise it is
// reported as [notice.Lost].
package streamconsumer
