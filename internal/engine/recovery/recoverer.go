package recovery

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/activity"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/notice"
)

const (
	// replyTimeout limits each short request to the archive. The archiver uses the same timeout.
	replyTimeout = 6 * time.Second
	// pollInterval is the time between two checks while another process recovers the stream.
	pollInterval = 20 * time.Millisecond
	// peerTimeout is how long a call waits for that in a process without the archive.
	peerTimeout = 5 * time.Second
)

// Stored describes the newest snapshot of a stream's group positions.
type Stored struct {
	// Exists is false if the archive has no snapshot.
	Exists   bool
	Settings redislog.Settings
}

// Snapshots stores a stream's group positions and settings in the archive. Package
// runtime/internal/positions implements it. The writes return [evtlog.ErrRecovering] if the epoch
// of in has ended or another process has interfered.
type Snapshots interface {
	// Stored reads the newest snapshot.
	Stored(ctx context.Context) (Stored, error)
	// RestoreGroups performs the step [RestoreGroups]. watermark is the archive's watermark.
	RestoreGroups(ctx context.Context, in redislog.State, watermark evtid.ID) error
	// StoreSettings replaces the stored settings prev with next.
	StoreSettings(ctx context.Context, in redislog.State, prev, next redislog.Settings) error
}

// Config configures a [Recoverer].
type Config struct {
	Log *redislog.Log
	// Archive and Snapshots are nil in a process without the archive.
	Archive   archive.Archive
	Snapshots Snapshots
	// Settings are this process's settings, without the archive's identity. They are nil unless the
	// process writes and archives the stream.
	Settings *redislog.Settings
	// OnlyWriter is true if no other process can use the stream, so that Settings may replace the
	// stored settings.
	OnlyWriter bool
	// DoubtsArchive is true if an operator may have named the wrong archive, as for a command. If Redis
	// has no trace of any archive, the records in Redis must then fit this one.
	DoubtsArchive bool

	// A dead-letter stream is initialised only by its first record, so a process without the archive
	// cannot wait for it. Instead, each stream recovers its dead-letter stream first, and such a
	// process waits for that source stream. Dead and Source may be nil.
	Dead   func() *Recoverer
	Source *Recoverer

	// Activity lets the actor sleep while the stream is idle.
	Activity *activity.Tracker
	// Observer receives notice.RecoveryStarted, Recovered and Lost.
	Observer notice.Observer
}

// Recoverer recovers one stream, or waits for another process to do so. Its methods are safe for
// concurrent use, and do not need a running actor.
type Recoverer struct {
	cfg    Config
	log    *redislog.Log
	stream evtlog.StreamName

	// verified is the identity in Redis that the archive was last found to have.
	verified atomic.Pointer[string]
	// requested is true if another process is waiting for the stream.
	requested atomic.Bool
	component atomic.Pointer[supervise.Component]

	// lock allows one attempt at a time, and protects progress. It is a channel so that waiting for
	// it can be cancelled.
	lock     chan struct{}
	progress progress
	// leaseOwner identifies this Recoverer in Redis.
	leaseOwner string
}

// New returns the Recoverer of cfg.Log's stream. It performs no I/O.
func New(cfg Config) *Recoverer {
	return &Recoverer{cfg: cfg, log: cfg.Log, stream: cfg.Log.Stream(), lock: make(chan struct{}, 1), leaseOwner: rand.Text()}
}

// Await returns the stream's state once the stream is ready, and initialises a new stream. If the
// stream is ready already, Await costs one Redis script and does not use the archive. A stream
// without an archive never becomes ready, and its state is returned immediately.
//
// The error is a [*WrongArchiveError], a [*SettingsError], an error of Redis, or
// [evtlog.ErrRecovering] with the reason for the wait. Call Await again after any of them.
func (r *Recoverer) Await(ctx context.Context) (redislog.State, error) {
	return r.await(ctx, goal{settings: r.cfg.Settings, replace: r.cfg.OnlyWriter, initialise: always})
}

// AwaitReadable is like [Recoverer.Await] for a caller that reads the archive too. The first call
// verifies the archive's identity.
//
// AwaitReadable does not create a stream. If the archive has nothing to restore, the result is not
// ready, and its Published and Trimmed are the archive's watermark. Whatever the caller read from
// Redis before the call is then valid.
func (r *Recoverer) AwaitReadable(ctx context.Context) (redislog.State, error) {
	g := goal{settings: r.cfg.Settings, replace: r.cfg.OnlyWriter, initialise: never}
	if r.cfg.Settings != nil {
		g.initialise = ifInRedis
	}
	state, err := r.await(ctx, g)
	if err != nil {
		return state, err
	}
	return state, r.verifyIdentity(ctx, state)
}

