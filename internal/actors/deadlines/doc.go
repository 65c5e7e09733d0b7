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
// The invariant is that a key has a timer whenever its state, built from the indexed records, has a
// deadline. Redis can lose unarchived records, so a timer is replaced only on the evidence of archived
// records. This happens in two ways. The scheduler may read a record with a [Mark], the field in which
// an entity announces a change of its deadline. Or a woken entity may report its next deadline, which
// it does only after its last record has been archived.
package deadlines
