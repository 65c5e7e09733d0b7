package main

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
)

// slowArchive can hold the writes of records, as a slow disk or network does. A held write reaches
// the archive even if its caller has given up. Reads and group positions pass, so recovery can run.
type slowArchive struct {
	archive.Archive
	observe func(entry)
	// current is nil unless writes are being held.
	current atomic.Pointer[writeHold]
}

type writeHold struct {
	since    time.Time
	released chan struct{}
}

func (a *slowArchive) hold() {
	a.current.Store(&writeHold{since: time.Now(), released: make(chan struct{})})
}

func (a *slowArchive) release() {
	hold := a.current.Swap(nil)
	if hold != nil { // the process may have restarted during the fault
		close(hold.released)
	}
}

func (a *slowArchive) Append(ctx context.Context, stream evtlog.StreamName, prev id, records []evtlog.Record) (id, error) {
	hold := a.current.Load()
	if hold == nil || !slices.Contains(archivedStreams, streamOf(stream)) {
		return a.Archive.Append(ctx, stream, prev, records)
	}
	records = slices.Clone(records)
	e := entry{What: writeHeld, Stream: streamOf(stream), Began: now(), After: prev, To: records[len(records)-1].ID}
	a.observe(e)
	// Older writes continue first, even if they belong to different processes.
	turn := 50*time.Millisecond + time.Since(hold.since)/10
	var watermark id
	done := make(chan error, 1)
	go func() {
		<-hold.released
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
		defer cancel()
		pause(ctx, turn)
		var err error
		watermark, err = a.Archive.Append(ctx, stream, prev, records)
		e.What = writeReleased
		a.observe(outcome(e, err))
		done <- err
	}()
	select {
	case err := <-done:
		return watermark, err
	case <-ctx.Done():
		return id{}, context.Cause(ctx)
	}
}
