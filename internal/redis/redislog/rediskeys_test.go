package redislog

import "testing"

func TestRedisKeysKeepTheirStoredNames(t *testing.T) {
	t.Parallel()
	const s = "cm/feed"
	for suffix, got := range map[string]string{
		"trimmed":   TrimMarkKey(s),
		"removed":   RemovedKey(s),
		"stamp":     PositionsVersionKey(s),
		"erasures":  ErasuresKey(s),
		"began:x":   GroupStartKey(s, "x"),
		"missed:x":  MissedKey(s, "x"),
		"paused":    PausedKey(s),
		"delays":    DelaysKey(s),
		"entities":  EntityMarkKey(s),
		"broken":    BrokenEntitiesKey(s),
		"lease:x":   LeaseKey(s, "x"),
		"keyindex":  IndexKey(s),
		"lastids":   LastIDsKey(s),
		"snapshot:": SnapshotKeyPrefix(s),
		"once:x":    IdempotencyKey(s, "x"),
		"void:x":    FenceKey(s, "x"),
	} {
		if want := "emq:{cm}:stream:feed:" + suffix; got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
