package runtime

import (
	"context"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/actors/archiver"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/actors/exclusive"
	"github.com/evtlog/evtlog/internal/engine/confirmation"
)

// connectArchiver creates the stream's archiver, if there is an archive, and the waiters that it wakes.
func (s *Stream) connectArchiver() {
	s.waiters = &confirmation.Waiters{
		Stream: s.name, AppendsWait: s.cfg.Durability == Commit && !s.archivesFirst(), Archive: s.archive, Redis: s.redis, Recovery: s.recovery,
		Request: s.requestArchiving, Stopped: s.ended.Done(),
	}
	if s.archive == nil {
		return
	}
	s.archiver = archiver.New(archiver.Config{
		Stream: s.name, Keep: s.cfg.Retention, Batch: s.cfg.Durability.batch(),
		Activity: &s.activity, Observer: s.firstUpload.Observer(s.rt.cfg.Observer), OnPublish: s.positions.Notify,
		Memory: s.archiverBudget(), OnStored: s.waiters.OnStored,
	}, s.redis, s.archive, s.recovery)
	s.waiters.ArchiverErr = s.archiver.Err
}

// publisherArchiveWait returns the function with which the publisher waits for the archive, or nil
// if appends do not wait. A dead-letter stream has Commit durability only to be archived promptly.
func (s *Stream) publisherArchiveWait() func(context.Context, evtid.ID) error {
	if !s.waiters.AppendsWait || s.role == deadLetterRole {
		return nil
	}
	return func(ctx context.Context, id evtid.ID) error { return s.waiters.Confirm(ctx, id, nil) }
}

// requestArchiving asks the archiver to run immediately, even if it is in another process.
func (s *Stream) requestArchiving(ctx context.Context) (isLocal bool) {
	s.archiveSoon()
	if s.archiver.Active() {
		return true
	}
	_ = s.redis.RequestArchiving(ctx)
	return false
}

// archiveSoon wakes this process's archiver. A dead-letter stream can have an archiver although it
// is read-only.
func (s *Stream) archiveSoon() {
	if s.archives() && !s.archivesFirst() || s.role == deadLetterRole {
		s.activity.Touch()
		s.archiver.Trigger()
	}
}

// onArchiveRequest serves another process that waits for the archiving or the recovery of a stream.
func (rt *Runtime) onArchiveRequest(name evtlog.StreamName) {
	if s := rt.Stream(name); s != nil {
		s.recovery.Request()
		s.archiveSoon()
	}
}

// mayShareArchive reports whether the stream has an archive that can also receive records from another
// Redis, or from this Redis after a data loss. Neither can happen to the archive of a data directory
// with the in-process Redis.
func (s *Stream) mayShareArchive() bool {
	isPrivate := s.rt.inProcess() && s.archive == s.rt.cfg.Archive
	return s.archive != nil && !isPrivate
}

// sharedArchiveStreams returns the streams that the actor "redis/exclusive" checks.
func (rt *Runtime) sharedArchiveStreams() (streams []exclusive.Stream) {
	for _, s := range rt.Streams() {
		if s.mayShareArchive() {
			streams = append(streams, s.recovery)
		}
	}
	return streams
}
