// Package memredis is the in-process Redis: a Redis-compatible server that runs inside the program
// and keeps its data only in memory. A data directory uses it so that no other service is needed.
// Durability comes from the archive.
//
// The server implements only the commands that evtlog and its tests use. Each command must behave
// as in Redis, which a differential test verifies by sending the same random commands to both
// servers.
//
// One mutex protects all data, and each command, script or transaction holds it until it finishes.
// No I/O happens under the mutex, because each connection has its own reading and writing
// goroutines. Ordered data is stored in B-trees, so a range query costs time in proportion to its
// result.
//
// # Differences from Redis
//
//   - There is no persistence, replication, cluster mode or authentication.
//   - XINFO and INFO return fewer fields, and an approximate trim (~) is exact.
//   - With a memory limit, XREADGROUP returns fewer than COUNT new entries if they are large.
//   - In a transaction, a command with too few arguments fails during EXEC instead of aborting the
//     transaction.
//
// Scripts run on gopher-lua, so they must avoid its deviations from Lua:
//
//   - The assignment a, b = b, a sets both variables to b.
//   - A string is not accepted as a loop bound, and a string with a leading zero is read as octal.
//     Convert strings with tonumber.
//   - After pcall catches a runtime error, closures no longer share variables with their enclosing
//     function.
//
// # Why not miniredis
//
// miniredis accepts an ID below the last one after a stream is trimmed to empty, hides pending
// entries that were trimmed, and scans a whole stream for each range query.
package memredis
