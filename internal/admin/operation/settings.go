package operation

import (
	"cmp"
	"context"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/engine/entitylog"
	"github.com/evtlog/evtlog/runtime"
)

// Configure changes the stored settings of a stream, and returns the resulting settings. See
// [runtime.Admin.ChangeSettings].
type Configure struct {
	Stream evtlog.StreamName
	// A nil Batch, a nil Expire or a zero IdempotencyWindow leaves that setting unchanged.
	Batch             *bool
	Expire            *time.Duration
	IdempotencyWindow time.Duration
	// UnmarkEntities removes the entity mark, which is possible while the stream is being written.
	UnmarkEntities bool
	DryRun         bool
}

// Configured is the result of [Configure].
type Configured struct {
	runtime.Settings
	// HasArchive is false if Expire is unknown, because only the archive stores it.
	HasArchive bool
	// Expiring is the number of records and dead letters that are older than [Configure.Expire].
	Expiring int64
}

func (op Configure) onlyShows() bool { return op.keepsWriterSettings() && !op.UnmarkEntities }

func (op Configure) keepsWriterSettings() bool {
	return op.Batch == nil && op.Expire == nil && op.IdempotencyWindow == 0
}

// Needs implements [Request].
func (op Configure) Needs() Permission {
	if op.Expire != nil {
		return Remove.unlessDryRun(op.DryRun)
	}
	return Change.unlessDryRun(op.DryRun || op.onlyShows())
}

// Run implements [Operation].
func (op Configure) Run(ctx context.Context, sys *System) (Configured, error) {
	return withStream(ctx, sys, op.Stream, func(s *runtime.Stream) (Configured, error) {
		if err := CheckExists(ctx, s); err != nil {
			return Configured{}, err
		}
		admin := s.Admin()
		if err := op.check(admin); err != nil {
			return Configured{}, err
		}
		result, err := op.plan(ctx, admin)
		if err != nil {
			return Configured{}, err
		}
		if op.DryRun || op.onlyShows() {
			return result, nil
		}
		if err := op.apply(ctx, admin, result.Settings); err != nil {
			return Configured{}, err
		}
		result.Settings, err = admin.Settings(ctx)
		return result, err
	})
}

func (op Configure) apply(ctx context.Context, admin runtime.Admin, to runtime.Settings) error {
	if op.UnmarkEntities {
		if err := admin.UnmarkEntities(ctx); err != nil {
			return err
		}
	}
	if op.keepsWriterSettings() {
		return nil
	}
	return admin.ChangeSettings(ctx, to)
}

func (op Configure) check(admin runtime.Admin) error {
	reject := func(reason, hint string) error {
		return &evtlog.ConfigError{Field: "stream", Value: string(op.Stream), Reason: reason, Hint: hint}
	}
	switch {
	case op.keepsWriterSettings():
		return nil
	case admin.Archive() == nil:
		return reject("settings are stored in the archive", "specify the archive with --data, --archive or --nodes")
	case !admin.ReadOnly() && !op.DryRun:
		return reject("the running server or program is writing the stream", "stop it, and run the command with --data, --archive or --nodes")
	}
	return nil
}

// plan returns what the change would result in.
func (op Configure) plan(ctx context.Context, admin runtime.Admin) (Configured, error) {
	settings, err := admin.Settings(ctx)
	if err != nil {
		return Configured{}, err
	}
	result := Configured{Settings: settings, HasArchive: admin.Archive() != nil}
	result.IdempotencyWindow = cmp.Or(op.IdempotencyWindow, settings.IdempotencyWindow)
	result.Entities = settings.Entities && !op.UnmarkEntities
	if op.Batch != nil {
		result.Batch = *op.Batch
	}
	if op.Expire != nil {
		if result.Entities && *op.Expire != 0 {
			return Configured{}, entitylog.RejectExpire(op.Stream, *op.Expire)
		}
		result.Expire = *op.Expire
		result.Expiring, err = admin.PreviewExpire(ctx, *op.Expire)
	}
	return result, err
}
