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

// Snapshots stores the entity snapshots of one stream.
// It is safe for concurrent use.
type Snapshots struct{ log *Log }

// Snapshots returns a handle for the snapshots of the stream's entities.
func (l *Log) Snapshots() *Snapshots { return &Snapshots{l} }

// redisKey returns the Redis key of a snapshot. It has a hash, because the key of an entity may be personal data.
func (s *Snapshots) redisKey(key string) string {
	sum := sha256.Sum256([]byte(key))
	return SnapshotKeyPrefix(s.log.stream) + base64.RawURLEncoding.EncodeToString(sum[:18])
}

// Get returns the snapshot of an entity, or nil.
func (s *Snapshots) Get(ctx context.Context, key string) (data []byte, err error) {
	err = s.log.exec(ctx, "read a snapshot of", command{"GET", s.redisKey(key)}, func(reply any) error {
		data, _ = reply.([]byte)
		return nil
	})
	return data, err
}

// Set stores an entity's snapshot with a TTL. erasures must be the result of [Log.Erasures]
// from before the entity's records were read. If an erasure has happened since, or the stream was
// deleted, nothing is stored.
func (s *Snapshots) Set(ctx context.Context, key, data, erasures string, ttl time.Duration) error {
	keys := []string{s.log.stream.Key(), ErasuresKey(s.log.stream), s.redisKey(key)}
	return s.log.exec(ctx, "store a snapshot of", eval(setSnapshotScript, keys, erasures, data, millis(ttl)), nil)
}

// Erase removes the snapshots of entities, and counts an erasure. Call it once their records have left the log.
func (s *Snapshots) Erase(ctx context.Context, keys []string) error {
	names := []string{ErasuresKey(s.log.stream)}
	for _, key := range keys {
		names = append(names, s.redisKey(key))
	}
	return s.log.exec(ctx, "erase snapshots of", eval(eraseSnapshotsScript, names), nil)
}

// deleteAll removes all snapshots of the stream from the server addr.
func (s *Snapshots) deleteAll(ctx context.Context, addr string) error {
	keys, err := s.log.client.scan(ctx, addr, escapeGlob(SnapshotKeyPrefix(s.log.stream))+"*")
	if err != nil {
		return err
	}
	if len(keys) == 0 {
		return nil
	}
	return s.log.exec(ctx, "UNLINK", command(redis.Args{"UNLINK"}.AddFlat(keys)), nil)
}
