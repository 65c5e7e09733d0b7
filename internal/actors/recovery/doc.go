// Package recovery makes Redis agree with the archive after Redis may have lost data. It is the one
// procedure behind this guarantee:
//
//	With Commit, whatever data Redis loses, no reader sees a record before it is archived,
//	and no acknowledged record is lost, duplicated or reordered.
//
// The archive is the log, and Redis is a replica that may have diverged from it. As in Raft's log
// matching, Redis may extend the archive only where both agree. Below, W is the archive's watermark,
// the ID of its newest record, and P is the copy of that watermark that is published in Redis.
//
// # The epoch
//
// An epoch is a period in which Redis has lost none of a stream's data. Redis stores a random token
// that identifies the current epoch of each archived stream. The epoch ends by itself when Redis
// restarts, fails over, is flushed or loses the stream's key, so one check ([redislog.Epoch.State])
// detects each of these losses. A stream is ready if its epoch is current and recovery has finished. All
// components follow these rules:
//
//   - Everything except a plain append (one that is not atomic, and has neither IfLast nor an
//     idempotency key) requires a ready stream. Scripts check this before they write, and a read
//     counts only if the epoch was the same before and after it.
//   - The archiver appends a batch after P, and publishes the new watermark only in the epoch in
//     which it read the batch. A ready Redis therefore equals the archive between the trim mark, which
//     is the ID up to which Redis has been trimmed, and P.
//   - An atomic append can be undone until it is archived, because its preconditions were checked
//     against a history that may turn out to be wrong.
//   - With Commit, a reader holds each record until P covers it in the epoch of the read ([Hold]).
//   - The publisher uses only IDs that it has reserved in the archive (see package reservation).
//   - The publisher gives a record a new ID only after proof that the old ID will never be archived.
//
// # The procedure
//
// Recovery runs if the stream is not ready, or if W is above P. It first verifies that the archive
// and the settings are the right ones, and changes nothing if they are not. It then begins a new epoch,
// unless the stream is ready and keeps its settings, and compares the records in (P, W] between Redis
// and the archive. If the records match, as after a harmless restart, nothing is discarded. Otherwise
// Redis is rolled back, and so is a Redis that has missed an erasure. [Plan] lists the steps.
//
// Any process with the archive may run recovery. A lease keeps processes from interrupting each
// other's recoveries. Correctness does not depend on the lease: each write is conditional on the epoch,
// so concurrent recoveries cannot damage the stream. After a crash at any step, the next attempt starts
// from the beginning. Processes without the archive wait.
//
// A batch that was read before a loss can still reach the archive after the recovery. W is then
// above P, so the archive rejects the next batch, and recovery runs again. With Commit, the records
// that this second recovery discards were neither acknowledged nor visible.
//
// The model in internal/testing/explore/committed checks the protocol exhaustively, and calls the
// functions in decide.go.
package recovery
