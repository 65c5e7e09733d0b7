// Package staleness decides whether records in memory may still be passed to a reader.
//
// Records leave the log by erasure, expiry, deletion and loss, and often through another process.
// No message can reach every copy of them. So each copy has a [Stamp], and is stale after [MaxAge],
// or at once if this process removes records. The holder of a stale copy reads the log again.
package staleness

import (
	"sync/atomic"
	"time"
)

// MaxAge is how long a copy can outlast the removal of its records by another process.
// docs/history.md promises it.
const MaxAge = 3 * time.Second

// Source issues stamps. The zero value is ready, and it is safe for concurrent use.
type Source struct{ generation atomic.Int64 }

// Stamp returns the stamp for a copy. Call it before the log is read.
func (s *Source) Stamp() Stamp {
	return Stamp{source: s, generation: s.generation.Load(), at: time.Now()}
}

// Invalidate makes all earlier stamps stale. Call it after the records have left the log.
func (s *Source) Invalidate() { s.generation.Add(1) }

// Stamp says when a copy was read. The zero value is stale.
type Stamp struct {
	source     *Source
	generation int64
	at         time.Time
}

// Arrived returns the stamp with its age counted from now. Call it when a read returns that can
// take longer than [MaxAge], or its result would never be fresh.
func (s Stamp) Arrived() Stamp {
	s.at = time.Now()
	return s
}

// Fresh reports whether the copy may be used.
func (s Stamp) Fresh() bool {
	return s.source != nil && s.source.generation.Load() == s.generation && time.Since(s.at) < MaxAge
}
