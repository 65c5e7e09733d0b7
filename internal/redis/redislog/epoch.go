package redislog

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/keyspace"
)

// An archived stream has an epoch: a random token which shows that Redis has lost none of the
// stream's data since it was last compared with the archive. The epoch is stored with the server's
// replication ID, which reveals a restart or a failover. The stream's key carries an empty marker
// group, which reveals a deletion of that key. Package recovery explains the protocol.

// MarkerGroup is the consumer group that marks the key of an archived stream. It never reads, and
// this package omits it from all listings.
const MarkerGroup = "evtlog:epoch"

var (
	stateScript            = script("state")
	beginEpochScript       = script("begin_epoch")
	publishWatermarkScript = script("publish_watermark")
)

// Epoch checks, begins and ends the epochs of one stream, and rolls the stream back during a recovery.
// It is safe for concurrent use.
type Epoch struct{ log *Log }

// Epoch returns a handle for the stream's epoch.
func (l *Log) Epoch() *Epoch { return &Epoch{l} }

// Phase says what is known about a stream's data in Redis.
type Phase string

const (
	// Missing means that the epoch or the marker group does not exist. The stream is new, has no
	// archive, or was deleted from Redis.
	Missing Phase = "missing"
	// Checking means that Redis may have lost its newest writes.
	Checking Phase = "checking"
	// Diverged means that Redis differs from the archive, and has not been rolled back completely.
	Diverged Phase = "diverged"
	// Ready means that Redis equals the archive between the trim mark and the published watermark.
	Ready Phase = "ready"
)

// Settings are the properties of an archived stream on which all processes must agree. The zero
// value means that no writer has stored any.
type Settings struct {
	// Archive is a random token that identifies the stream's archive.
	Archive string `json:"archive"`
	// Commit is true if readers must not see unarchived records.
	Commit bool `json:"commit,omitempty"`
	// Window is how long an idempotency key is remembered.
	Window time.Duration `json:"idempotency_window_ns,omitempty"`
}

// State is the result of the epoch check. All fields are read atomically.
type State struct {
	Phase Phase
	// Epoch is empty if the last epoch has ended and no recovery has begun a new one.
	Epoch string
	// Exists reports whether the stream's key exists.
	Exists bool
	// Published is the published watermark, and Trimmed is the trim mark.
	Published, Trimmed evtid.ID
	// Deleted is the newest ID that another Redis client may have deleted with XDEL since the last
	// [Log.AcceptRemovals]. Only reads of records set it.
	Deleted evtid.ID
	// RolledBack was the archive's watermark when Redis was last found to have diverged.
	RolledBack evtid.ID
	// KeysMissing, if not zero, is the ID up to which idempotency keys still have to be restored from the
	// bucket. Until then, an append with an idempotency key has the outcome [Recovering].
	KeysMissing evtid.ID
	// Tombstones is the version of the stream's tombstones that entities must have seen. It changes when an
	// erasure begins. Purged is the newest tombstone whose records have left Redis.
	Tombstones, Purged evtid.ID
	Settings           Settings
}

// Ready reports whether the stream's data in Redis may be used.
func (s State) Ready() bool { return s.Phase == Ready }

// Continues reports whether the stream was ready during the whole time from before to s. Whatever
// was read from Redis in between is then valid.
func (s State) Continues(before State) bool {
	return before.Ready() && s.Ready() && s.Epoch == before.Epoch
}

// ArchivedLog is like [Client.Log] for a stream that is known to have an archive. Such a handle
// waits for recovery even if Redis has lost every trace of the stream.
func (c *Client) ArchivedLog(stream keyspace.StreamName) *Log {
	return &Log{client: c, stream: stream, archived: true}
}

// IsArchived reports whether the handle came from [Client.ArchivedLog].
func (l *Log) IsArchived() bool { return l.archived }

// NeedsRecovery reports whether the stream has an archive and is not ready.
func (e *Epoch) NeedsRecovery(s State) bool {
	return !s.Ready() && (e.log.archived || s.Settings.Archive != "")
}

// State runs the epoch check. It changes nothing.
func (e *Epoch) State(ctx context.Context) (State, error) {
	return query(ctx, e.log, "check the epoch of", e.stateCommand(), stateOf)
}

func (e *Epoch) stateCommand() command { return eval(stateScript, e.stateKeys()) }

func (e *Epoch) stateKeys() []string {
	return []string{e.log.stream.Key(), e.log.stream.Archived(), TrimMarkKey(e.log.stream), EpochKey(e.log.stream)}
}

// stateOf decodes the reply of state.lua.
func stateOf(reply any, err error) (State, error) {
	if err != nil {
		return State{}, err
	}
	var s State
	var tombstones, purged, keysMissing, published, trimmed, rolledBack, deleted string
	err = scan(reply, &tombstones, &purged, &keysMissing, (*string)(&s.Phase), &s.Epoch, &s.Exists, &published, &trimmed, &rolledBack, &deleted,
		&s.Settings.Archive, &s.Settings.Commit, (*int64)(&s.Settings.Window))
	if err != nil {
		return State{}, err
	}
	if published != "" {
		s.Published, err = evtid.Parse(published)
		if err != nil {
			return State{}, fmt.Errorf("another Redis client has overwritten the published watermark: %w", err)
		}
	}
	s.Trimmed, err = idAtOrBelow(trimmed)
	if err != nil {
		return State{}, err
	}
	s.Tombstones, err = idAtOrBelow(tombstones)
	if err != nil {
		return State{}, err
	}
	s.Purged, err = idAtOrBelow(purged)
	if err != nil {
		return State{}, err
	}
	s.KeysMissing, err = idAtOrBelow(keysMissing)
	if err != nil {
		return State{}, err
	}
	s.Deleted, err = idAtOrBelow(deleted)
	if err != nil {
		return State{}, err
	}
	s.RolledBack, err = idAtOrBelow(rolledBack)
	return s, err
}

