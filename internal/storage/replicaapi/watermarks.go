package replicaapi

import (
	"sync"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
)

// Watermarks remembers the newest watermark that a client has seen for each stream, so that the
// client never reads from a node that is further behind. It is safe for concurrent use.
type Watermarks struct {
	mu sync.Mutex
	of map[evtlog.StreamName]evtid.ID
}

// Newest returns the newest watermark of a stream, or the zero ID.
func (w *Watermarks) Newest(stream evtlog.StreamName) evtid.ID {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.of[stream]
}

// Raise notes a watermark and returns the newest one.
func (w *Watermarks) Raise(stream evtlog.StreamName, id evtid.ID) evtid.ID {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.of == nil {
		w.of = map[evtlog.StreamName]evtid.ID{}
	}
	w.of[stream] = evtid.Later(w.of[stream], id)
	return w.of[stream]
}
