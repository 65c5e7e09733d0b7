// Package publisher appends records to a stream, from any number of goroutines and
// processes.
//
// # Where to read
//
// Begin with actor.go. The actor decides when to connect, to disconnect and to drain. Records
// bypass its mailbox: a call makes a batch and puts it into the queue (queue.go). One goroutine, the
// writer, takes records from there, mints their ids, sends them, and reads the replies. A lone
// caller sends its record itself (both in writer.go). outcome.go reports the results to the callers.
// After a lost connection or a restart, reconnect.go resolves the records in flight. atomic.go adds
// appends of all records or none, and idempotency keys.
//
// # Idle streams
//
// Before its first append, and five seconds after its last one, a publisher has no connection, no
// goroutine and no timer. The next append connects, and reads the stream's top and the clock.
// The exception is a degraded one: it connects each second, and probes with an XADD that writes
// nothing, so that it recovers without an append.
//
// # Order
//
// Ids are minted at the moment of the write, so the order of the stream is the order
// of the ids. An append that begins after another one has returned comes behind it.
// The queued records go out in one flush of at most 256 records and about 1 MiB,
// up to four of them at a time. There is no timer.
//
// # Several writers
//
// Any number of processes append to one stream. All of them mint by the clock of the
// Redis server, each under a number of its own. If another writer has appended above
// an id in the meantime, the server rejects it. That rejection proves that the record
// was not written, so it gets a new id, above the top. The records of one AppendBatch
// keep their order, but records of others may stand between them.
//
// # Outcomes
//
// Each append is committed, rejected, or uncertain with its id. After a lost reply
// the id is looked up: if the stream or the archive has it with the same fields, the
// record is committed. If it is absent and something later is there, it was not
// written and gets a new id. Otherwise the same id is sent again, which can never
// write twice. A caller whose context ends before that gets an [*evtlog.UncertainError];
// [Publisher.Resolve] returns the outcome later.
//
// Redis may have lost an absent record that is still on its way to the archive. With
// [Config.AwaitArchive], a record therefore gets a new id only after the archive has passed the old
// id without the record. If that does not happen within a few seconds, the append is uncertain.
//
// # Memory
//
// Records that wait or are in flight, and calls that wait for room, stay within
// [Config.MaxQueuedBytes] however many there are.
//
// Redis has to keep each record until it is archived. If 200 MB of this process's records are not
// archived, further ones wait in the queue for as long as an archiver works (backpressure.go). From half
// of that, the publisher is degraded.
package publisher
