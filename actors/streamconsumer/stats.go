package streamconsumer

import (
	"sync/atomic"
	"time"

	"github.com/evtlog/evtlog/evtid"
)

// Stats are the counters of a [Consumer] since [New], over all its restarts.
type Stats struct {
	// Delivered counts calls of the handler.
	Delivered int64
	// HandlerTime is the time spent in calls of the handler that have ended.
	HandlerTime time.Duration
	// Acked counts the records that this member has acknowledged.
	Acked int64
	// NotOwned counts acknowledgements that came too late: the record was not
	// pending any more, because a peer had taken it over and finished it, or the
	// group was gone.
	NotOwned int64
	// Failed counts handler calls that returned an error or panicked.
	Failed int64
	// Retried counts those of these calls after which the record waits for another attempt.
	Retried int64
	// LastFailure is the error of the last failed call, or nil.
	LastFailure error
	// Redelivered counts handler calls with Attempts above 1.
	Redelivered int64
	// Drained counts the records that were already pending under this member's name when it
	// connected.
	Drained int64
	// Reclaimed counts records taken over from peers.
	Reclaimed int64
	// Recovered counts handler calls for records from the catch-up stream.
	Recovered int64
	// Dead counts records moved to the dead-letter stream.
	Dead int64
	// Lost counts ranges that were reported as lost.
	Lost int64
	// Reconnects counts lost connections.
	Reconnects int64

	// Member is the consumer's current name in the group. It is empty for a standby of an ordered
	// group.
	Member string
	// LastReply is the time of the server's last reply to this member, or zero before the
	// first one. While Handling is zero, an age above three times Block means that the member
	// is cut off.
	LastReply time.Time
	// Paused is true once the consumer has stopped working because its group is paused.
	// LastReply grows old meanwhile.
	Paused bool
	// Waiting counts failed records that wait for their backoff.
	Waiting int
	// Queued counts records that were read and whose handlers have not begun.
	Queued int
	// Running counts handler calls that run, and Handling is the lowest ID among
	// them, or the zero ID.
	Running  int
	Handling evtid.ID
}

type counters struct {
	delivered, acked, notOwned, failed, redelivered atomic.Int64
	drained, reclaimed, recovered, dead, lost       atomic.Int64
	retried                                         atomic.Int64
	reconnects, handlerTime                         atomic.Int64 // the time in nanoseconds
	lastReply                                       atomic.Int64 // Unix nanoseconds, 0 never
	lastFailure                                     atomic.Pointer[error]
}

func (c *counters) stats() Stats {
	s := Stats{
		Delivered: c.delivered.Load(), Acked: c.acked.Load(), NotOwned: c.notOwned.Load(),
		Failed: c.failed.Load(), Retried: c.retried.Load(), Redelivered: c.redelivered.Load(), Drained: c.drained.Load(),
		Reclaimed: c.reclaimed.Load(), Recovered: c.recovered.Load(), Dead: c.dead.Load(),
		Lost: c.lost.Load(), Reconnects: c.reconnects.Load(), HandlerTime: time.Duration(c.handlerTime.Load()),
	}
	if at := c.lastReply.Load(); at != 0 {
		s.LastReply = time.Unix(0, at)
	}
	if err := c.lastFailure.Load(); err != nil {
		s.LastFailure = *err
	}
	return s
}