// evalReady returns a command that fails with [evtlog.ErrRecovering] if the stream needs recovery. It adds
// the last key and the last argument, which the script must pass to check_epoch.
func (l *Log) evalReady(script *redis.Script, keys []string, args ...any) command {
	return l.evalChecked(l.Epoch().requirement(), script, keys, args)
}

// evalIn is like evalReady, but the command fails only if in.Epoch has ended.
func (l *Log) evalIn(in State, script *redis.Script, keys []string, args ...any) command {
	return l.evalChecked(cmp.Or(in.Epoch, "ended"), script, keys, args)
}

func (l *Log) evalChecked(requirement string, script *redis.Script, keys []string, args []any) command {
	keys = append(slices.Clip(keys), EpochKey(l.stream))
	return append(eval(script, keys, args...), requirement)
}

// requirement returns the argument of lib/check_epoch.lua that corresponds to [Epoch.NeedsRecovery].
func (e *Epoch) requirement() string {
	if e.log.archived {
		return string(Ready)
	}
	return ""
}

// Begin begins a new epoch in the given phase, and creates the stream's key if necessary. It
// returns [evtlog.ErrRecovering] if the epoch or the phase is no longer that of from.
func (e *Epoch) Begin(ctx context.Context, from State, phase Phase) (State, error) {
	keys := []string{e.log.stream.Key(), e.log.stream.Archived(), TrimMarkKey(e.log.stream), LastIDsKey(e.log.stream), EpochKey(e.log.stream)}
	cmd := eval(beginEpochScript, keys, from.Epoch, string(from.Phase), rand.Text(), string(phase))
	return query(ctx, e.log, "begin an epoch of", cmd, stateOf)
}

// End makes the stream wait for recovery, as a restart of Redis would.
func (e *Epoch) End(ctx context.Context) error {
	return e.log.exec(ctx, "end the epoch of", e.endCommand(), nil)
}

func (e *Epoch) endCommand() command { return command{"HDEL", EpochKey(e.log.stream), "server"} }

// endEpochAfterRestart replaces the comparison of replication IDs on a server that hides its ID. It
// must run before any other command on a connection. The first call ends the epoch too, because the
// server may have restarted before this process connected.
func (l *Log) endEpochAfterRestart(s *session) error {
	restarts := l.Restarts()
	if !l.archived || !l.client.conns.HidesReplicationID() || restarts == l.restartsSeen.Load() {
		return nil
	}
	if _, err := s.do(l.Epoch().endCommand()); err != nil {
		return err
	}
	l.restartsSeen.Store(restarts)
	return nil
}

// ForgetArchive ends the epoch, and lets the next recovery accept an archive with any identity.
func (e *Epoch) ForgetArchive(ctx context.Context) error {
	return e.log.exec(ctx, "end the epoch of", append(e.endCommand(), "archive"), nil)
}

// Forget puts the stream into the phase [Missing], so that the next recovery rolls it back.
func (e *Epoch) Forget(ctx context.Context) error {
	return e.log.exec(ctx, "end the epoch of", command{"HDEL", EpochKey(e.log.stream), "epoch"}, nil)
}

// ForgetWatermark deletes the published watermark, so that the next recovery covers the whole archive.
func (e *Epoch) ForgetWatermark(ctx context.Context) error {
	return e.log.exec(ctx, "delete the watermark of", command{"DEL", e.log.stream.Archived()}, nil)
}

// FinishRecovery is like [Log.PublishWatermark], and also stores the settings and makes the stream
// ready.
func (e *Epoch) FinishRecovery(ctx context.Context, in State, w evtid.ID, s Settings) error {
	return e.log.publish(ctx, in, w, "archive", s.Archive, "commit", s.Commit, "window", int64(s.Window))
}

// EpochInfo contains fields of the epoch hash, and the count of removals. Unlike a [State], it does not
// prove that the epoch is current, so it is suitable only for reports.
type EpochInfo struct {
	// Epoch and RolledBack are described at [State].
	Epoch      string
	RolledBack evtid.ID
	// Commit is that of [Settings], if HasSettings is true.
	HasSettings, Commit bool
	// Removed counts the entries that evtlog has removed. accepted counts the removals of other Redis
	// clients that evtlog has dealt with.
	Removed, accepted int64
}

// Info uses no script, so it needs no write permission.
func (e *Epoch) Info(ctx context.Context) (info EpochInfo, err error) {
	var rolledBack, identity string
	err = e.log.with(ctx, "read the epoch of", func(s *session) error {
		replies, err := s.pipelineAll(
			command{"HMGET", EpochKey(e.log.stream), "epoch", "rolled_back", "archive", "commit"},
			command{"HMGET", RemovedKey(e.log.stream), "own", "others"},
		)
		if err != nil {
			return err
		}
		if err := scan(replies[1], &info.Removed, &info.accepted); err != nil {
			return err
		}
		return scan(replies[0], &info.Epoch, &rolledBack, &identity, &info.Commit)
	})
	if err != nil {
		return info, err
	}
	info.HasSettings = identity != ""
	info.RolledBack, err = idAtOrBelow(cmp.Or(rolledBack, "0-0"))
	return info, err
}
