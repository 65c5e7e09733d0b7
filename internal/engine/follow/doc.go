// Package follow delivers the stored and future records of a stream to its followers, once and in order.
// A follower is a reader without a group or a stored position, such as an HTTP client of a live feed.
//
// # Buffering
//
// The followers of a process share their reads, so that the load on Redis does not grow with their number.
// A live reader in the [Hub] waits on one connection for appends to all followed streams, and adds the new
// records to one in-memory buffer for each stream (buffer.go). Each followed key has a smaller buffer of its
// own, so that a record wakes only the followers of its key. With Commit durability, a record enters the
// buffer only after it is archived.
//
// A stream's buffer holds up to 4,096 records or 4 MiB, and all buffers together hold up to 32 MiB
// (budget.go). A full buffer drops its oldest records, and never waits for a follower.
//
// # Falling back to the log
//
// The buffer is only a cache. Each follower has its own cursor (follower.go), and reads from Redis and the
// archive whenever the buffer does not cover that cursor, so a slow follower misses nothing. The follower
// also reads the log if its next buffered record may have been erased (see package staleness), or if the
// buffer was reset because Redis may have lost data.
package follow
