package redislog

import (
	"errors"
	"testing"

	"github.com/evtlog/evtlog"
)

func TestCreateGroupRejects(t *testing.T) {
	t.Parallel()
	srv, l := realLog(t)
	if _, err := l.Group("g").Create(t.Context(), StartAt{}); Classify(err) != Caller {
		t.Errorf("no start: %v", err)
	}
	if _, err := l.Group("a b").Create(t.Context(), Oldest()); Classify(err) != Caller {
		t.Errorf("a bad name: %v", err)
	}
	srv.Do("SET", l.stream.Key(), "x")
	if _, err := l.Group("g").Create(t.Context(), Oldest()); !errors.Is(err, evtlog.ErrWrongType) {
		t.Errorf("another type: %v", err)
	}
	srv.Do("DEL", l.stream.Key())
	srv.Do("CONFIG", "SET", "maxmemory", "1")
	if created, err := l.Group("g").Create(t.Context(), Oldest()); err != nil || !created {
		t.Errorf("out of memory: %v, %v", created, err)
	}
}
