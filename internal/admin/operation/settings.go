package operation

import (
	"cmp"
	"context"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/engine/bridge"
	"github.com/evtlog/evtlog/runtime"
)

// OpenAsStored opens a stream whose settings the caller does not know. See [bridge.OpenAsStored].
func OpenAsStored(ctx context.Context, rt *runtime.Runtime, cfg runtime.StreamConfig) (*runtime.Stream, error) {
	s, err := bridge.OpenAsStored(ctx, rt, cfg)
	return s.(*runtime.Stream), err
}

// Configure changes the stored settings of a stream, and returns the resulting settings. See
// [runtime.Admin.ChangeSettings].
type Configure struct {
	Stream evtlog.StreamName
	// A nil Commit or a zero IdempotencyWindow leaves that setting unchanged.
	Commit            *bool
	IdempotencyWindow time.Duration
}

func (op Configure) onlyReads() bool { return op.Commit == nil && op.IdempotencyWindow == 0 }

// Needs implements [Request].
func (op Configure) Needs() Permission { return Change.unlessDryRun(op.onlyReads()) }

// Run implements [Operation].
func (op Configure) Run(ctx context.Context, sys *System) (runtime.Settings, error) {
	return withStream(ctx, sys, op.Stream, func(s *runtime.Stream) (runtime.Settings, error) {
		if err := CheckExists(ctx, s); err != nil {
			return runtime.Settings{}, err
		}
		if err := op.change(ctx, s.Admin()); err != nil {
			return runtime.Settings{}, err
		}
		return s.Admin().Settings(ctx)
	})
}

func (op Configure) change(ctx context.Context, admin runtime.Admin) error {
	reject := func(reason, hint string) error {
		return &evtlog.ConfigError{Field: "stream", Value: string(op.Stream), Reason: reason, Hint: hint}
	}
	switch {
	case op.onlyReads():
		return nil
	case admin.Archive() == nil:
		return reject("settings are stored in the archive", "specify the archive with --data, --archive or --nodes")
	case !admin.ReadOnly():
		return reject("the running server or program is writing the stream", "stop it, and run the command with --data, --archive or --nodes")
	}
	settings, err := admin.Settings(ctx)
	if err != nil {
		return err
	}
	if op.Commit != nil {
		settings.Commit = *op.Commit
	}
	settings.IdempotencyWindow = cmp.Or(op.IdempotencyWindow, settings.IdempotencyWindow)
	return admin.ChangeSettings(ctx, settings)
}
