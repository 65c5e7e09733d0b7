package filestore

import (
	"context"
	"fmt"
	"sync"

	"github.com/evtlog/evtlog"
)

// writerLocks admits one write for each stream at a time. The write-ahead log and bbolt can therefore
// commit concurrently, and a drop or a large append delays only its own stream.
type writerLocks struct {
	// all is read-locked during a write to one stream, and locked to exclude all such writes.
	all sync.RWMutex
	// streams maps a stream's name to a chan struct{}, which contains a value during a write.
	streams sync.Map
}

// do calls write with the stream's lock. If ctx ends first, write continues in the background. A context
// that cannot end saves that goroutine.
func (l *writerLocks) do(ctx context.Context, stream evtlog.StreamName, write func() error) error {
	lock, err := l.acquire(ctx, stream)
	if err != nil {
		return fmt.Errorf("cannot write %s to the archive file (nothing was written): %w", stream, err)
	}
	run := func() error {
		defer func() { <-lock }()
		l.all.RLock()
		defer l.all.RUnlock()
		return write()
	}
	if ctx.Done() == nil {
		return run()
	}
	done := make(chan error, 1)
	go func() { done <- run() }()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return fmt.Errorf("outcome of writing %s to the archive file is uncertain: %w; check the watermark, or retry the call", stream, ctx.Err())
	}
}

func (l *writerLocks) acquire(ctx context.Context, stream evtlog.StreamName) (chan struct{}, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	value, known := l.streams.Load(stream)
	if !known {
		value, _ = l.streams.LoadOrStore(stream, make(chan struct{}, 1))
	}
	lock := value.(chan struct{})
	select {
	case lock <- struct{}{}:
		return lock, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}
