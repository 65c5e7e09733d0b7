package datadir

import (
	"context"
	"errors"
	"fmt"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/storage/snapshotstore"
)

// RepairHint is the advice in errors about damage in the directory.
func (d Dir) RepairHint() string {
	return fmt.Sprintf(`run "evtlog archive repair --data %s --yes" (add --from BACKUP if you have a backup)`, d)
}

// CheckRepair makes the checks of [Open] as far as a damaged archive file allows, and returns the
// directory's bucket.
func CheckRepair(ctx context.Context, dir Dir, opts Options) (bucket string, _ error) {
	d, err := Open(ctx, dir, opts)
	if err == nil {
		err = d.Close()
	}
	if err != nil && !errors.Is(err, archive.ErrCorrupt) {
		return "", err
	}
	s, err := dir.readSettings()
	if err != nil {
		return "", err
	}
	s.Bucket, err = dir.chooseBucket(s.orDefault(), opts)
	if s.Bucket == ownBucket && isAbsent(dir.History()) { // many tools do not copy an empty folder
		return "", err
	}
	return dir.bucket(s), err
}

// RedisURL returns the URL in opts that reaches the directory's Redis, or "" for the in-process Redis.
// It fails if opts names another Redis, or lacks the URL.
func (d Dir) RedisURL(opts Options) (string, error) {
	s, err := d.readSettings()
	if err != nil {
		return "", err
	}
	_, url, err := d.chooseRedis(s.orDefault(), opts)
	return url, err
}

// RemoveSnapshots removes all entity snapshots of a directory that is not in use.
func (d Dir) RemoveSnapshots() error { return snapshotstore.New(d.Snapshots(), "").Prune(nil) }
