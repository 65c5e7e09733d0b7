package operation

import (
	"context"
	"fmt"
	"slices"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/runtime"
)

// Stream describes a stream.
type Stream struct {
	Name evtlog.StreamName
	runtime.StreamInfo
	// HasArchive reports whether the operation had access to an archive.
	HasArchive bool
	// InArchive describes the archived part of the stream. Only [DescribeStream] sets it, and only
	// if the archive contains the stream.
	InArchive *archive.Stream
	// Entities is that of [runtime.Settings]. Only [DescribeStream] sets it.
	Entities bool
	// Totals is zero in the result of a [ListStreams] without WithTotals.
	Totals Totals
}

// ListStreams describes the streams of a queue, or all streams if Queue is "".
type ListStreams struct {
	Queue string
	// WithTotals also counts each stream in the archive and the bucket.
	WithTotals bool
}

// Needs implements [Request].
func (ListStreams) Needs() Permission { return Read }

// Run implements [Operation].
func (op ListStreams) Run(ctx context.Context, sys *System) ([]Stream, error) {
	rt, err := sys.Runtime(ctx)
	if err != nil {
		return nil, err
	}
	names, err := rt.List(ctx, op.Queue)
	if err != nil {
		return nil, err
	}
	archived := op.archivedNames(ctx, sys)
	names = append(names, archived...)
	slices.Sort(names)
	var streams []Stream
	for _, name := range slices.Compact(names) {
		if !sys.CanAccess(name) {
			continue
		}
		stream, err := withStream(ctx, sys, name, func(s *runtime.Stream) (Stream, error) { return sys.describe(ctx, s, op.WithTotals) })
		if err != nil {
			return nil, err
		}
		if stream.Exists || sys.StoresMatch || slices.Contains(archived, name) { // Redis may lack an archived stream
			streams = append(streams, stream)
		}
	}
	return streams, nil
}

// archivedNames returns the streams with archived records, which Redis may have lost. If the archive is
// unavailable, it adds a warning instead.
func (op ListStreams) archivedNames(ctx context.Context, sys *System) (names []evtlog.StreamName) {
	if !op.WithTotals || sys.Archive == nil || sys.ListArchived == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, totalsTimeout)
	defer cancel()
	archived, err := sys.ListArchived(ctx)
	if err != nil {
		sys.warnings.add("cannot list the streams in the archive: %v", err)
		sys.totalsTimedOut = ctx.Err() != nil
		return nil
	}
	for _, s := range archived {
		inQueue := op.Queue == "" || s.Name.Queue() == op.Queue
		if inQueue && s.Floor.HasRecords(s.Watermark) && !s.Name.IsInternal() {
			names = append(names, s.Name)
		}
	}
	return names
}

// DescribeStream describes one stream in Redis and in the archive.
type DescribeStream struct{ Stream evtlog.StreamName }

// Needs implements [Request].
func (DescribeStream) Needs() Permission { return Read }

// Run implements [Operation].
func (op DescribeStream) Run(ctx context.Context, sys *System) (Stream, error) {
	return withStream(ctx, sys, op.Stream, func(s *runtime.Stream) (Stream, error) {
		stream, err := sys.describe(ctx, s, true)
		if err != nil {
			return Stream{}, err
		}
		if err := CheckExists(ctx, s); err != nil {
			return Stream{}, err
		}
		settings, err := s.Admin().Settings(ctx)
		if err != nil {
			return Stream{}, err
		}
		stream.Entities = settings.Entities
		if sys.ListArchived == nil {
			return stream, nil
		}
		all, err := sys.ListArchived(ctx)
		if i := slices.IndexFunc(all, func(in archive.Stream) bool { return in.Name == s.Name() }); i >= 0 {
			stream.InArchive = &all[i]
		}
		return stream, err
	})
}

func (sys *System) describe(ctx context.Context, s *runtime.Stream, withTotals bool) (Stream, error) {
	if err := sys.RestoreGroups(ctx, s); err != nil {
		return Stream{}, err
	}
	info, err := s.Admin().Info(ctx)
	if err != nil {
		return Stream{}, err
	}
	stream := Stream{Name: s.Name(), StreamInfo: info, HasArchive: s.Admin().Archive() != nil}
	if withTotals {
		stream.Totals = sys.totals(ctx, s, info)
	}
	return stream, nil
}

// RestoreGroups recreates a stream's consumer groups in Redis from the positions in the archive.
// This is needed because the in-process Redis of a data directory starts empty. It does nothing for
// served streams, for dead-letter streams, or if the archive may belong to another Redis.
func (sys *System) RestoreGroups(ctx context.Context, s *runtime.Stream) error {
	if _, dead := cutDeadSuffix(s.Name()); dead || !sys.StoresMatch || sys.servedStream(s.Name()) != nil {
		return nil
	}
	_, err := ReadLags(ctx, s)
	return err
}

// CheckExists returns an error that wraps [ErrNotFound] if the stream exists neither in Redis nor
// in the archive. Callers use it to distinguish an empty result from a misspelled name.
func CheckExists(ctx context.Context, s *runtime.Stream) error {
	info, err := s.Admin().Info(ctx)
	if err != nil {
		return err
	}
	if info.Exists {
		return nil
	}
	watermark, err := s.Admin().Watermark(ctx)
	if err != nil {
		return err
	}
	if !watermark.IsZero() {
		return nil
	}
	return checkCreated(ctx, s)
}

// checkCreated returns a not-found error unless the archive stores group positions for the stream.
// These positions are the archive's only trace of an empty stream that [runtime.Admin.Create]
// created.
func checkCreated(ctx context.Context, s *runtime.Stream) error {
	a, positions := s.Admin().Archive(), s.Name().Positions()
	if a == nil || s.Name().IsDead() {
		return StreamNotFound(s.Name())
	}
	w, err := a.Watermark(ctx, positions)
	if err != nil {
		return err
	}
	f, err := a.Floor(ctx, positions)
	if err != nil {
		return err
	}
	if f.HasRecords(w) {
		return nil
	}
	return StreamNotFound(s.Name())
}

// StreamNotFound returns the error for a stream that does not exist.
func StreamNotFound(stream evtlog.StreamName) error {
	return fmt.Errorf("stream %s %w; check the name, or append a record to create the stream", stream, ErrNotFound)
}
