package archivefirst

import (
	"context"
	"sync/atomic"

	"github.com/evtlog/evtlog/evtid"
)

// Horizon hides a flush from readers between steps 2 and 3. A user could otherwise learn an ID that Redis does not have
// yet, and a seek to that ID would stop short of it. A Horizon is safe for concurrent use.
type Horizon struct {
	// Open ends when the stream is closed.
	Open context.Context
	// flushAfter is the watermark before the running flush, or nil.
	flushAfter atomic.Pointer[evtid.ID]
}

// IsActive reports whether the stream still has this writer. A later writer may append to Redis first.
func (h *Horizon) IsActive() bool { return h.Open.Err() == nil }

// Limit lowers a watermark that was just read from the archive, so that it excludes a running flush.
func (h *Horizon) Limit(watermark evtid.ID) evtid.ID {
	if after := h.flushAfter.Load(); after != nil {
		return evtid.Earlier(watermark, *after)
	}
	return watermark
}

func (h *Horizon) hideAfter(watermark evtid.ID) { h.flushAfter.Store(&watermark) }

// reveal must be atomic with step 3, so that a handler can read the record that it has just received from Redis.
func (h *Horizon) reveal() { h.flushAfter.Store(nil) }
