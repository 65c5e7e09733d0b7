package history

import (
	"sync/atomic"

	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/notice"
)

// FirstUpload triggers an upload as soon as a stream's first records are archived, so that a new
// user's SQL query finds a Parquet file without waiting for the upload interval. The zero value is
// ready to use, and is safe for concurrent use.
type FirstUpload struct {
	// actor is nil if there is no bucket or the actor has not started. A starting actor uploads
	// anyway.
	actor atomic.Pointer[supervise.Component]
}

// firstRecords tells the history actor that the stream's first records were archived.
type firstRecords struct{}

// Observer returns the observer to give to the stream's archiver. It forwards every notice to next.
func (u *FirstUpload) Observer(next notice.Observer) notice.Observer {
	return func(n notice.Notice) {
		next.Emit(n)
		folded, ok := n.(notice.Archived)
		if target := u.actor.Load(); ok && folded.After.IsZero() && target != nil {
			target.Send(firstRecords{})
		}
	}
}
