package recovery

import (
	"cmp"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// Needed reports whether recovery must run before the archiver may continue. watermark is the
// archive's watermark.
func Needed(s redislog.State, watermark evtid.ID) bool {
	return !s.Ready() || s.Published != watermark
}

// FirstPhase returns the phase in which a new epoch begins, given the phase that was found in Redis. The
// result is normally Checking, in which Redis is compared with the archive. It is Diverged, which forces
// a rollback, in two cases. If the stream's Redis key was deleted, Redis has lost records below the
// published watermark, which the comparison would not notice. If an earlier rollback was interrupted,
// that rollback must be finished.
func FirstPhase(found redislog.Phase) redislog.Phase {
	if found == redislog.Missing || found == redislog.Diverged {
		return redislog.Diverged
	}
	return redislog.Checking
}

// Step is one change that recovery makes.
type Step uint8

const (
	// Diverge begins another epoch, and raises the stream's last ID and the trim mark to the archive's
	// watermark. Records up to the watermark are then read only from the archive.
	Diverge Step = iota + 1
	// Undo reverts the atomic appends above the published watermark. Plain appends stay.
	Undo
	// RestoreKeys restores idempotency keys from the records between the two watermarks.
	RestoreKeys
	// RestoreGroups moves consumer groups to their stored positions: all groups after Diverge, and
	// otherwise only if Redis has lost a stored position.
	RestoreGroups
	// Finish publishes the archive's watermark, and makes the stream ready.
	Finish
)

// Plan returns the steps that follow the comparison. matches is true if Redis and the archive contain
// the same records between the two watermarks.
func Plan(phase redislog.Phase, matches bool) []Step {
	switch {
	case phase == redislog.Diverged || !matches:
		return []Step{Diverge, Undo, RestoreKeys, RestoreGroups, Finish}
	case phase == redislog.Ready: // an archiver stopped just before it could publish
		return []Step{Finish}
	}
	return []Step{RestoreGroups, Finish}
}

// Verdict says what a reader of a stream with Commit durability does with a record from Redis.
type Verdict uint8

const (
	// Wait means that the record is not archived yet.
	Wait Verdict = iota
	// Release means that the record is archived, and may be delivered.
	Release
	// Discard means that Redis may have lost data since the read. Read again after the recovery.
	Discard
)

// Hold decides whether a reader may deliver the record with the given ID. The parameter read is the
// stream's state before the record was read, and now is a later state. Both must have the same epoch,
// because after a data loss the watermark can advance beyond the ID of a record that was never archived.
func Hold(read, now redislog.State, id evtid.ID) Verdict {
	switch {
	case !now.Continues(read):
		return Discard
	case now.Published.Less(id):
		return Wait
	}
	return Release
}

// archiveState is what the archive stores about a stream.
type archiveState struct {
	Stored
	watermark evtid.ID
	floor     archive.Floor
}

// isBlank reports whether the archive has nothing to restore: the stream is new, was deleted, or is
// not archived here.
func (a archiveState) isBlank() bool { return !a.Exists && !a.floor.HasRecords(a.watermark) }

// isOtherArchive reports whether Redis belongs to a different archive, by comparing the archive's identity
// (Settings.Archive) with its copy in Redis. An archive without an identity counts as different only if
// it is empty, because an archive that was restored from a bucket has records but no identity.
func isOtherArchive(s redislog.State, a archiveState) bool {
	switch {
	case s.Settings.Archive == "":
		return false
	case a.Settings.Archive == "":
		return a.watermark.IsZero() && !a.Exists
	}
	return a.Settings.Archive != s.Settings.Archive
}

// storedSettings returns the stream's settings from the archive. It falls back to their copy in Redis if
// the archive has no settings, as happens when the archive was restored from the bucket alone.
func storedSettings(s redislog.State, a archiveState) redislog.Settings {
	return cmp.Or(a.Settings, s.Settings)
}

// agree reports whether a writer with the settings own may use a stream with the stored settings.
func agree(stored, own redislog.Settings) bool {
	return stored.Commit == own.Commit && stored.Window == own.Window
}

// unarchivedSpans returns ID ranges that cover all unarchived records of inRedis and contain no
// archived record. Both arguments must be in ascending order.
func unarchivedSpans(inRedis []evtlog.Record, archived []evtid.ID) (spans []redislog.Span) {
	extend := false
	for _, r := range inRedis {
		for len(archived) > 0 && archived[0].Less(r.ID) {
			archived = archived[1:]
			extend = false
		}
		switch {
		case len(archived) > 0 && archived[0] == r.ID:
		case extend:
			spans[len(spans)-1].To = r.ID
		default:
			spans = append(spans, redislog.Span{After: r.ID.Prev(), To: r.ID})
			extend = true
		}
	}
	return spans
}
