package redislog

import (
	"context"
	"crypto/sha256"
	"encoding/base64"
	"time"
)

// snapshotHashBytes is the size at which the hash of newer snapshots is full.
const snapshotHashBytes = 32 << 20

var (
	getSnapshotScript    = script("snapshot_get")
	setSnapshotScript    = script("snapshot_set")
	eraseSnapshotsScript = script("snapshot_erase")
)

// Snapshots stores the entity snapshots of one stream. Entities save snapshots without being asked, so their
// total size is limited: they fill one hash, which then replaces a second hash of older snapshots.
// Snapshots is safe for concurrent use.
type Snapshots struct {
	log       *Log
	hashBytes int
}

// Snapshots returns a handle for the snapshots of the stream's entities.
func (l *Log) Snapshots() *Snapshots { return &Snapshots{log: l, hashBytes: snapshotHashBytes} }

// hashes returns the Redis keys of the newer and the older snapshots.
func (s *Snapshots) hashes() []string {
	prefix := SnapshotKeyPrefix(s.log.stream)
	return []string{prefix + "newer", prefix + "older"}
}

// snapshotField returns the field of a snapshot. It is a digest, because the key of an entity may be personal data.
func snapshotField(key string) string {
	sum := sha256.Sum256([]byte(key))
	return base64.RawURLEncoding.EncodeToString(sum[:18])
}

// Get returns the snapshot of an entity, or nil.
func (s *Snapshots) Get(ctx context.Context, key string) (data []byte, err error) {
	err = s.log.exec(ctx, "read a snapshot of", eval(getSnapshotScript, s.hashes(), snapshotField(key)), func(reply any) error {
		data, _ = reply.([]byte)
		return nil
	})
	return data, err
}

// Set stores an entity's snapshot, and renews its hash's TTL. erasures must be the result of [Log.Erasures]
// from before the entity's records were read. If an erasure has happened since, or the stream was
// deleted, nothing is stored.
func (s *Snapshots) Set(ctx context.Context, key, data, erasures string, ttl time.Duration) error {
	keys := append(s.hashes(), s.log.stream.Key(), ErasuresKey(s.log.stream))
	return s.log.exec(ctx, "store a snapshot of", eval(setSnapshotScript, keys, snapshotField(key), erasures, data, millis(ttl), s.hashBytes), nil)
}

// Erase removes the snapshots of entities, and counts an erasure. Call it once their records have left the log.
func (s *Snapshots) Erase(ctx context.Context, keys []string) error {
	var fields []any
	for _, key := range keys {
		fields = append(fields, snapshotField(key))
	}
	return s.log.exec(ctx, "erase snapshots of", eval(eraseSnapshotsScript, append(s.hashes(), ErasuresKey(s.log.stream)), fields...), nil)
}

// EraseAll removes all snapshots of the stream.
func (s *Snapshots) EraseAll(ctx context.Context) error {
	cmd := command{"UNLINK"}
	for _, hash := range s.hashes() {
		cmd = append(cmd, hash)
	}
	return s.log.exec(ctx, "erase snapshots of", cmd, nil)
}
