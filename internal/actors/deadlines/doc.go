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
// The invariant is that a key has a timer, or awaits its evaluation, whenever its state, built from the
// indexed records, has a deadline. Redis can lose unarchived records, so a timer is replaced only on the
// evidence of archived records. This happens in two ways. The scheduler may read a record with a [Mark],
// the field in which an entity announces a change of its deadline. Or a woken entity may report its next
// deadline, which it does only after its last record has been archived.
//
// # Several releases
//
// Deadlines depend on the application's code, so each record and each checkpoint names the version that
// wrote it. Where the scheduler meets the work of another version, it evaluates keys: it calls their
// entities, slowly, and adds the timers that they report.
//
//   - After a checkpoint of another version, a scan evaluates every key in the archive's key list.
//   - After a record of another version, or of none, the backlog evaluates that record's key. This
//     covers an old release that appends to a key after the scan has passed it.
//
// Only a later mark, or the removal of the key's records, removes a timer. If a timer is due and its
// entity has nothing to fire, this process ignores the timer from then on, but keeps it in checkpoints.
package deadlines
