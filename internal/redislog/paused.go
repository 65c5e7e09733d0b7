package redislog

import (
	"context"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog/keyspace"
)

// SetPaused pauses a group in every process, or ends that. Runtimes notice it within about
// a second. Without such a group a pause is [evtlog.ErrNoGroup].
func (l *Log) SetPaused(ctx context.Context, group string, paused bool) error {
	if err := keyspace.CheckGroup(group); err != nil {
		return err
	}
	if !paused {
		return l.ask(ctx, "SREM", command{"SREM", l.stream.Paused(), group}, nil)
	}
	if _, err := l.Members(ctx, group); err != nil {
		return err
	}
	return l.ask(ctx, "pause "+group, eval(pauseScript, []string{l.stream.Paused()}, group), nil)
}

// PausedGroups returns the groups that SetPaused has paused.
func (l *Log) PausedGroups(ctx context.Context) (groups []string, err error) {
	return query(ctx, l, "SMEMBERS", command{"SMEMBERS", l.stream.Paused()}, redis.Strings)
}
