package entity

import (
	"context"
	"errors"
	"fmt"
	"strconv"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/storage/tier"
	"github.com/evtlog/evtlog/runtime/internal/entitylog"
)

// seqField numbers the records of a key from 1, so that a rebuild notices missing ones.
const seqField = "seq"

// errLastIsGone means that the log lacks the last record of a state.
var errLastIsGone = errors.New("the last record of the state has left the log")

// version is the state of a key after count events, from the record first to the record last.
type version[S any] struct {
	state       S
	count       int64
	first, last evtlog.ID
}

// history keeps the state of one key true to the log. The state has only events that were in the log.
// It is void once its first or its last record has left it.
type history[S, E any] struct {
	*Entities[S, E]
	key string
	version[S]

	// complete is true once a read has reached the end of the log, until one fails.
	complete bool
	// checked is the newest Removals that the first record is known to have survived.
	checked entitylog.Removals
	// committed is a record that is known to be as durable as an append.
	committed evtlog.ID
	// snapshotAt is count at the last snapshot.
	snapshotAt int64
}

// prepare gives a turn a state that was true at some time, and has no removed events. fresh is true if
// it has read the log to its end.
func (h *history[S, E]) prepare(ctx context.Context) (fresh bool, err error) {
	removals, err := h.log.Removals(ctx)
	if err != nil {
		return false, err
	}
	if !h.complete && h.count == 0 {
		h.checked = entitylog.Removals{Erasures: removals.Erasures} // an earlier erasure has removed the snapshot
		if err := h.loadSnapshot(ctx); err != nil {
			return false, err
		}
	}
	if mayBeRemoved(h.first, h.checked, removals) {
		if err := h.checkFirst(ctx); err != nil {
			return false, err
		}
	}
	h.checked = removals
	if h.complete {
		return false, nil
	}
	return true, h.catchUp(ctx)
}

// mayBeRemoved reports whether a record that has survived the removals before may have left the log by now.
func mayBeRemoved(id evtlog.ID, before, now entitylog.Removals) bool {
	if id.IsZero() || before == now {
		return false
	}
	return before.Erasures != now.Erasures || !now.Through.Less(id)
}

// checkFirst drops the state if the log lacks its first record.
func (h *history[S, E]) checkFirst(ctx context.Context) error {
	for _, err := range h.log.Read(ctx, h.key, evtlog.Window{After: h.first.Prev(), To: h.first}) {
		if tier.AsGap(err) == nil {
			return err
		}
	}
	h.drop()
	return nil
}

func (h *history[S, E]) drop() {
	h.version = version[S]{}
	h.complete = false
	h.snapshotAt = 0
}

// catchUp applies the records after the last one. It reads that one again, too. If it is gone, because it was
// erased or Redis has lost it, the state is rebuilt. After an error, the next call continues.
func (h *history[S, E]) catchUp(ctx context.Context) error {
	err := h.replay(ctx)
	if errors.Is(err, errLastIsGone) {
		h.drop()
		err = h.replay(ctx)
	}
	h.complete = err == nil
	return err
}

func (h *history[S, E]) replay(ctx context.Context) error {
	r := replay[S, E]{cfg: &h.cfg, version: &h.version, lastSeen: h.last.IsZero()}
	after := h.last.Prev()
	if h.last.IsZero() {
		after = after.Next() // a read from the zero ID would not report a missing beginning
	}
	err := h.readAfter(ctx, after, &r)
	for gap := tier.AsGap(err); gap != nil; gap = tier.AsGap(err) {
		r.gap = gap // the numbers show whether it had records of this key
		err = h.readAfter(ctx, gap.To, &r)
	}
	if !r.unproven.IsZero() {
		h.drop()
	}
	if err != nil {
		return err
	}
	return r.end()
}

func (h *history[S, E]) readAfter(ctx context.Context, after evtlog.ID, r *replay[S, E]) error {
	for record, err := range h.log.Read(ctx, h.key, evtlog.Window{After: after}) {
		if err != nil {
			return err
		}
		if err := r.add(record); err != nil {
			return err
		}
	}
	return nil
}

// advance takes the state after an append of n records, from first to last.
func (h *history[S, E]) advance(state S, n int, first, last evtlog.ID) {
	if h.count == 0 {
		h.first = first
	}
	h.state = state
	h.last, h.committed = last, last
	h.count += int64(n)
}

// waitCommitted returns once the state is as durable as an append. It may have records of another
// process, or of an uncertain append.
func (h *history[S, E]) waitCommitted(ctx context.Context) error {
	if h.last.IsZero() || h.last == h.committed {
		return nil
	}
	if err := h.log.WaitCommitted(ctx, h.last); err != nil {
		return err
	}
	h.committed = h.last
	return nil
}

// replay applies the records of one read to a version, and checks that none is missing. It does no I/O.
type replay[S, E any] struct {
	cfg *Config[S, E]
	*version[S]
	// lastSeen is true once the read has returned the version's last record.
	lastSeen bool
	// gap is a gap of the stream that no numbered record has followed yet. unproven is a record
	// without a number after it.
	gap      *evtlog.GapError
	unproven evtlog.ID
}

func (r *replay[S, E]) add(record evtlog.Record) error {
	if !r.lastSeen {
		r.lastSeen = record.ID == r.last
		return r.end()
	}
	if err := r.checkNumber(record); err != nil {
		return err
	}
	event, err := r.cfg.unmarshal(record)
	if err != nil {
		return err
	}
	r.cfg.Apply(&r.state, event)
	if r.count == 0 {
		r.first = record.ID
	}
	r.count++
	r.last = record.ID
	return nil
}

func (r *replay[S, E]) checkNumber(record evtlog.Record) error {
	text, numbered := record.Get(seqField)
	if !numbered {
		if r.gap != nil {
			r.unproven = record.ID
		}
		return nil
	}
	seq, err := strconv.ParseInt(text, 10, 64)
	switch {
	case err != nil || seq <= r.count:
		return fmt.Errorf("%w: record %s has the %s %.40q, but is event %d of its key; its writer did not see an earlier one, so use another key, or erase this one if the stream has a bucket", evtlog.ErrConflict, record.ID, seqField, text, r.count+1)
	case seq > r.count+1:
		return fmt.Errorf("%w: record %s is event %d of its key, but the log has only %d before it; the others have expired, or were trimmed or erased, so use another key, or erase this one if the stream has a bucket", evtlog.ErrGap, record.ID, seq, r.count)
	}
	r.gap, r.unproven = nil, evtlog.ID{}
	return nil
}

// end returns an error if the records so far do not give a true state.
func (r *replay[S, E]) end() error {
	if !r.lastSeen {
		return errLastIsGone
	}
	if !r.unproven.IsZero() {
		return fmt.Errorf("%w: record %s has no field %q, so the key may have had records among those up to %s, which have left the log; use another key, or erase this one if the stream has a bucket", evtlog.ErrGap, r.unproven, seqField, r.gap.To)
	}
	return nil
}
