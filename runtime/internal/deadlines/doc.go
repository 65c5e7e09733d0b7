// Package deadlines wakes the entities of a stream when their deadlines pass.
//
// An entity fires its own overdue deadline before it serves any call, and optimistic concurrency
// control makes that happen once. The scheduler only has to call each entity at the right time. An
// unnecessary call is harmless, so the scheduler's lease merely avoids duplicate work.
//
// The scheduler follows the archived records, and keeps an index of timers. A timer consists of a
// time and the ID of a record, whose key identifies the entity. The index contains no keys, so an
// erasure does not have to rewrite it. A checkpoint of the index in the archive limits how many
// records are read after a restart.
//
// The invariant is that every key whose indexed records leave it with a deadline has a timer. A
// timer is therefore removed only on archived evidence, which a loss of Redis cannot undo: either a
// later [Mark] replaces it, or the entity reports a state whose last record is archived.
package deadlines
