package runtime

import (
	"context"
	"errors"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/actors/recovery"
	"github.com/evtlog/evtlog/internal/engine/bridge"
)

// init provides the functions of package bridge, which documents them.
func init() { //nolint:gochecknoinits // the only way to share these functions without exporting them
	bridge.StartOnHost = func(ctx context.Context, config, owner any) (any, error) {
		return startOnHost(ctx, config.(Config), owner.(host))
	}
	bridge.EntityLog = func(stream any) any {
		return newEntityLog(stream.(*Stream))
	}
	bridge.AppendPart = func(ctx context.Context, log any, precondition evtlog.Precondition, records, rest [][]evtlog.Field) (id evtlog.ID, duplicate bool, err error) {
		return appendPart(ctx, log.(Log), precondition, records, rest)
	}
	bridge.ReadPageAndAhead = func(ctx context.Context, log any, after evtlog.ID) (any, error) {
		return readPageAndAhead(ctx, log.(Log), after)
	}
	bridge.ServeLaggingGroups = func(ctx context.Context, stream any) error {
		return stream.(*Stream).serveLaggingGroups(ctx)
	}
	bridge.OpenAsStored = func(ctx context.Context, rt, config any) (any, error) {
		return rt.(*Runtime).openAsStored(ctx, config.(StreamConfig))
	}
	bridge.AdvanceArchive = func(ctx context.Context, stream any) error {
		s := stream.(*Stream)
		return errors.Join(s.tiers().AdvanceArchive(ctx), s.Dead().tiers().AdvanceArchive(ctx))
	}
	bridge.RecoveryStatus = func(ctx context.Context, stream any) (recovery.Status, error) {
		return stream.(*Stream).recovery.Status(ctx)
	}
	bridge.DataDirectory = func(rt any) string {
		if directory, ok := rt.(*Runtime).host.(interface{ Path() string }); ok {
			return directory.Path()
		}
		return ""
	}
	bridge.Pings = func(rt any) map[string]func(context.Context) error {
		return rt.(*Runtime).pings()
	}
}
