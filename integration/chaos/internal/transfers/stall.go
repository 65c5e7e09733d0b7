package transfers

import (
	"context"
	"slices"
	"sync/atomic"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
)

// stallingArchive can delay the writes of some streams, while other streams and all group positions advance.
type stallingArchive struct {
	archive.Archive
	current atomic.Pointer[stall]
}

type stall struct {
	streams []evtlog.StreamName
	ended   chan struct{}
}

// stall blocks the writes of streams until resume is called.
func (a *stallingArchive) stall(streams ...evtlog.StreamName) {
	a.current.Store(&stall{streams, make(chan struct{})})
}

func (a *stallingArchive) resume() {
	s := a.current.Swap(nil)
	close(s.ended)
}

// Append implements [archive.Archive].
func (a *stallingArchive) Append(ctx context.Context, stream evtlog.StreamName, prev evtlog.ID, records []evtlog.Record) (evtlog.ID, error) {
	if s := a.current.Load(); s != nil && slices.Contains(s.streams, stream) {
		select {
		case <-s.ended:
		case <-ctx.Done():
			return evtlog.ID{}, ctx.Err()
		}
	}
	return a.Archive.Append(ctx, stream, prev, records)
}
