package operation

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/storage/tier"
	"github.com/evtlog/evtlog/runtime"
)

// Totals describes a stream in all tiers together.
type Totals struct {
	// Records counts each record once, whether it is in Redis, the archive or the bucket.
	Records int64
	// NewestRecord is zero if the stream has no records.
	NewestRecord    evtlog.ID
	OpenDeadLetters int64
	// Exact is false if a tier could not be read. The other fields are then lower bounds.
	Exact bool
}

// totalsTimeout limits the counting of one stream, so that streams can be listed during an outage.
const totalsTimeout = 15 * time.Second

var errNeedsArchive = errors.New("older records are archived; specify the archive with --server, --data, --archive or --nodes")

// totals counts a stream, and adds a warning if the result is incomplete. After a timeout, the operation
// counts its remaining streams only in Redis.
func (sys *System) totals(ctx context.Context, s *runtime.Stream, info runtime.StreamInfo) Totals {
	t := Totals{Records: info.Length, NewestRecord: info.Newest}
	if sys.totalsTimedOut {
		return t
	}
	ctx, cancel := context.WithTimeout(ctx, totalsTimeout)
	defer cancel()
	recordsErr := sys.addArchived(ctx, s, info, &t)
	open, lettersErr := sys.CountOpenDeadLetters(ctx, s)
	if recordsErr != nil {
		sys.warnings.add("cannot count all records of %s: %v", s.Name(), recordsErr)
	}
	if lettersErr != nil {
		sys.warnings.add("cannot count all dead letters of %s: %v", s.Name(), lettersErr)
	}
	sys.totalsTimedOut = ctx.Err() != nil
	t.OpenDeadLetters = open
	t.Exact = recordsErr == nil && lettersErr == nil
	return t
}

// addArchived extends t, which describes the records in Redis, to the archive and the bucket.
func (sys *System) addArchived(ctx context.Context, s *runtime.Stream, info runtime.StreamInfo, t *Totals) error {
	watermark, err := s.Admin().Watermark(ctx)
	switch {
	case err != nil:
		return err
	case watermark.Less(info.Archived):
		return errNeedsArchive
	case watermark.IsZero():
		return nil
	}
	if err := sys.checkReadable(ctx, s); err != nil {
		return err
	}
	var n int64
	for to := watermark; !to.IsZero(); {
		counts, err := s.Admin().Archive().Count(ctx, s.Name(), []evtlog.ID{{}, to})
		if err != nil {
			t.Records = max(t.Records, n)
			return err
		}
		for _, c := range counts {
			n += c.Records
			to = c.After
		}
	}
	t.Records = n
	for _, err := range s.Read(ctx, evtlog.Window{After: watermark}) {
		if err != nil {
			return err
		}
		t.Records++
	}
	t.NewestRecord, err = s.Last(ctx)
	return err
}

// checkReadable returns an error if a read would recover the stream from an archive that may be the wrong one.
func (sys *System) checkReadable(ctx context.Context, s *runtime.Stream) error {
	if sys.StoresMatch {
		return nil
	}
	status, err := s.Admin().RecoveryStatus(ctx)
	switch {
	case err != nil:
		return err
	case status.Reason != "":
		return fmt.Errorf("%s needs recovery (%s)", s.Name(), status.Reason)
	}
	return status.Fault
}

// CountOpenDeadLetters counts the dead letters of s that were neither retried nor dropped, in all tiers.
// After an error, open is a lower bound.
func (sys *System) CountOpenDeadLetters(ctx context.Context, s *runtime.Stream) (open int64, _ error) {
	err := CheckExists(ctx, s.Dead())
	if errors.Is(err, ErrNotFound) {
		return 0, nil
	}
	if err != nil {
		return 0, err
	}
	if err := sys.checkReadable(ctx, s.Dead()); err != nil {
		return 0, err
	}
	for l, err := range s.Admin().DeadLetters(ctx) {
		if gap := tier.AsGap(err); gap != nil && gap.After.IsZero() { // the older ones have expired
			break
		}
		if err != nil {
			return open, err
		}
		if !l.Done() {
			open++
		}
	}
	return open, nil
}
