package follow

import (
	"context"
	"fmt"
	"iter"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/logreader"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// Log is a stream that can be followed. It is safe for concurrent use.
type Log struct {
	Hub   *Hub
	Redis *redislog.Log
	// Reader serves the followers that the buffer cannot serve.
	Reader *logreader.Reader
	// Archive is nil if this process has no archive for the stream.
	Archive archive.Archive
	// Open ends when the stream closes, which ends its followers.
	Open context.Context
}

// Records yields the stored and future records after an ID: those of a key, or all if key is "".
// runtime.Stream.Follow documents the errors.
func (l *Log) Records(ctx context.Context, key string, after evtid.ID) iter.Seq2[evtlog.Record, error] {
	return func(yield func(evtlog.Record, error) bool) { l.follow(ctx, key, after, recordReceiver(yield)) }
}

// Pages is like [Log.Records], but yields pages.
func (l *Log) Pages(ctx context.Context, key string, after evtid.ID) iter.Seq2[logreader.Page, error] {
	return func(yield func(logreader.Page, error) bool) { l.follow(ctx, key, after, pageReceiver(yield)) }
}

func (l *Log) follow(ctx context.Context, key string, after evtid.ID, to receiver) {
	if l.Open.Err() != nil {
		to.report(fmt.Errorf("cannot follow %s: %w", l.Redis.Stream(), evtlog.ErrStopped))
		return
	}
	ctx, cancel := supervise.MergeCancel(ctx, l.Open)
	defer cancel()
	live, leave := l.Hub.join(l.Redis)
	defer leave()
	if key != "" {
		live, leave = live.joinKey(key)
		defer leave()
	}
	f := &follower{log: l, key: key, live: live, cursor: after, receiver: to}
	f.verifiedIn = f.history(live.viewAfter(after))
	f.run(ctx)
}
