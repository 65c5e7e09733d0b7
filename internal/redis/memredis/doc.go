// Package memredis is the in-process Redis: a Redis-compatible server that runs inside the process and
// keeps its data in memory only. The archive makes the records durable.
//
// It has the commands that evtlog and its tests send, and no others: commands.go lists them. Each one replies as
// in Redis, which a test checks by sending the same random commands to both. XINFO and INFO have
// fewer fields, and a trim with ~ is exact. It has no files, replicas, cluster or users. With a memory
// limit, XREADGROUP returns fewer new entries than COUNT if they are large.
//
// One mutex covers all data, and a command, script or transaction runs to its end under it. No I/O
// happens under that mutex: each connection has a goroutine that reads and one that writes. Entries,
// pending lists, sorted sets and deadlines are B-trees, so the cost of a range is that of its reply.
//
// gopher-lua runs the scripts, and differs from the Lua of Redis in four ways that a script must avoid.
// a, b = b, a gives both variables b; a test looks for that. A bound of a for loop must be a number.
// Arithmetic reads a string with a leading zero as octal. tonumber avoids these two.
// After pcall has caught an error of Lua itself, closures no longer share variables with their function.
//
// In a transaction, a command with too few arguments fails during EXEC, whereas Redis discards the
// whole transaction. evtlog sends no such command.
//
// miniredis cannot do this job. It accepts an id below the last one once a stream is trimmed empty,
// hides pending entries that were trimmed, and reads a whole stream or sorted set for each range.
package memredis
