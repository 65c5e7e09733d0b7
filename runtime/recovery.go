package runtime

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/actors/recovery"
	"github.com/evtlog/evtlog/internal/engine/lifecycle"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/notice"
)

// newRecoverer connects package recovery to the stream. source is nil, except for the dead-letter
// stream of source.
func (s *Stream) newRecoverer(source *Stream) *recovery.Recoverer {
	cfg := recovery.Config{Log: s.redis, OnlyWriter: s.rt.inProcess(), Activity: &s.activity, Observer: s.observeRecovery}
	if s.archive == nil {
		if source != nil {
			cfg.Source = source.recovery
		}
		if s.role == writerRole && !s.cfg.asStored {
			cfg.Settings = new(s.ownSettings())
		}
		return recovery.New(cfg)
	}
	cfg.Archive, cfg.Snapshots = s.archive, s.positions
	cfg.PurgeRevived = lifecycle.Stream{Redis: s.redis}.PurgeRevived
	if s.rt.inProcess() {
		cfg.ExcludeWriter = s.rt.host.ArchiveFirst().Lock
	}
	switch {
	case s.cfg.asStored:
	case s.role == writerRole:
		cfg.Settings = new(s.ownSettings())
	case source != nil && source.role == writerRole:
		cfg.Settings = &redislog.Settings{} // dead letters have no idempotency keys, and their appends do not wait
	}
	if source == nil {
		cfg.Dead = func() *recovery.Recoverer { return s.Dead().recovery }
	}
	return recovery.New(cfg)
}

func (s *Stream) ownSettings() redislog.Settings {
	return redislog.Settings{Commit: s.cfg.Durability == Commit, Window: s.idempotencyWindow()}
}

func (s *Stream) observeRecovery(n notice.Notice) {
	if _, finished := n.(notice.Recovered); finished {
		s.archiver.CatchUp.Notify() // restored groups may be lagging
	}
	s.rt.cfg.Observer.Emit(n)
}

// settingsTimeout limits how long an unavailable archive delays the opening of a stream.
const settingsTimeout = time.Second

// checkSettings rejects a configuration that contradicts what is stored about the stream. It changes
// nothing. If the archive is unavailable or outdated, the stream opens, and recovery reports the problem.
func (s *Stream) checkSettings(ctx context.Context) error {
	if s.archive == nil {
		return s.checkWithoutArchive(ctx)
	}
	err := s.recovery.VerifyInRedis(ctx)
	if err == nil {
		err = s.rt.verifications.run(ctx, settingsTimeout, s.recovery.Verify)
	}
	if errors.As(err, new(*recovery.SettingsError)) {
		return err
	}
	// A read-only stream opens with any archive, because Reconcile needs a handle.
	if wrong, ok := errors.AsType[*recovery.WrongArchiveError](err); ok && wrong.OtherLog && s.role == writerRole {
		return err
	}
	return nil
}

func (s *Stream) checkWithoutArchive(ctx context.Context) error {
	stored, err := s.recovery.StoredSettings(ctx)
	if err != nil {
		return nil // the stream's actors report the errors of Redis
	}
	own := s.ownSettings()
	switch {
	case stored.Archive == "":
		return nil
	case stored.Commit && s.role == writerRole:
		return configError("Archive", "nil", "the stream has Commit durability, so its writers need the archive; configure the archive, open the stream with ReadOnly and ExternalArchive, or change the stream to batch durability")
	case !s.cfg.ExternalArchive:
		return configError("Archive", "nil", "another process archives the stream; configure the same archive, or set ExternalArchive (external_archive in the server configuration)")
	case stored.Window != own.Window && s.role == writerRole:
		return &recovery.SettingsError{Stream: s.name, Stored: stored, Own: own}
	}
	return nil
}

// prepareAppend returns an error unless this runtime may append to the stream. With Commit durability,
// it stores that setting before the first record, so that no reader in another process shows the
// record early.
func (s *Stream) prepareAppend(ctx context.Context, what string) error {
	if err := s.checkWritable(what); err != nil {
		return err
	}
	if err := s.recovery.SettingsErr(); err != nil {
		return &evtlog.RejectedError{Stream: s.name, Err: err}
	}
	for attempt := 0; s.cfg.Durability == Commit && !s.settingsStored.Load() && s.ended.Err() == nil; attempt++ {
		_, err := s.recovery.Await(ctx)
		if err == nil {
			s.settingsStored.Store(true)
			break
		}
		if !errors.Is(err, evtlog.ErrUnavailable) {
			return &evtlog.RejectedError{Stream: s.name, Err: err}
		}
		if ended := supervise.Wait(ctx, supervise.ReconnectDelay(attempt)); ended != nil {
			return &evtlog.RejectedError{Stream: s.name, Err: fmt.Errorf("%w: %w", ended, err)}
		}
	}
	return nil
}
