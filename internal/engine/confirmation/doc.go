// Package confirmation confirms appends, by letting callers wait until specific records are archived.
//
// # How an append is confirmed
//
// The publisher first writes a record to Redis. With Batch durability, or without an archive, the reply
// of Redis is the confirmation. With Commit durability, the caller then passes the record's ID to
// [Waiters.Confirm], which asks the archiver to run immediately and waits. There are three outcomes:
//
//   - The archive stores the record, and the append succeeds.
//   - The archive has moved past the ID without the record, because Redis lost it. The append is rejected.
//   - The wait ends without proof of either, for example at the caller's deadline. The append is uncertain.
//
// A data directory with the in-process Redis needs no such wait with Commit, because its publisher writes to the
// archive before Redis (see package archivefirst).
//
// # What counts as proof
//
// Comparing an ID with the watermark (the newest archived ID) is not enough, because the watermark
// can advance past a record that Redis lost before it was archived. Each awaited ID therefore has a
// ticket, which succeeds only when the record itself is seen. If the archiver runs in this process, it
// passes each stored batch to [Waiters.OnStored]. All other records are read back from the archive. A
// read decompresses a whole block, so callers that wait for nearby IDs share one reader.
//
// The record's fields need not be compared, because the publisher has reserved its IDs in the archive, so that no
// other publisher can use them (see package reservation).
//
// # What users may see
//
// With Commit durability, the log that users see is the archive. A record that only Redis stores
// may be lost, and its writer then appends it again under another ID, so nobody may act on such a
// record. Preconditions and entities still read unarchived records, and wait for the archive before
// they reveal one, for example with [Waiters.AwaitVisible].
package confirmation
