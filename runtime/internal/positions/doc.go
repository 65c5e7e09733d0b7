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
// # Detecting data loss
//
// Redis stores a version, which contains the ID of the newest snapshot. The Keeper writes the
// version to Redis before it writes the snapshot to the archive. If Redis has a lower version than
// the archive, Redis must therefore have lost writes, and the Keeper restores the groups. Otherwise
// Redis is authoritative, so deleting a group or seeking backwards needs no special handling. Both
// writes are conditional, so any number of processes may store snapshots without a lease.
//
// The version also contains an epoch, a random token which shows that the running Redis server has
// been compared with the archive. While the epoch is valid, consumers can start without the
// archive. After Redis is wiped, restarts or fails over, the epoch reads as empty, and consumers
// wait for a new comparison.
package positions
