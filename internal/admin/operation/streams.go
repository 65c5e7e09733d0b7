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
	// HasArchive is false if the operation saw no archive.
	HasArchive bool
	// InArchive is the stream in the archive. Only [DescribeStream] sets it, if the archive has the stream.
	InArchive *archive.Stream
}

// ListStreams describes the streams of a queue, or all streams if Queue is "".
type ListStreams struct{ Queue string }

// Needs implements [Request].
func (ListStreams) Needs() Right { return Read }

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
	var streams []Stream
	for _, name := range names {
		if !sys.Reaches(name) {
			continue
		}
		stream, err := withStream(ctx, sys, name, func(s *runtime.Stream) (Stream, error) { return sys.describe(ctx, s) })
		if err != nil {
			return nil, err
		}
		if stream.Exists || sys.Matched { // the in-process Redis may lack an archived stream
			streams = append(streams, stream)
		}
	}
	return streams, nil
}

// DescribeStream describes one stream in Redis and in the archive.
type DescribeStream struct{ Stream evtlog.StreamName }

// Needs implements [Request].
func (DescribeStream) Needs() Right { return Read }

// Run implements [Operation].
func (op DescribeStream) Run(ctx context.Context, sys *System) (Stream, error) {
	return withStream(ctx, sys, op.Stream, func(s *runtime.Stream) (Stream, error) {
		stream, err := sys.describe(ctx, s)
		if err != nil {
			return Stream{}, err
		}
		if err := CheckKnown(ctx, s); err != nil {
			return Stream{}, err
		}
		if sys.Archived == nil {
			return stream, nil
		}
		all, err := sys.Archived(ctx)
		if i := slices.IndexFunc(all, func(in archive.Stream) bool { return in.Name == s.Name() }); i >= 0 {
			stream.InArchive = &all[i]
		}
		return stream, err
	})
}

func (sys *System) describe(ctx context.Context, s *runtime.Stream) (Stream, error) {
	if err := sys.RestoreGroups(ctx, s); err != nil {
		return Stream{}, err
	}
	info, err := s.Admin().Info(ctx)
	return Stream{Name: s.Name(), StreamInfo: info, HasArchive: s.Admin().Archive() != nil}, err
}

// RestoreGroups puts the groups of a stream that is not served back into Redis, so that they can be
// counted. The in-process Redis of a directory starts empty.
func (sys *System) RestoreGroups(ctx context.Context, s *runtime.Stream) error {
	if _, dead := cutDead(s.Name()); dead || !sys.Matched || sys.served(s.Name()) != nil {
		return nil
	}
	_, err := ReadLags(ctx, s)
	return err
}

// CheckKnown returns an error if the stream exists neither in Redis nor in the archive: its
// name may be misspelt.
func CheckKnown(ctx context.Context, s *runtime.Stream) error {
	info, err := s.Admin().Info(ctx)
	if err != nil || info.Exists {
		return err
	}
	if w, err := s.Admin().Watermark(ctx); err != nil || !w.IsZero() {
		return err
	}
	return checkCreated(ctx, s)
}

// checkCreated is [CheckKnown] for a stream without records, which the archive knows by its positions:
// see [runtime.Admin.Create].
func checkCreated(ctx context.Context, s *runtime.Stream) error {
	a, positions := s.Admin().Archive(), s.Name().Positions()
	if a == nil || s.Name().IsDead() {
		return Absent(s.Name())
	}
	w, err := a.Watermark(ctx, positions)
	if err != nil {
		return err
	}
	f, err := a.Floor(ctx, positions)
	if err != nil || f.HasRecords(w) {
		return err
	}
	return Absent(s.Name())
}

// Absent returns the error for a stream that does not exist.
func Absent(stream evtlog.StreamName) error {
	return fmt.Errorf("stream %s: %w; it is created by the first append", stream, ErrNotFound)
}
