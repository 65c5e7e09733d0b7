package runtime

import (
	"context"

	"github.com/evtlog/evtlog/actors/streamconsumer"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// memberArchiving implements [streamconsumer.Archiving].
type memberArchiving struct{ stream *Stream }

func (a memberArchiving) AwaitRecovery(ctx context.Context) (redislog.State, error) {
	return a.stream.recovery.Await(ctx)
}

func (a memberArchiving) Visibility(ctx context.Context, in redislog.State) (streamconsumer.Visibility, error) {
	switch s := a.stream; {
	case s.source != nil:
		return a.deadLetterVisibility(ctx)
	case in.Settings.Commit || s.cfg.Durability == Commit:
		return streamconsumer.ArchivedRecords, nil
	case s.recovery.IsArchived() && in.Settings.Archive == "":
		return streamconsumer.AllRecordsForNow, nil
	}
	return streamconsumer.AllRecords, nil
}

// deadLetterVisibility follows the source stream, whose settings can change within one epoch of the
// dead-letter stream.
func (a memberArchiving) deadLetterVisibility(ctx context.Context) (streamconsumer.Visibility, error) {
	s := a.stream
	if !s.recovery.IsArchived() {
		return streamconsumer.AllRecords, nil
	}
	if s.rt.inProcess() {
		return streamconsumer.ArchivedRecords, nil
	}
	state, err := s.source.recovery.AwaitGroups(ctx)
	if err != nil {
		return 0, err
	}
	ofSource, err := memberArchiving{s.source}.Visibility(ctx, state)
	return max(ofSource, streamconsumer.AllRecordsForNow), err
}

func (a memberArchiving) Request(ctx context.Context) error {
	s := a.stream
	if s.archiver == nil {
		_ = s.redis.RequestArchiving(ctx) // the archiver also runs without a request
		return nil
	}
	if s.role == deadLetterRole { // the dead letters of a read-only stream may have no archiver yet
		if err := s.actors.Start(ctx, s.archiver.Spec()); err != nil {
			return err
		}
	}
	s.requestArchiving(ctx)
	return nil
}
