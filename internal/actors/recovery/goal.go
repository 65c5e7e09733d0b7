package recovery

import (
	"cmp"
	"crypto/rand"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// initialisation says whether to begin the first epoch of a stream that the archive does not contain.
type initialisation uint8

const (
	never initialisation = iota
	ifInRedis
	always
)

// goal describes the state that a caller is waiting for.
type goal struct {
	// settings are nil if any settings will do. replace allows them to overwrite stored settings.
	settings *redislog.Settings
	replace  bool
	// watermark is the ID that the published watermark must have reached.
	watermark  evtid.ID
	initialise initialisation
}

// ownGoal returns the goal of a ready stream with this process's settings.
func (r *Recoverer) ownGoal(initialise initialisation) goal {
	return goal{settings: r.cfg.Settings, replace: r.cfg.OnlyWriter, initialise: initialise}
}

func (g goal) isReached(s redislog.State) bool {
	return s.Ready() && !s.Published.Less(g.watermark) && !g.changes(s.Settings)
}

// changes reports whether the goal's settings are not the stored ones.
func (g goal) changes(stored redislog.Settings) bool {
	return g.settings != nil && (stored.Archive == "" || !agree(stored, *g.settings))
}

// nextSettings returns the settings that the stream has after the recovery.
func (g goal) nextSettings(stored redislog.Settings) redislog.Settings {
	next := stored
	if g.settings != nil {
		next = *g.settings
	}
	if g.settings != nil || stored != (redislog.Settings{}) {
		next.Archive = cmp.Or(stored.Archive, rand.Text())
	}
	return next
}

func (g goal) checkSettings(stream evtlog.StreamName, stored redislog.Settings) error {
	mustAgree := g.settings != nil && !g.replace && stored != (redislog.Settings{})
	if mustAgree && !agree(stored, *g.settings) {
		return &SettingsError{Stream: stream, Stored: stored, Own: *g.settings}
	}
	return nil
}

// leavesAlone reports whether recovery has nothing to do: the stream has no epoch, the archive has nothing
// to restore, and the goal does not ask for the stream to be initialised.
func (g goal) leavesAlone(s redislog.State, a archiveState) bool {
	initialise := g.initialise == always || g.initialise == ifInRedis && s.Exists
	return s.Phase == redislog.Missing && a.isBlank() && !initialise
}
