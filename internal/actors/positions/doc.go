// Package positions stores the positions of a stream's consumer groups in the archive, and restores
// the groups after Redis has lost them.
//
// # Storing
//
// About once a second, and when the stream stops, the [Keeper] reads all groups from Redis. If any
// group has changed, the Keeper appends a snapshot to the archive's stream
// [evtlog.StreamName.Positions]. Older snapshots are dropped once a minute.
//
// A position contains the ID up to which the group has read, whether the group is paused, and the
// unfinished records up to that ID. A record is unfinished if it is pending, if its dead letter is
// being retried, or if its dead letter is not archived yet. Because these records are listed
// individually, one record that keeps failing for an hour does not cause the whole hour to be
// redelivered.
//
// A snapshot also contains the stream's settings, the state of its expiry, and each recent [recovery.Backlog].
//
// # Restoring
//
// Groups are restored only as a step of package recovery. If Redis has diverged from the archive,
// that step restores all groups. Otherwise the step checks the version, which is Redis's copy of the
// newest snapshot's ID. The Keeper writes the version to Redis before it writes the snapshot to the archive, so a
// lower version means that Redis has lost positions. With any other version, Redis is authoritative,
// and deleting a group or seeking backwards needs no special handling. Both writes are conditional,
// so any number of processes may store snapshots without a lease.
package positions
