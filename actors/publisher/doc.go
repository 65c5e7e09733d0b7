// Package publisher appends records to a Redis stream on behalf of any number of goroutines.
//
// Package runtime constructs a [Publisher] for each writable stream, and applications append
// through runtime.Stream. This package has no compatibility promise.
//
// # Structure
//
// An append call puts its records into a bounded in-memory queue and waits. One goroutine, the
// writer, takes records from the queue, generates their IDs, sends them to Redis and reads the
// replies. The actor decides when the writer connects, disconnects and drains the queue. Records
// never pass through the actor's mailbox, because the mailbox is unbounded.
//
// The writer sends the queued records in a flush: one network write of at most 256 records and
// about 1 MiB. Up to four flushes are in flight, and the writer never waits for a flush to fill.
//
// In a data directory with the in-process Redis and Commit durability, a flush goes to the archive first, and
// only one flush is in flight. Package archivefirst implements that connection.
//
// # Order
//
// The writer generates an ID just before it sends the record, so the order of the IDs is the order
// of the stream. If an append begins after another append has returned, its record comes later in
// the stream.
//
// Several processes may append to one stream. Each process generates IDs from the clock of the
// Redis server and its own writer number. Redis accepts only IDs above the stream's top, which is
// the highest ID appended so far. If another process appends a higher ID first, the record is
// overtaken and Redis rejects it. The rejection proves that nothing was written, so the writer
// retries with a new ID. The records of one [Publisher.AppendBatch] keep their order, but other
// processes' records may be interleaved with them.
//
// On an archived stream, the writer first reserves a range of IDs in the archive (see package
// reservation). No other append then has the same ID, even in another Redis.
//
// # Outcomes
//
// Every append is committed, rejected or uncertain, and the publisher never guesses which. Here,
// committed means that the connection has accepted the record. Package confirmation adds the wait for
// the archive that Commit durability requires.
//
// If a reply is lost, the writer reconnects and looks up the record's ID:
//
//   - If Redis or the archive stores the same fields under the ID, the record is committed.
//   - If the ID is absent and the stream has advanced past it, the record was not written, and the
//     writer retries with a new ID.
//   - Otherwise the writer resends the record under the same ID, which cannot create a duplicate.
//
// If the caller's context ends first, the call returns an [*evtlog.UncertainError], and
// [Publisher.Resolve] reports the outcome later.
//
// Redis can lose a record that an archiver has already read and is about to store. On an archived
// stream, a record's absence from Redis is therefore proof only within the epoch of the send (see
// package recovery). In a later epoch, the writer assigns a new ID only after the archive has advanced
// past the old ID without the record. If that takes more than a second, the append is uncertain.
//
// # Memory
//
// [Config.MaxQueuedBytes] limits the memory of queued records, records in flight and calls that
// wait for room.
//
// Redis must keep each record until the record is archived, so the publisher applies backpressure.
// Once 200 MB of its records are unarchived (less if Redis has a low memory limit), new records
// wait in the queue for as long as archiving makes progress. The publisher reports itself as
// degraded at half of that limit.
//
// # Idle streams
//
// Before the first append, and from five seconds after the last append, a publisher uses no
// connection, goroutine or timer. The next append reconnects. A degraded publisher also reconnects
// once a second and probes Redis with an XADD that writes nothing, so that its health recovers
// without an append.
package publisher
