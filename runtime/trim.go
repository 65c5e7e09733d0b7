package runtime

import (
	"context"
	"errors"
	"fmt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/actors/retention"
	"github.com/evtlog/evtlog/internal/engine/lifecycle"
)

// Trim removes from Redis the records that the policy keep does not retain, and returns how many it
// removed. The trim is always exact, as if keep.Exact were set. It happens only once and does not
// change [StreamConfig.Retention]. Any process may call it.
//
// If the stream has an archive, the records are archived first and remain available to readers and
// groups. Trim returns an error and removes nothing if the archive is unavailable, lacks records
// that Redis regards as archived, or belongs to another deployment.
//
// Without an archive the records are permanently lost, and a group that had not read them reports
// the loss. To prevent accidents, Trim fails if you opened the stream without an archive while
// another process archives it. It also fails on a read-only stream without an archive, because the
// writer might have one.
//
// If other Redis clients have their own groups, the stream is trimmed only as far as those groups
// have consumed it, and the error names the slowest group. The zero Keep, which keeps everything,
// is rejected with an [*evtlog.ConfigError]. After any other error, removed is a lower bound, and
// you can call Trim again.
func (s *Stream) Trim(ctx context.Context, keep evtlog.Keep) (removed int64, err error) {
	if err := keep.Check(); err != nil {
		return 0, err
	}
	if keep.All() {
		return 0, configError("keep", "", "the zero Keep would trim nothing; use KeepFor, or KeepLast with at least 1")
	}
	removed, err = s.trim(ctx, keep)
	if err != nil {
		return removed, fmt.Errorf("cannot trim %s: %w", s.name, err)
	}
	return removed, nil
}

func (s *Stream) trim(ctx context.Context, keep evtlog.Keep) (int64, error) {
	if err := s.checkMayTrim(ctx); err != nil {
		return 0, err
	}
	if err := s.Admin().CheckArchive(ctx); err != nil {
		return 0, err
	}
	through, err := retention.TrimPoint(ctx, s.redis, keep)
	if err != nil {
		return 0, err
	}
	if through.IsZero() {
		return 0, nil
	}
	defer s.activity.Touch() // a group may now need records from the archive
	defer s.rt.copies.Invalidate()
	return s.tiers().Trim(ctx, through, s.archiveNow)
}

// checkMayTrim returns an error if Trim is not allowed on this handle. A read-only handle needs an
// archive that already contains the stream, because only writers choose a stream's archive.
func (s *Stream) checkMayTrim(ctx context.Context) error {
	switch {
	case s.ended.Err() != nil:
		return evtlog.ErrStopped
	case s.role == deadLetterRole:
		return fmt.Errorf("%w: dead-letter streams are trimmed automatically; retry or drop the dead letters instead", evtlog.ErrReadOnlyStream)
	case s.role == writerRole:
		return nil
	case s.archive == nil:
		return fmt.Errorf("%w; open it with the archive that its writer uses, or without ReadOnly if it has no archive", evtlog.ErrReadOnlyStream)
	}
	w, err := s.archive.Watermark(ctx, s.name)
	if err == nil && w.IsZero() {
		return errors.New("this archive contains no records of the stream; use the same archive as the stream's writer, or wait until the writer has archived a record")
	}
	return err
}

// removeAgedRecords applies retention and expiry immediately. It is called when package evtlogtest
// advances the test clock.
func (rt *Runtime) removeAgedRecords(ctx context.Context) error {
	for _, s := range rt.Streams() {
		if s.cfg.Retention.For == 0 && s.cfg.Expire == 0 {
			continue
		}
		if err := s.removeAgedRecords(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (s *Stream) removeAgedRecords(ctx context.Context) error {
	defer s.invalidateCopies()
	for _, part := range []*Stream{s, s.Dead()} {
		if err := part.ArchiveAndTrim(ctx); err != nil && !errors.Is(err, evtlog.ErrReadOnlyStream) { // a dead-letter stream that nothing trims
			return err
		}
	}
	dead, err := s.prepareDeadStreams(ctx)
	if err != nil {
		return err
	}
	cutoff, err := s.expiry.Cutoff(ctx)
	if err != nil {
		return err
	}
	for _, part := range append([]lifecycle.Stream{s.tiers()}, dead...) {
		if err := part.Expire(ctx, cutoff); err != nil {
			return err
		}
	}
	return nil
}
