package doctor

import (
	"context"
	"errors"

	"github.com/evtlog/evtlog/internal/admin/backup"
	"github.com/evtlog/evtlog/internal/storage/filestore"
)

// checkDamage compares the checksums of the archive file and of the bucket's objects. It reads
// everything, so it gets only half of the time, and must run after the other checks.
func (c Checkup) checkDamage(ctx context.Context, s Subject) []Diagnosis {
	const check = "checksums"
	file := filestore.Of(s.Local)
	hasBucket := s.Bucket != nil && s.Archive == s.Bucket // an unavailable bucket has been removed
	if file == nil && !hasBucket {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, c.Timeout/2)
	defer cancel()
	var err error
	if file != nil {
		_, err = file.Verify(ctx)
	}
	if err == nil && hasBucket {
		err = c.verifyBucket(ctx, s)
	}
	switch {
	case err == nil:
		return []Diagnosis{{Check: check, State: OK, Detail: "no damage found"}}
	case errors.Is(err, context.DeadlineExceeded):
		return []Diagnosis{{Check: check, State: Unknown, Detail: "there was not enough time to read all records", Next: "increase --timeout"}}
	}
	return []Diagnosis{failedWith(check, err)}
}

func (c Checkup) verifyBucket(ctx context.Context, s Subject) error {
	streams, err := s.ListArchived(ctx)
	if err != nil {
		return err
	}
	store := backup.Store{Archive: s.Local, Bucket: s.Bucket.Location(), S3: s.S3}
	for _, stream := range streams {
		selected := c.Stream == "" || backup.Root(c.Stream) == backup.Root(stream.Name)
		if !selected || stream.Name.IsInternal() || !s.CanAccess(stream.Name) {
			continue
		}
		if err := store.VerifyBucket(ctx, stream.Name); err != nil {
			return err
		}
	}
	return nil
}
