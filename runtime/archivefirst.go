package runtime

import (
	"context"

	"github.com/evtlog/evtlog/internal/engine/archivefirst"
)

// archivesFirst reports whether records reach the archive before they reach Redis (see package archivefirst).
func (s *Stream) archivesFirst() bool {
	return s.archives() && s.cfg.Durability == Commit && !s.mayShareArchive()
}

// connectArchiveFirst prepares the stream's reader and publisher for appends that go to the archive first.
func (s *Stream) connectArchiveFirst() {
	horizon := &archivefirst.Horizon{Open: s.ended}
	s.reader.ArchiveFirst = horizon
	s.archiveFirst = &archivefirst.Config{
		Directory: s.rt.host.ArchiveFirst(), Horizon: horizon, Log: s.redis, Archive: s.archive, NoteArchiving: s.recovery.NoteArchiving,
		Sync: func(ctx context.Context) error {
			if _, err := s.recovery.Await(ctx); err != nil {
				return err
			}
			if _, err := s.recovery.Sync(ctx); err != nil {
				return err
			}
			return s.archiver.Flush(ctx) // an earlier handle with Batch durability may have left records in Redis
		},
		OnStored: s.archiver.NoteStored,
	}
}
