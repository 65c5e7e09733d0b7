package redislog

import (
	"context"
	"crypto/sha256"
	"encoding/base64"
	"time"

	"github.com/gomodule/redigo/redis"
)

var (
	setSnapshotScript    = script("snapshot_set")
	eraseSnapshotsScript = script("snapshot_erase")
)

// snapshotKey returns the Redis key of a snapshot. It has a hash, because the key of an entity may be personal data.
func (l *Log) snapshotKey(key string) string {
	sum := sha256.Sum256([]byte(key))
	return SnapshotKeyPrefix(l.stream) + base64.RawURLEncoding.EncodeToString(sum[:18])
}

// Snapshot returns the snapshot of an entity, or nil.
func (l *Log) Snapshot(ctx context.Context, key string) (data []byte, err error) {
	err = l.exec(ctx, "read a snapshot of", command{"GET", l.snapshotKey(key)}, func(reply any) error {
		data, _ = reply.([]byte)
		return nil
	})
	return data, err
}

// SetSnapshot stores an entity's snapshot with a TTL. erasures must be the result of [Log.Erasures]
// from before the entity's records were read. If an erasure has happened since, or the stream was
// deleted, nothing is stored.
func (l *Log) SetSnapshot(ctx context.Context, key, data, erasures string, ttl time.Duration) error {
	keys := []string{l.stream.Key(), ErasuresKey(l.stream), l.snapshotKey(key)}
	return l.exec(ctx, "store a snapshot of", eval(setSnapshotScript, keys, erasures, data, millis(ttl)), nil)
}

// EraseSnapshots removes the snapshots of entities, and counts an erasure. Call it once their records have left the log.
func (l *Log) EraseSnapshots(ctx context.Context, keys []string) error {
	names := []string{ErasuresKey(l.stream)}
	for _, key := range keys {
		names = append(names, l.snapshotKey(key))
	}
	return l.exec(ctx, "erase snapshots of", eval(eraseSnapshotsScript, names), nil)
}

// deleteSnapshots removes all snapshots of the stream from the server addr.
func (l *Log) deleteSnapshots(ctx context.Context, addr string) error {
	keys, err := l.client.scan(ctx, addr, escapeGlob(SnapshotKeyPrefix(l.stream))+"*")
	if err != nil {
		return err
	}
	if len(keys) == 0 {
		return nil
	}
	return l.exec(ctx, "UNLINK", command(redis.Args{"UNLINK"}.AddFlat(keys)), nil)
}
