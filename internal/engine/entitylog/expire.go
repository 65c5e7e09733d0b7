package entitylog

import (
	"time"

	"github.com/evtlog/evtlog"
)

// RejectExpire returns the [*evtlog.ConfigError] for an Expire on a stream of entities.
func RejectExpire(stream evtlog.StreamName, expire time.Duration) error {
	return &evtlog.ConfigError{
		Field: "Expire", Value: expire.String(), Reason: "the entities of " + stream.String() + " cannot be rebuilt without their oldest events",
		Hint: "leave Expire zero, and remove whole keys with Finished and KeepFinished in entity.Config",
	}
}
