package redislog

import (
	"context"

	"github.com/gomodule/redigo/redis"
)

var markEntitiesScript = script("mark_entities")

// HasEntityMark reports whether Redis stores that the stream belongs to entities.
func (l *Log) HasEntityMark(ctx context.Context) (bool, error) {
	return query(ctx, l, "read the entity mark of", command{"EXISTS", EntityMarkKey(l.stream)}, redis.Bool)
}

// SetEntityMark sets or removes the mark in Redis. The next snapshot of the group positions copies the
// change to the archive.
func (l *Log) SetEntityMark(ctx context.Context, marked bool) error {
	key := EntityMarkKey(l.stream)
	if !marked {
		return l.exec(ctx, "remove the entity mark of", command{"DEL", key}, nil)
	}
	return l.exec(ctx, "set the entity mark of", eval(markEntitiesScript, []string{key}), nil)
}
