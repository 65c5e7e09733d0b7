package archivefirst

import (
	"context"
	"sync"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// Directory is the state that all streams and all runtimes of one data directory share. It is safe for concurrent use.
type Directory struct {
	redis   redislog.LocalServer
	probe   func(context.Context) error
	lastIDs lastIDs

	mu sync.Mutex
	// locks contains only the locks that are held or awaited.
	locks map[evtlog.StreamName]*streamLock
}

// streamLock is a lock that is granted in order of arrival, so that a busy writer cannot starve a recovery.
type streamLock struct {
	held  chan struct{}
	users int
}

// NewDirectory returns the Directory for an in-process Redis. probe must return the error with which the archive would
// now refuse an append, or nil. cacheBytes limits the memory in which all streams remember the last IDs of their keys.
func NewDirectory(redis redislog.LocalServer, probe func(context.Context) error, cacheBytes int) *Directory {
	return &Directory{redis: redis, probe: probe, lastIDs: lastIDs{limit: cacheBytes}, locks: map[evtlog.StreamName]*streamLock{}}
}

// Lock waits until no flush or recovery of the stream is running, and keeps others from starting until unlock is
// called. It fails only if ctx ends.
func (d *Directory) Lock(ctx context.Context, stream evtlog.StreamName) (unlock func(), err error) {
	lock := d.joinLock(stream)
	select {
	case lock.held <- struct{}{}:
		return func() {
			<-lock.held
			d.leaveLock(stream, lock)
		}, nil
	case <-ctx.Done():
		d.leaveLock(stream, lock)
		return nil, context.Cause(ctx)
	}
}

func (d *Directory) joinLock(stream evtlog.StreamName) *streamLock {
	d.mu.Lock()
	defer d.mu.Unlock()
	lock := d.locks[stream]
	if lock == nil {
		lock = &streamLock{held: make(chan struct{}, 1)}
		d.locks[stream] = lock
	}
	lock.users++
	return lock
}

func (d *Directory) leaveLock(stream evtlog.StreamName, lock *streamLock) {
	d.mu.Lock()
	defer d.mu.Unlock()
	lock.users--
	if lock.users == 0 {
		delete(d.locks, stream)
	}
}
