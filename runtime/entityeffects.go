package runtime

import (
	"context"

	"github.com/evtlog/evtlog"
)

// This file contains the waits that keep a cause, its effect and a group's position consistent when
// Redis loses data. [entitylog.Log] documents the methods.

func (l *entityLog) WaitForCause(ctx context.Context, d evtlog.Delivery) error {
	source := l.stream.rt.Stream(d.Stream)
	if source == nil {
		return configError("Delivery.Stream", d.Stream, "is not open in the runtime of the entities; open both streams in one runtime")
	}
	if source.hasExternalArchive() || l.stream.hasExternalArchive() {
		return configError("ExternalArchive", true, "DoFor must wait for the archive of both streams; set Archive instead")
	}
	if d.Source == evtlog.Archived {
		return nil
	}
	return source.archiveVisible(ctx, d.ID)
}

func (l *entityLog) WaitForResult(ctx context.Context, id evtlog.ID) error {
	if id.IsZero() {
		return nil
	}
	return l.stream.archiveVisible(ctx, id)
}

// archiveVisible waits until a record that a user has seen is archived, if the stream has an archive.
func (s *Stream) archiveVisible(ctx context.Context, id evtlog.ID) error {
	revealsOnlyArchived := s.cfg.Durability == Commit
	if s.archive == nil || revealsOnlyArchived {
		return nil
	}
	return s.WaitArchived(ctx, id)
}

func (s *Stream) hasExternalArchive() bool { return s.archive == nil && s.recovery.IsArchived() }
