// Package staleness decides whether cached records may still be returned to a reader.
//
// Records can be erased, expire or be lost, often through another process that cannot notify this
// one. Each cache therefore stores a freshness [Token] with its records. A token becomes stale
// after [MaxAge], or immediately when this process removes records. A cache with a stale token must
// read the log again.
package staleness

import (
	"sync/atomic"
	"time"
)

// MaxAge is how long a cache may still return a record after another process has removed it.
// docs/operate/retention.md promises this bound to users.
const MaxAge = 3 * time.Second

// ReadAheadAge is how long the server may keep a page of records that it has read before a client
// requested the page. This time counts towards [MaxAge], so an HTTP client may cache a page only for
// MaxAge minus ReadAheadAge.
const ReadAheadAge = time.Second

// Source issues freshness tokens. The zero value is ready to use, and is safe for concurrent use.
type Source struct{ generation atomic.Int64 }

// Token returns a fresh token. Call it before reading the log, so that a removal during the read
// invalidates the result.
func (s *Source) Token() Token {
	return Token{source: s, generation: s.generation.Load(), at: time.Now()}
}

// Invalidate makes all earlier tokens stale. Call it after removing records from the log.
func (s *Source) Invalidate() { s.generation.Add(1) }

// Token records when cached records were read. The zero value is stale.
type Token struct {
	source     *Source
	generation int64
	at         time.Time
}

// Renewed returns a copy of the token whose age counts from now. An invalidated token stays stale.
// Use Renewed after a read that can take longer than [MaxAge], whose result would otherwise never
// be fresh.
func (s Token) Renewed() Token {
	s.at = time.Now()
	return s
}

// Fresh reports whether the cached records may be used.
func (s Token) Fresh() bool {
	return s.source != nil && s.source.generation.Load() == s.generation && time.Since(s.at) < MaxAge
}
