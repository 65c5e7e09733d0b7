package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
)

// stopTimeout limits the stop of a command's runtime, which has nothing left to send.
const stopTimeout = 5 * time.Second

// redisConfig has a client name that operators recognise.
func (a *app) redisConfig() runtime.Redis {
	return runtime.Redis{URL: a.redisURL, ClientName: "evtlog-cli"}
}

// withRuntime calls do with a runtime on the Redis of --redis.
func (a *app) withRuntime(ctx context.Context, do func(*runtime.Runtime) error) error {
	return a.withJoinedRuntime(ctx, &joinFlags{}, do)
}

// withJoinedRuntime is withRuntime, but on the Redis of the directory if join has opened one. The
// runtime logs nothing: commands print their own errors.
func (a *app) withJoinedRuntime(ctx context.Context, join *joinFlags, do func(*runtime.Runtime) error) error {
	start := a.startRuntime
	if join.data.open != nil {
		start = join.data.open.Start
	}
	rt, err := start(ctx, runtime.Config{Redis: a.redisConfig(), Logger: slog.New(slog.DiscardHandler), Observer: a.warnAboutGroups})
	if err != nil {
		return err
	}
	err = do(rt)
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), stopTimeout)
	defer cancel()
	return errors.Join(err, rt.Stop(ctx))
}

// warnAboutGroups says that the archive may lack the change of a group, or that a trim has made a group skip records.
func (a *app) warnAboutGroups(e notice.Notice) {
	if e, ok := e.(notice.PositionsNotStored); ok && e.Group != "" {
		fmt.Fprintf(a.err, "group %s of %s: %v\n", e.Group, e.Stream, e.Err)
	}
	if e, ok := e.(notice.Lost); ok && e.Group != "" {
		fmt.Fprintf(a.err, "group %s of %s skips records up to %s: %s\n", e.Group, e.Stream, e.To, e.Reason)
	}
}

// startRuntime adds the next step if no Redis was named, and none is at the default address.
func (a *app) startRuntime(ctx context.Context, cfg runtime.Config) (*runtime.Runtime, error) {
	rt, err := runtime.Start(ctx, cfg)
	return rt, a.explainDefaultRedis(err)
}

func (a *app) explainDefaultRedis(err error) error {
	if a.redisURL != "" || !errors.Is(err, evtlog.ErrUnavailable) {
		return err
	}
	return fmt.Errorf(`%w; that is the default address: give --redis, or export the EVTLOG_REDIS_URL that "evtlog serve --data" prints`, err)
}

// withWriter calls do with a stream to append to. It neither archives nor trims.
func (a *app) withWriter(ctx context.Context, name evtlog.StreamName, do func(*runtime.Stream) error) error {
	return a.withRuntime(ctx, func(rt *runtime.Runtime) error {
		s, err := rt.Open(ctx, runtime.StreamConfig{Name: name})
		if err != nil {
			return err
		}
		return do(s)
	})
}

// withStream calls do with a read-only stream, which has the archive that join names.
func (a *app) withStream(ctx context.Context, name evtlog.StreamName, join *joinFlags, do func(*runtime.Stream) error) error {
	arch, shut, err := join.open(ctx)
	if err != nil {
		return err
	}
	err = a.withJoinedRuntime(ctx, join, func(rt *runtime.Runtime) error { return visit(ctx, rt, name, arch, do) })
	return errors.Join(err, shut())
}

// withGroup calls do with the group that the arguments name, without an archive.
func (a *app) withGroup(ctx context.Context, names arguments, do func(*runtime.Group) error) error {
	return a.withStream(ctx, names.stream, &joinFlags{}, func(s *runtime.Stream) error { return do(s.Group(names.group)) })
}

// visit opens a stream read-only for one call of do. name may be that of a dead stream.
func visit(ctx context.Context, rt *runtime.Runtime, name evtlog.StreamName, arch archive.Archive, do func(*runtime.Stream) error) error {
	if source, dead := strings.CutSuffix(string(name), ".dead"); dead {
		return visit(ctx, rt, evtlog.StreamName(source), arch, func(s *runtime.Stream) error { return do(s.Dead()) })
	}
	s, err := rt.Open(ctx, runtime.StreamConfig{Name: name, ReadOnly: true, Archive: arch})
	if err != nil {
		return err
	}
	return errors.Join(do(s), s.Close(context.WithoutCancel(ctx)))
}
