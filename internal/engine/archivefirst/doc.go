// Package archivefirst appends to the streams of a data directory with one sync and no Lua script.
//
// Normally Redis accepts an append first, because it orders the appends of several processes, and the archiver then
// copies the record to the archive. With the in-process Redis, a stream has only one writer, so a stream with Commit
// durability reverses that order. Redis then holds only archived records, for consumer groups and followers.
//
// # A flush
//
// A [Writer] takes the place of the publisher's Redis connection. It commits the appends of a flush in four steps:
//
//  1. Check the idempotency keys and IfLast, including the effects of earlier appends in the flush.
//  2. Append the accepted records to the archive in one call.
//  3. Give Redis the records, their idempotency keys and the new watermark in one atomic call.
//  4. Return the replies.
//
// Step 1 decides what atomic.lua in package redislog decides for other streams. A conformance suite in package
// publisher and a differential test in package embedded hold both to the same behaviour.
//
// # Invariants
//
//   - No caller, reader or Redis receives a record before the archive has synced it. Readers also wait for step 3
//     (see [Horizon]).
//   - The writer holds [Directory.Lock] during a flush. Recovery takes the same lock, because it would otherwise find
//     the archive ahead of Redis between steps 2 and 3, and roll Redis back.
//   - If step 2 fails, every append of the flush fails, because a duplicate or a conflict may refer to a record that
//     was not stored. If step 3 fails, the appends succeed, and recovery runs before the next flush.
//   - A remembered last ID at or below the archive's Floor.Dropped is never trusted. Erasure, expiry and deletion all
//     raise that floor, so they need not tell the writer what they remove.
package archivefirst
