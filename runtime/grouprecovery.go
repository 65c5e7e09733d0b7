package runtime

import (
	"context"
	"fmt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/actors/streamconsumer"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// isArchived reports whether this process or another one archives the stream.
func (s *Stream) isArchived() bool {
	return s.redis.IsArchived() || s.source != nil && s.source.isArchived()
}

// awaitGroups returns once Redis has the stream's groups, which recovery may have to restore. It does
// not create the stream, and does not use the archive if the stream is ready.
func (s *Stream) awaitGroups(ctx context.Context) (redislog.State, error) {
	if !s.isArchived() {
		return redislog.State{}, nil
	}
	state, err := s.redis.State(ctx)
	if err != nil {
		return state, err
	}
	if state.Ready() {
		return state, nil
	}
	return s.recovery.AwaitReadable(ctx)
}

// withGroups calls use after awaitGroups, and calls it again if Redis may have lost data meanwhile.
func (s *Stream) withGroups(ctx context.Context, use func() error) error {
	before, err := s.awaitGroups(ctx)
	if err != nil {
		return err
	}
	for {
		result := use()
		after, err := s.awaitGroups(ctx)
		if err != nil {
			return err
		}
		if after.Epoch == before.Epoch {
			return result
		}
		before = after
	}
}

var errGroupsRestored = fmt.Errorf("%w: Redis may have lost data during the call; try again", evtlog.ErrUnavailable)

// checkGroupsSince returns an error if Redis may have lost data since the given state, which is a
// result of awaitGroups. Use it instead of withGroups for work that cannot be repeated.
func (s *Stream) checkGroupsSince(ctx context.Context, before redislog.State) error {
	after, err := s.awaitGroups(ctx)
	if err != nil {
		return err
	}
	if after.Epoch != before.Epoch {
		return errGroupsRestored
	}
	return nil
}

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
	case s.isArchived() && in.Settings.Archive == "":
		return streamconsumer.AllRecordsForNow, nil
	}
	return streamconsumer.AllRecords, nil
}

// deadLetterVisibility follows the source stream, whose settings can change within one epoch of the
// dead-letter stream.
func (a memberArchiving) deadLetterVisibility(ctx context.Context) (streamconsumer.Visibility, error) {
	s := a.stream
	if !s.isArchived() {
		return streamconsumer.AllRecords, nil
	}
	if s.rt.inProcess() {
		return streamconsumer.ArchivedRecords, nil
	}
	state, err := s.source.awaitGroups(ctx)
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
		if err := s.start(ctx, s.archiver.Spec()); err != nil {
			return err
		}
	}
	s.requestArchiving(ctx)
	return nil
}
