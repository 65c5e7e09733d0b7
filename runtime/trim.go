package runtime

import (
	"context"
	"errors"
	"fmt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/actors/retention"
)

// Trim removes the records that keep does not keep from Redis, once, and returns their number. It trims to
// the record, whatever keep.Exact says. It does not change [StreamConfig.Retention], and any process may call it.
//
// With an archive, Trim first has the records archived, and reads and groups continue to get them.
// It removes nothing while the archive is away, or if the archive ends before the records that Redis
// has marked as archived, or if it has none of the newest records in Redis that it should have.
//
// Without an archive the records are gone for good, and the members of a group that had not read
// them report a loss. Trim fails if it sees that another process archives the stream. A ReadOnly stream needs
// the archive of its writer, because it cannot know that the writer has none.
//
// An adopted stream is trimmed only as far as the groups of other programs have finished it, and the
// error names the slowest group. The zero Keep is an [*evtlog.ConfigError], because it keeps everything.
// After any other error, call Trim again: removed counts the records that are known to be trimmed.
func (s *Stream) Trim(ctx context.Context, keep evtlog.Keep) (removed int64, err error) {
	if err := keep.Check(); err != nil {
		return 0, err
	}
	if keep.All() {
		return 0, bad("keep", "the zero Keep", "it keeps everything; give KeepLast with 1 or more, KeepFor or KeepSince")
	}
	removed, err = s.trim(ctx, keep)
	if err != nil {
		return removed, fmt.Errorf("runtime: trim %s: %w", s.name, err)
	}
	return removed, nil
}

func (s *Stream) trim(ctx context.Context, keep evtlog.Keep) (int64, error) {
	if err := s.checkMayTrim(ctx); err != nil {
		return 0, err
	}
	through, err := retention.TrimPoint(ctx, s.redis, keep)
	if err != nil || through.IsZero() {
		return 0, err
	}
	defer s.activity.Touch() // a group may be late now
	defer s.rt.copies.Invalidate()
	return s.tiers().Trim(ctx, through, func(ctx context.Context) error {
		s.requestArchiving(ctx)
		return s.archiver.Flush(ctx)
	})
}

// checkMayTrim leaves it to the writers whether a stream has an archive, and which one.
func (s *Stream) checkMayTrim(ctx context.Context) error {
	switch {
	case s.ended.Err() != nil:
		return evtlog.ErrStopped
	case s.prefix != "":
		return fmt.Errorf("%w: dead letters have a limit of their own; retry or drop them", evtlog.ErrReadOnlyStream)
	case !s.cfg.ReadOnly:
		return nil
	case s.archive == nil:
		return fmt.Errorf("%w: open it with the archive of its writer, or without ReadOnly if it has no archive", evtlog.ErrReadOnlyStream)
	}
	w, err := s.archive.Watermark(ctx, s.name)
	if err == nil && w.IsZero() {
		return errors.New("this archive has no record of it; give the archive of its writer, or wait until that has archived one")
	}
	return err
}
