package logreader

import "github.com/evtlog/evtlog/internal/redis/redislog"

// Epoch changes when Redis may have lost records of a stream. For a stream without an epoch,
// the number of restarts of Redis is the only evidence.
type Epoch struct {
	epoch    string
	restarts int64
}

// EpochOf returns the Epoch of a stream, given the number of restarts of its Redis.
func EpochOf(state redislog.State, restarts int64) Epoch {
	if state.Ready() {
		return Epoch{epoch: state.Epoch}
	}
	return Epoch{restarts: restarts}
}
