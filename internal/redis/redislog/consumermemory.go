package redislog

import (
	"math"
	"sync/atomic"
)

// ConsumerMemory divides the memory of one Redis between all its consumers. A delivered record cannot be evicted
// until it is acknowledged, and each group keeps its own copy. Many consumers could therefore fill Redis and block
// all appends, even though each stays within its own limits. ConsumerMemory is safe for concurrent use.
type ConsumerMemory struct {
	maxMemory int64
	// members counts the connected members. waitingBytes is the size of their records that wait for a retry or a key.
	members, waitingBytes atomic.Int64
}

// NewConsumerMemory returns the memory of all consumers of a Redis whose limit is maxMemory bytes.
func NewConsumerMemory(maxMemory int64) *ConsumerMemory { return &ConsumerMemory{maxMemory: maxMemory} }

// MemberMemory is one member's part of a ConsumerMemory. The zero value sets no limits. One goroutine uses it.
type MemberMemory struct {
	shared       *ConsumerMemory
	waitingBytes int
}

// Join counts the member in shared, which may be nil. The caller must call [MemberMemory.Leave].
func (s *MemberMemory) Join(shared *ConsumerMemory) {
	s.shared = shared
	if s.shared != nil {
		s.shared.members.Add(1)
	}
}

// Leave undoes [MemberMemory.Join].
func (s *MemberMemory) Leave() {
	if s.shared != nil {
		s.SetWaiting(0)
		s.shared.members.Add(-1)
	}
}

// SetWaiting records the size of the member's records that wait for a retry or for their keys.
func (s *MemberMemory) SetWaiting(bytes int) {
	if s.shared != nil && bytes != s.waitingBytes {
		s.shared.waitingBytes.Add(int64(bytes - s.waitingBytes))
		s.waitingBytes = bytes
	}
}

// EqualShare returns the member's part of an eighth of the memory, in bytes.
func (s *MemberMemory) EqualShare() int {
	if s.shared == nil {
		return math.MaxInt
	}
	return int(s.shared.maxMemory / 8 / max(s.shared.members.Load(), 1))
}

// MaxWaiting returns the size of waiting records at which the member must stop reading.
// There is no limit until the waiting records of all members take a quarter of the memory, so
// that a few failed records do not stop a consumer only because there are many other consumers.
func (s *MemberMemory) MaxWaiting() int {
	if s.shared == nil || s.shared.waitingBytes.Load() < s.shared.maxMemory/4 {
		return math.MaxInt
	}
	return s.EqualShare()
}
