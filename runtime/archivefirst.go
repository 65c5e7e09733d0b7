package runtime

import (
	"context"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/archivefirst"
	"github.com/evtlog/evtlog/notice"
)

// archivesFirst reports whether records reach the archive before they reach Redis (see package archivefirst).
func (s *Stream) archivesFirst() bool {
	return s.archives() && s.cfg.Durability == Commit && !s.mayShareArchive()
}

// archiveFirstConfig returns nil if appends go to Redis first.
func archiveFirstConfig(s *Stream) *archivefirst.Config {
	if !s.archivesFirst() {
		return nil
	}
	observer := s.firstUpload.Observer(s.rt.cfg.Observer)
	return &archivefirst.Config{
		Directory: s.rt.host.ArchiveFirst(), Log: s.redis, Archive: s.archive, NoteArchiving: s.recovery.NoteArchiving,
		Sync: func(ctx context.Context) error {
			if _, err := s.recovery.Await(ctx); err != nil {
				return err
			}
			if _, err := s.recovery.Sync(ctx); err != nil {
				return err
			}
			return s.archiver.Flush(ctx) // an earlier handle with Batch durability may have left records in Redis
		},
		OnStored: func(prev evtid.ID, records []evtlog.Record, took time.Duration) {
			if s.rt.memory != nil {
				s.rt.memory.NoteProgress()
			}
			observer.Emit(notice.Archived{Stream: s.name, After: prev, To: records[len(records)-1].ID, Records: len(records), Took: took})
		},
	}
}
