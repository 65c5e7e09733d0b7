// Package committed is an exhaustive model of a protocol for committed reads and for recovery after
// Redis has lost data. It contains only tests.
//
// The model checks a design, and calls no code of the runtime. The runtime implements three of its
// safeguards: readers stop at the watermark, a new ID requires proof from the archive, and the
// archive accepts a block only after its predecessor. The runtime does not have the epoch or the
// rollback yet, and docs/reference/limits.md lists the consequences.
//
// # The protocol
//
// The archive is the log, and Redis is a replica that may have diverged from it.
//
//  1. Redis stores a random epoch and the server's replication ID, and the stream key carries a
//     marker. If one of them is missing or wrong, the stream is not ready.
//  2. Every operation except a plain append requires a ready stream.
//  3. An archiver publishes a watermark only in the epoch in which it read the records.
//  4. Recovery compares Redis with the archive. If they differ, it starts a new epoch, rolls back
//     unarchived atomic appends, and restores idempotency keys and group positions.
//  5. With Commit, a consumer holds each record until the watermark covers it in the same epoch.
//  6. A publisher gives a record a new ID only after proof that the old ID will never be archived.
//
// # The model
//
// The model has one stream, one archive, two copies of Redis, two archivers and one consumer
// group. It makes no assumption about clocks or leases: a writer picks any unused ID, and both
// archivers run concurrently and may stall or crash between any two steps. A stalled archiver
// also stands for a write that reaches the archive after its caller has timed out.
//
// A step is one Redis script or one archive call, with these simplifications: the lookup after a
// lost reply, the VERIFY round of IfLast, the storing of a position, and a read between two checks
// are one step each. A handler acknowledges immediately. Several members, erasure, expiry, XTRIM
// and XDEL by other programs, and a wrong archive are not modelled.
//
// The long tests check the protocol with two records, and show that each safeguard is needed. The
// nightly check uses three records, which takes several minutes:
//
//	scripts/test.sh --long ./internal/testing/explore/committed -records 3
package committed
