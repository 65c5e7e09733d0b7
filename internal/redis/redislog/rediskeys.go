package redislog

import "github.com/evtlog/evtlog/keyspace"

// These functions name the Redis keys of evtlog's internal state. The names are part of the stored format and must not change.
// Package keyspace names the keys that other Redis clients need.

// EpochKey returns the key of the hash that holds the epoch and the [Settings] of an archived stream.
func EpochKey(s keyspace.StreamName) string { return s.Prefix() + "epoch" }

// CommittedKey returns the key of the one-entry stream whose ID is the published watermark. Readers block on it.
func CommittedKey(s keyspace.StreamName) string { return s.Prefix() + "committed" }

// UndoKey returns the key of the stream that describes the unarchived atomic appends, for [Epoch.Undo].
func UndoKey(s keyspace.StreamName) string { return s.Prefix() + "undo" }

// TrimMarkKey returns the key of the one-entry stream that records how far evtlog has trimmed.
func TrimMarkKey(s keyspace.StreamName) string { return s.Prefix() + "trimmed" }

// RemovedKey returns the key of the hash that counts the entries that have left the stream.
func RemovedKey(s keyspace.StreamName) string { return s.Prefix() + "removed" }

// PositionsVersionKey returns the key of the hash that holds [GroupPositions.Version].
func PositionsVersionKey(s keyspace.StreamName) string { return s.Prefix() + "stamp" }

// ErasuresKey returns the key of the counter of erasures.
func ErasuresKey(s keyspace.StreamName) string { return s.Prefix() + "erasures" }

// GroupStartKey returns the key of the string that holds the start position of a group that was created with [Newest].
func GroupStartKey(s keyspace.StreamName, group string) string { return s.Prefix() + "began:" + group }

// MissedKey returns the key of the string that [Group.Missed] reads.
func MissedKey(s keyspace.StreamName, group string) string { return s.Prefix() + "missed:" + group }

// PausedKey returns the key of the set of paused groups.
func PausedKey(s keyspace.StreamName) string { return s.Prefix() + "paused" }

// DelaysKey returns the key of the set of group delays.
func DelaysKey(s keyspace.StreamName) string { return s.Prefix() + "delays" }

// EntityMarkKey returns the key of the string that exists if the stream belongs to entities.
func EntityMarkKey(s keyspace.StreamName) string { return s.Prefix() + "entities" }

// BrokenEntitiesKey returns the key of the string that [Log.BrokenEntities] reads.
func BrokenEntitiesKey(s keyspace.StreamName) string { return s.Prefix() + "broken" }

// LeaseKey returns the key of a lease, such as "archive".
func LeaseKey(s keyspace.StreamName, name string) string { return s.Prefix() + "lease:" + name }

// IndexKey returns the key of the sorted set that indexes records by their keys.
func IndexKey(s keyspace.StreamName) string { return s.Prefix() + "keyindex" }

// LastIDsKey returns the key of the hash that caches the last ID of each record key.
func LastIDsKey(s keyspace.StreamName) string { return s.Prefix() + "lastids" }

// SnapshotKeyPrefix returns the prefix of the keys of entity snapshots.
func SnapshotKeyPrefix(s keyspace.StreamName) string { return s.Prefix() + "snapshot:" }

// IdempotencyKey returns the key of the string that describes the first append with an idempotency key, given its hash.
func IdempotencyKey(s keyspace.StreamName, hash string) string { return s.Prefix() + "once:" + hash }

// FenceKey returns the key of the string that makes the atomic appends of a lost connection fail.
func FenceKey(s keyspace.StreamName, token string) string { return s.Prefix() + "void:" + token }

// groupKeys returns the Redis keys that most group scripts take.
func groupKeys(s keyspace.StreamName, group string) []string {
	return []string{s.Key(), s.CatchUpStream(group), TrimMarkKey(s)}
}

func placeKeys(s keyspace.StreamName, group string) []string {
	return append(groupKeys(s, group), GroupStartKey(s, group), MissedKey(s, group))
}

// memberKeys returns the Redis keys of the two streams that a group's members read.
func memberKeys(s keyspace.StreamName, group string) []string {
	return []string{s.Key(), s.CatchUpStream(group)}
}