// HasArchive reports whether a stream in the given state is known to be archived by any process.
// Reads of other streams need no epoch.
func (r *Recoverer) HasArchive(s redislog.State) bool {
	return s.Ready() || r.log.NeedsRecovery(s) || r.cfg.Source != nil && r.cfg.Source.HasArchive(redislog.State{})
}

// Sync is like [Recoverer.AwaitReadable], and also makes the published watermark equal to the
// archive's. The result is not ready only if the stream exists neither in Redis nor in the archive.
// Sync needs the archive.
func (r *Recoverer) Sync(ctx context.Context) (redislog.State, error) {
	g := goal{settings: r.cfg.Settings, replace: r.cfg.OnlyWriter, initialise: ifInRedis}
	state, err := r.await(ctx, g)
	if err != nil {
		return state, err
	}
	if !state.Ready() {
		return state, nil
	}
	if err := r.verifyIdentity(ctx, state); err != nil {
		return state, err
	}
	g.watermark, err = r.watermark(ctx)
	if err != nil {
		return state, err
	}
	switch {
	case !Needed(state, g.watermark):
		return state, nil
	case g.watermark.Less(state.Published):
		return state, &WrongArchiveError{Stream: r.stream, Watermark: g.watermark, Published: state.Published}
	}
	return r.await(ctx, g)
}

// ChangeSettings stores new settings and begins a new epoch, so that all processes notice them.
// Writers with other settings then get a [*SettingsError]. ChangeSettings needs the archive.
func (r *Recoverer) ChangeSettings(ctx context.Context, s redislog.Settings) error {
	_, err := r.await(ctx, goal{settings: &s, replace: true, initialise: always})
	return err
}

// StoredSettings returns the stream's settings, or the zero value if no writer has stored any. It
// reads the archive only if the stream is not ready, and changes nothing.
func (r *Recoverer) StoredSettings(ctx context.Context) (redislog.Settings, error) {
	state, err := r.log.State(ctx)
	if err != nil {
		return redislog.Settings{}, err
	}
	if state.Ready() || r.cfg.Archive == nil {
		return state.Settings, nil
	}
	stored, err := r.cfg.Snapshots.Stored(ctx)
	return stored.Settings, err
}

// Verify returns the [*WrongArchiveError] or [*SettingsError] that a recovery would return, or an
// error of Redis or the archive. It needs the archive, and changes nothing.
func (r *Recoverer) Verify(ctx context.Context) error {
	state, err := r.log.State(ctx)
	if err != nil {
		return err
	}
	_, err = r.checkArchive(ctx, state, goal{settings: r.cfg.Settings, replace: r.cfg.OnlyWriter})
	return err
}

// VerifyForRemoval checks the archive as [Recoverer.Verify] would with [Config.DoubtsArchive], and
// ignores the settings.
func (r *Recoverer) VerifyForRemoval(ctx context.Context) error {
	state, err := r.log.State(ctx)
	if err != nil {
		return err
	}
	archived, err := r.checkArchive(ctx, state, goal{})
	if err != nil {
		return err
	}
	return r.checkOverlap(ctx, state, archived)
}

// VerifyInRedis is the part of [Recoverer.Verify] that works while the archive is unavailable. It
// compares the settings with their copy in Redis, if the stream is ready.
func (r *Recoverer) VerifyInRedis(ctx context.Context) error {
	state, err := r.log.State(ctx)
	if err != nil {
		return err
	}
	if !state.Ready() {
		return nil
	}
	return goal{settings: r.cfg.Settings, replace: r.cfg.OnlyWriter}.checkSettings(r.stream, state.Settings)
}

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
	// watermark must be published.
	watermark  evtid.ID
	initialise initialisation
}

func (g goal) isReached(s redislog.State) bool {
	return s.Ready() && !s.Published.Less(g.watermark) && !g.changes(s.Settings)
}

// changes reports whether the goal's settings are not the stored ones.
func (g goal) changes(stored redislog.Settings) bool {
	return g.settings != nil && (stored.Archive == "" || !agree(stored, *g.settings))
}

func (g goal) checkSettings(stream evtlog.StreamName, stored redislog.Settings) error {
	if stored.Archive != "" && g.changes(stored) && !g.replace {
		return &SettingsError{Stream: stream, Stored: stored, Own: *g.settings}
	}
	return nil
}

// leavesAlone reports whether the stream stays without an epoch.
func (g goal) leavesAlone(s redislog.State, a archiveState) bool {
	initialise := g.initialise == always || g.initialise == ifInRedis && s.Exists
	return s.Phase == redislog.Missing && a.isBlank() && !initialise
}

func (r *Recoverer) await(ctx context.Context, g goal) (redislog.State, error) {
	if r.cfg.Archive == nil {
		return r.awaitPeer(ctx)
	}
	for {
		state, err := r.log.State(ctx)
		if err != nil {
			return state, err
		}
		if g.isReached(state) {
			return state, nil
		}
		archived, err := r.checkArchive(ctx, state, g)
		if err != nil {
			return state, explain(err)
		}
		if g.leavesAlone(state, archived) {
			state.Published, state.Trimmed = archived.watermark, archived.watermark
			return state, nil
		}
		err = r.attempt(ctx, g)
		if errors.Is(err, errTryAgain) {
			err = supervise.Wait(ctx, pollInterval)
		}
		if err != nil {
			return state, explain(err)
		}
	}
}

