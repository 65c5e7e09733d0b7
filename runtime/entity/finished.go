package entity

import (
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/actors/deadlines"
	"github.com/evtlog/evtlog/internal/engine/entitylog"
	"github.com/evtlog/evtlog/internal/engine/lifecycle"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// An entity only tells the scheduler that it is finished. Package internal/actors/removal removes the key.

// isScheduled reports whether the entities need a scheduler.
func (c *Config[S, E]) isScheduled() bool { return c.Deadline != nil || c.Finished != nil }

// checkRemoval returns an [*evtlog.ConfigError] unless the settings that remove records are valid for the stream.
func (c *Config[S, E]) checkRemoval(stream *entitylog.Parts) error {
	_, hasBucket := stream.Archive.(tier.BucketArchive)
	switch {
	case stream.Expire != 0:
		return entitylog.RejectExpire(stream.Name, stream.Expire)
	case c.Finished == nil && c.KeepFinished == 0:
		return nil
	case c.Finished == nil:
		return &evtlog.ConfigError{Field: "Finished", Reason: "required when KeepFinished is set", Hint: "set it to the function that reports whether a state is final"}
	case c.KeepFinished < lifecycle.MinKeepFinished:
		return &evtlog.ConfigError{Field: "KeepFinished", Value: c.KeepFinished.String(), Reason: "must be at least 24h when Finished is set", Hint: "for 30 days, use 30 * 24 * time.Hour"}
	case !hasBucket:
		return &evtlog.ConfigError{Field: "KeepFinished", Value: c.KeepFinished.String(), Reason: "removing keys requires a bucket", Hint: "use a data directory, or open the stream with an archive from history.New"}
	}
	return nil
}

// markFinished tells the scheduler if the draft makes the entity finished.
func (d *draft[S, E]) markFinished() {
	if d.finished && !d.baseFinished {
		last := &d.records[len(d.records)-1]
		last.Fields = append(last.Fields, evtlog.F(deadlines.FinishedField, ""))
	}
}

// removalTime returns the end of KeepFinished for a finished key, in Unix milliseconds. markedAt is the time of
// the key's newest mark. It is not zero if another release has set a deadline, which that release may yet fire.
func removalTime(last evtlog.ID, markedAt int64, keep time.Duration) int64 {
	return deadlines.Millis(time.UnixMilli(max(last.UnixMilli(), markedAt)).Add(keep))
}
