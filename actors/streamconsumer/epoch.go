package streamconsumer

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// A member of an archived stream joins its group in one epoch (see package recovery). When the member
// notices that the epoch has ended, it waits for the recovery, which may move the group back, and
// joins again. The member's work from the old epoch cannot make the group skip a record:
//
//   - Records that were waiting for the archive are discarded, because Redis may have lost them.
//   - An ordered member also drops its queued records, and starts again at the oldest pending record.
//   - The acknowledgement of a handled record stays valid, because a record never changes its ID.
//   - The acknowledgement of a dead-lettered record is valid only in the epoch of the dead letter,
//     because Redis may have lost the dead letter.

// Archiving connects a member to the recovery and the archiver of its stream, which may run in
// other processes.
type Archiving interface {
	// AwaitRecovery returns the stream's state once its groups may be used.
	AwaitRecovery(ctx context.Context) (redislog.State, error)
	// Visibility returns which records handlers may receive in the given state.
	Visibility(ctx context.Context, in redislog.State) (Visibility, error)
	// Request asks the archiver to run immediately.
	Request(ctx context.Context) error
}

// Visibility says which records of a stream handlers may receive.
type Visibility uint8

const (
	// AllRecords means that records are handled without a check after each read.
	AllRecords Visibility = iota
	// AllRecordsForNow means that a writer may still choose Commit durability, so the member must ask
	// again after each read.
	AllRecordsForNow
	// ArchivedRecords means that each record must wait until it is archived.
	ArchivedRecords
)

// noArchiving is the default of [Config.Archiving].
type noArchiving struct{}

func (noArchiving) AwaitRecovery(context.Context) (redislog.State, error) {
	return redislog.State{}, nil
}

func (noArchiving) Visibility(context.Context, redislog.State) (Visibility, error) {
	return AllRecords, nil
}

func (noArchiving) Request(context.Context) error { return nil }

var errEpochEnded = fmt.Errorf("%w: Redis may have lost data since the consumer joined its group", evtlog.ErrRecovering)

// serve works in one epoch after another, until the connection breaks or the consumer stops. The end
// of an epoch is not a failure, unless the recovery cannot finish.
func (m *member) serve() error {
	var interruption error
	for {
		m.durabilityReadAt = time.Now()
		state, err := m.cfg.Archiving.AwaitRecovery(m.ctx)
		if err != nil {
			return err
		}
		if interruption != nil && state.Epoch == m.joined.Load().Epoch {
			return interruption
		}
		m.joined.Store(&state)
		interruption = m.serveEpoch()
		if m.stopping() || !suggestsLoss(interruption) {
			return interruption
		}
	}
}

// suggestsLoss reports whether the end of the epoch would explain an error.
func suggestsLoss(err error) bool {
	return errors.Is(err, evtlog.ErrRecovering) || errors.Is(err, evtlog.ErrNoGroup)
}

// hasEpoch reports whether the member has joined the group of an archived stream. It is safe for
// concurrent use.
func (m *member) hasEpoch() bool { return m.joined.Load().Ready() }

// checkEpoch returns errEpochEnded if the member must join again. It is safe for concurrent use.
func (m *member) checkEpoch(ctx context.Context) error {
	joined := *m.joined.Load()
	if !joined.Ready() {
		return nil
	}
	now, err := m.ports.log.State(ctx)
	if err != nil {
		return err
	}
	if !now.Continues(joined) {
		return errEpochEnded
	}
	return nil
}

// warnUnlessRecovering logs a warning, unless the epoch has ended. Recovery reports that itself.
func (m *member) warnUnlessRecovering(ctx context.Context, msg string, args ...any) {
	if !errors.Is(m.checkEpoch(ctx), errEpochEnded) {
		m.cfg.Logger.Warn(msg, args...)
	}
}

// readSignals reads the group's signals. A pause that has disappeared ends only if it is also absent
// after the recovery, because Redis may have lost it.
func (m *member) readSignals(ctx context.Context) (redislog.Signals, error) {
	signals, err := m.ports.log.Signals(ctx)
	if err != nil {
		return signals, err
	}
	if signals.Paused || !m.paused() || !m.hasEpoch() {
		return signals, nil
	}
	state, err := m.ports.log.State(ctx)
	if err != nil {
		return signals, err
	}
	if m.ports.log.NeedsRecovery(state) {
		m.cfg.Positions.Touch() // wakes the actor that recovers an idle stream
		signals.Paused = true
		return signals, nil
	}
	return m.ports.log.Signals(ctx)
}
