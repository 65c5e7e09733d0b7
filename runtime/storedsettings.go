package runtime

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/evtlog/evtlog/internal/engine/lifecycle"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// Settings are the parts of a [StreamConfig] on which all writers of an archived stream must agree.
// The first writer stores them in the archive, backups include them, and [Runtime.Open] rejects a
// writer that is configured differently. With the in-process Redis, where there is only one writer,
// Open replaces the stored settings instead.
type Settings struct {
	// Batch is true for [Batch] durability, for which each writer chooses its own size, and false for [Commit].
	Batch bool
	// IdempotencyWindow is the value of [StreamConfig.IdempotencyWindow].
	IdempotencyWindow time.Duration
	// Expire is the value of [StreamConfig.Expire]. No writer deletes a younger record, and with zero, no
	// writer deletes any. With any Redis, Open replaces this setting, unless the writer's value is new or
	// shorter and would delete existing records. A process without the archive always reads zero.
	Expire time.Duration
	// Entities is true if entity.Start has marked the stream, which then rejects other appends with
	// [evtlog.ErrEntityStream]. Open and ChangeSettings keep the mark, and [Admin.UnmarkEntities] removes it.
	Entities bool
}

// Settings returns the stream's stored settings. Apart from Entities, they are zero if the stream has no
// archive, or if no writer has stored settings yet.
func (a Admin) Settings(ctx context.Context) (Settings, error) {
	stored, err := a.stream.recovery.StoredSettings(ctx)
	if err != nil {
		return Settings{}, fmt.Errorf("cannot read the settings of %s: %w", a.stream.name, err)
	}
	var expiry lifecycle.StoredExpiry
	if a.stream.archive != nil {
		expiry, err = a.stream.positions.Expiry(ctx)
		if err != nil {
			return Settings{}, fmt.Errorf("cannot read the expiry of %s: %w", a.stream.name, err)
		}
	}
	marked, err := a.stream.markStore().HasEntityMark(ctx)
	if err != nil {
		return Settings{}, fmt.Errorf("cannot read the settings of %s: %w", a.stream.name, err)
	}
	return Settings{Batch: isBatch(stored), IdempotencyWindow: stored.Window, Expire: expiry.Expire, Entities: marked}, nil
}

// isBatch reports whether a writer has stored [Batch] durability. Every writer stores a window.
func isBatch(stored redislog.Settings) bool { return stored.Window != 0 && !stored.Commit }

// ChangeSettings replaces the stream's stored settings, and creates the stream if necessary. A zero
// IdempotencyWindow means the default of five minutes. A new or shorter Expire lets the next writer
// with that value permanently delete the older records, so call [Admin.PreviewExpire] first. A stream of
// entities cannot have an Expire.
//
// Stop the stream's writers, call ChangeSettings on a stream that was opened with ReadOnly and the
// archive, and then start the writers with the new configuration. A writer that still uses the old
// durability or idempotency window stops archiving, and reports the mismatch.
//
// Readers and consumers can keep running. Enabling Commit takes a second, so that all of them notice.
func (a Admin) ChangeSettings(ctx context.Context, to Settings) error {
	s := a.stream
	switch {
	case s.role == deadLetterRole:
		return configError("Name", s.name, "a dead-letter stream has no settings; change those of its source stream")
	case s.archive == nil:
		return configError("Archive", "nil", "settings are stored in the archive; open the stream with its archive")
	case s.role == writerRole:
		return configError("ReadOnly", false, "a writer cannot change the settings that it is using; close the stream, and open it with ReadOnly")
	case to.IdempotencyWindow < 0:
		return configError("IdempotencyWindow", to.IdempotencyWindow, "must not be negative")
	}
	if err := checkExpire(to.Expire, true); err != nil {
		return err
	}
	if err := s.checkNoEntitiesExpire(ctx, to.Expire); err != nil {
		return err
	}
	next := redislog.Settings{Commit: !to.Batch, Window: cmp.Or(to.IdempotencyWindow, defaultIdempotencyWindow)}
	if err := s.recovery.ChangeSettings(ctx, next); err != nil {
		return fmt.Errorf("cannot change the settings of %s: %w", s.name, err)
	}
	if err := lifecycle.ConfirmExpire(ctx, s.positions, to.Expire); err != nil {
		return fmt.Errorf("cannot change the expiry of %s: %w", s.name, err)
	}
	return nil
}

// OpenAsStored is [Runtime.Open] for tools that do not know how the application configures the stream. Leave
// Durability and IdempotencyWindow zero, because they come from the stream's stored [Settings].
// ExternalArchive is set automatically if only another process has the archive.
//
// OpenAsStored never changes the stored settings. It stores none even for a new stream, because
// the application's own writer would then be rejected.
func (rt *Runtime) OpenAsStored(ctx context.Context, cfg StreamConfig) (*Stream, error) {
	if cfg.Archive == nil && !cfg.ExternalArchive {
		cfg.Archive = rt.cfg.Archive
	}
	if err := cfg.Check(); err != nil {
		return nil, err
	}
	cfg.asStored = true
	if cfg.ReadOnly && cfg.Archive != nil { // such a stream works with any settings
		return rt.Open(ctx, cfg)
	}
	unopened := rt.newStream(ctx, cfg, nil, nil)
	defer unopened.end()
	stored, err := unopened.recovery.StoredSettings(ctx)
	if err != nil {
		return nil, fmt.Errorf("cannot open %s: %w", cfg.Name, err)
	}
	return rt.Open(ctx, rt.withStored(cfg, stored))
}

// storedBatchSize is the size that a stream with stored [Batch] durability is opened with. The
// application's own size is not stored.
const storedBatchSize = 10_000

// withStored returns s with the stored settings. With the in-process Redis, appends always wait for the
// archive, because that Redis may end with the caller.
func (rt *Runtime) withStored(s StreamConfig, stored redislog.Settings) StreamConfig {
	if s.Archive == nil && stored.Archive != "" {
		s.ExternalArchive = true
	}
	if s.ReadOnly {
		return s
	}
	s.IdempotencyWindow = stored.Window
	if isBatch(stored) && s.Archive != nil && !rt.inProcess() {
		s.Durability = Batch(storedBatchSize)
	}
	return s
}