// explain marks an error as the reason for a wait, unless an operator has to correct a mismatch.
func explain(err error) error {
	if IsMismatch(err) || errors.Is(err, evtlog.ErrRecovering) {
		return err
	}
	return waitingFor(err)
}

// awaitPeer wakes the processes that have the archive, and waits until one has recovered the stream.
func (r *Recoverer) awaitPeer(ctx context.Context) (redislog.State, error) {
	if r.cfg.Source != nil {
		if _, err := r.cfg.Source.Await(ctx); err != nil {
			return redislog.State{}, err
		}
	}
	const pollsPerRequest = 25
	for polls := range int(peerTimeout / pollInterval) {
		state, err := r.log.State(ctx)
		if err != nil {
			return state, err
		}
		if !r.log.NeedsRecovery(state) {
			return state, nil
		}
		if polls%pollsPerRequest == 0 {
			_ = r.log.RequestArchiving(ctx) // the peers also check by themselves
		}
		if err := supervise.Wait(ctx, pollInterval); err != nil {
			return state, waitingFor(fmt.Errorf("%w: %w", err, errNoPeer))
		}
	}
	return redislog.State{}, waitingFor(errNoPeer)
}

// checkArchive reads the archive, and returns an error unless it may be used to recover the stream.
// state must have been read before the call, so that the right archive cannot appear to be behind.
func (r *Recoverer) checkArchive(ctx context.Context, state redislog.State, g goal) (archiveState, error) {
	archived, err := r.readArchive(ctx)
	if err != nil {
		return archived, err
	}
	if isOtherArchive(state, archived) || archived.watermark.Less(state.Published) {
		return archived, wrongArchive(r.stream, state, archived)
	}
	if r.cfg.DoubtsArchive {
		if err := r.checkOverlap(ctx, state, archived); err != nil {
			return archived, err
		}
	}
	r.verified.Store(new(cmp.Or(state.Settings.Archive, archived.Settings.Archive)))
	return archived, g.checkSettings(r.stream, archived.Settings)
}

// checkOverlap protects a stream that was never archived, and therefore has no identity, from another
// deployment's archive. A recovery would hide the stream's records up to that archive's watermark, so
// the archive must contain the oldest of them.
func (r *Recoverer) checkOverlap(ctx context.Context, state redislog.State, archived archiveState) error {
	if state.Phase != redislog.Missing || state.Settings.Archive != "" || !state.Published.IsZero() {
		return nil
	}
	p := procedure{Recoverer: r, archived: archived}
	for page, err := range p.redisPages(ctx, redislog.Span{After: archived.floor.Deleted, To: archived.watermark}) {
		if err != nil {
			return err
		}
		if len(page) == 0 {
			continue
		}
		for _, err := range p.archivedRecords(ctx, redislog.Span{After: page[0].ID.Prev(), To: page[0].ID}) {
			return err
		}
		return &WrongArchiveError{Stream: r.stream, Watermark: archived.watermark, Lacks: page[0].ID}
	}
	return nil
}

// verifyIdentity reads the archive only if Redis stores an identity that has not been verified yet.
func (r *Recoverer) verifyIdentity(ctx context.Context, state redislog.State) error {
	identity, verified := state.Settings.Archive, r.verified.Load()
	if r.cfg.Archive == nil || identity == "" || verified != nil && *verified == identity {
		return nil
	}
	archived, err := r.readArchive(ctx)
	if err != nil {
		return err
	}
	if isOtherArchive(state, archived) {
		return wrongArchive(r.stream, state, archived)
	}
	r.verified.Store(&identity)
	return nil
}

func (r *Recoverer) readArchive(ctx context.Context) (a archiveState, err error) {
	ctx, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	a.watermark, err = r.watermark(ctx)
	if err != nil {
		return a, err
	}
	a.Stored, err = r.cfg.Snapshots.Stored(ctx)
	if err != nil {
		return a, &RequestError{"read the stream's settings from the archive", err}
	}
	if a.watermark.IsZero() {
		return a, nil
	}
	a.floor, err = r.cfg.Archive.Floor(ctx, r.stream)
	if err != nil {
		return a, &RequestError{"read the archive's floor", err}
	}
	return a, nil
}

func (r *Recoverer) watermark(ctx context.Context) (evtid.ID, error) {
	ctx, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	w, err := r.cfg.Archive.Watermark(ctx, r.stream)
	if err != nil {
		return w, &RequestError{"read the archive's watermark", err}
	}
	return w, nil
}
