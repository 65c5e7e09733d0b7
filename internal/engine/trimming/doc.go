// Package trimming contains the code that the archiver and the retention actor share to trim a stream
// in Redis.
//
// A [Finder] converts a retention policy into the newest ID that may be trimmed. Streams are always
// trimmed by ID and never by length, because concurrent appends would make a trim by length remove
// more records than the caller has checked.
//
// A [Filler] serves lagging consumer groups, whose unread records have been trimmed. It copies those
// records from the archive into a separate Redis stream for each group, the catch-up stream. If the
// stream has no archive, the Filler reports the records as lost.
//
// A lease selects the process that does this work. Correctness does not depend on the lease.
package trimming
