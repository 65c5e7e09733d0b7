package follow

import (
	"context"
	"slices"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/internal/engine/confirmation"
	"github.com/evtlog/evtlog/internal/engine/logreader"
	"github.com/evtlog/evtlog/internal/engine/staleness"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// followedStream fills the buffer of a stream that has followers, or had some within liveLinger. All
// records in the buffer were read in one epoch. With Commit durability, they end at the published
// watermark.
//
// Its methods never wait for recovery, which would delay the liveReader's other streams. They keep
// the buffer empty instead, so that the followers read the log and wait there.
type followedStream struct {
	*buffer
	redis  *redislog.Log
	copies *staleness.Source
	// state and epoch are those of the last reset.
	state redislog.State
	epoch logreader.Epoch
	// lastEntry and lastCommit are the entry IDs after which the reader waits for an append and for
	// a published watermark. lastEntry can be an entry of another client that is no valid record.
	lastEntry, lastCommit string
	// checkedAt is when the end of the stream was last looked up.
	checkedAt time.Time
	// rejectedAt is when Redis last rejected a check.
	rejectedAt time.Time
	// liveReader.mu guards followers and lastLeftAt.
	followers  int
	lastLeftAt time.Time
}

// continuesIn reports whether the buffer's epoch is still that of state.
func (s *followedStream) continuesIn(state redislog.State) bool {
	return state.Phase == s.state.Phase && logreader.EpochOf(state, s.redis.Restarts()) == s.epoch
}

// signals returns the events after which followers may have new records.
func (s *followedStream) signals() []redislog.Watched {
	appended := redislog.Watched{Log: s.redis, After: s.lastEntry}
	committed := redislog.Watched{Log: s.redis, After: s.lastCommit, Committed: true}
	switch {
	case s.redis.Epoch().NeedsRecovery(s.state): // the durability is unknown
		return []redislog.Watched{appended, committed}
	case s.state.Settings.Commit:
		return []redislog.Watched{committed}
	}
	return []redislog.Watched{appended}
}

// check resets the buffer if records may have disappeared: in a new epoch, or if the stream now ends
// before the last buffered record because it was deleted. Normally check contacts Redis only once
// per liveBlock.
func (s *followedStream) check(ctx context.Context) error {
	if s.err == nil && s.continuesIn(s.state) && time.Since(s.checkedAt) < liveBlock {
		return nil
	}
	restarts := s.redis.Restarts()
	last, state, err := s.redis.End(ctx)
	if err != nil {
		return err
	}
	s.checkedAt = time.Now()
	s.resume()
	if !s.continuesIn(state) || last.Less(s.top) {
		s.restartAt(last, state, restarts)
	}
	return nil
}

// skipToEnd resets the buffer to the current end of the stream.
func (s *followedStream) skipToEnd(ctx context.Context) error {
	restarts := s.redis.Restarts()
	last, state, err := s.redis.End(ctx)
	if err != nil {
		return err
	}
	s.restartAt(last, state, restarts)
	return nil
}

// restartAt empties the buffer, so that followers read everything up to last from the log.
func (s *followedStream) restartAt(last evtid.ID, state redislog.State, restarts int64) {
	s.state, s.epoch = state, logreader.EpochOf(state, restarts)
	s.lastEntry, s.lastCommit = last.Entry(), state.Published.Entry()
	switch {
	case s.redis.Epoch().NeedsRecovery(state):
		s.reset(evtid.ID{})
	case state.Settings.Commit && state.Published.IsZero() && s.top.IsZero():
		// Do not reset the buffer, because nothing has been archived or buffered yet, as in a new stream.
		// A reset would only make every follower read an empty log.
	case state.Settings.Commit:
		s.reset(state.Published)
	default:
		s.reset(last)
	}
}

// read adds the new records after the watcher has reported a signal.
func (s *followedStream) read(ctx context.Context, signal redislog.Watched) error {
	for more := true; more; {
		var err error
		more, err = s.readPage(ctx, signal)
		if err != nil {
			return err
		}
	}
	seen := &s.lastEntry
	if signal.Committed {
		seen = &s.lastCommit
	}
	if redislog.LessEntry(*seen, signal.After) {
		*seen = signal.After
	}
	return nil
}

// upperBound returns the highest ID to read after a signal. Records above a signalled watermark are
// not visible yet, so they would be discarded, and read again after the next signal.
func (s *followedStream) upperBound(signal redislog.Watched) evtid.ID {
	if !signal.Committed {
		return evtid.Max
	}
	watermark, err := evtid.ParseEntry(signal.After)
	if err != nil {
		return evtid.Max
	}
	return evtid.Later(watermark, s.top) // a reset may have moved s.top since the signal
}

// readPage adds the next page to the buffer, or resets the buffer if that page may not follow it.
func (s *followedStream) readPage(ctx context.Context, signal redislog.Watched) (more bool, err error) {
	if s.redis.Epoch().NeedsRecovery(s.state) {
		return false, s.skipToEnd(ctx)
	}
	token := s.copies.Token()
	page, state, err := s.redis.ReadPage(ctx, redislog.PageQuery{Window: evtlog.Window{After: s.top.Prev(), To: s.upperBound(signal), Limit: livePage}})
	if err != nil {
		return false, err
	}
	page = slices.DeleteFunc(page, func(r evtlog.Record) bool { return !confirmation.IsVisible(r.ID, state) })
	accepted, err := s.accepts(ctx, page, state)
	if err != nil {
		return false, err
	}
	if !accepted {
		return false, s.skipToEnd(ctx)
	}
	more = wire.PageFull(page, livePage)
	if len(page) > 0 && page[0].ID == s.top {
		page = page[1:]
	}
	for i := range page {
		page[i].Fields = wire.HideReserved(page[i].Fields)
	}
	if len(page) > 0 {
		s.add(page, token)
		s.lastEntry, s.lastCommit = s.top.Entry(), s.top.Entry()
	}
	return more, nil
}

// accepts reports whether page, which was read from s.top (inclusive), contains exactly the next
// records of the log.
func (s *followedStream) accepts(ctx context.Context, page []evtlog.Record, state redislog.State) (bool, error) {
	if !s.continuesIn(state) || s.top.Less(state.ArchiveOnly()) {
		return false, nil
	}
	if state.Settings.Commit && slices.ContainsFunc(page, logreader.TooLargeToArchive) {
		return false, nil
	}
	// Trims remove the oldest records first, and never pass the published watermark.
	containsTop := len(page) > 0 && page[0].ID == s.top
	if containsTop || state.Published == s.top && !s.top.IsZero() {
		return true, nil
	}
	return s.nothingRemovedAboveTop(ctx, state)
}

// nothingRemovedAboveTop reports whether it is certain that no record above s.top has left Redis. The
// check takes several round trips, but without it every follower would read the log whenever a
// stream that is empty in Redis receives a record.
func (s *followedStream) nothingRemovedAboveTop(ctx context.Context, state redislog.State) (bool, error) {
	if !state.Ready() || s.top.Less(state.Trimmed) { // without an epoch, a deletion leaves no evidence
		return false, nil
	}
	removed, err := s.redis.Removed(ctx)
	if err != nil {
		return false, err
	}
	after, err := s.redis.Epoch().State(ctx)
	if err != nil {
		return false, err
	}
	return after.Continues(state) && !s.top.Less(removed), nil
}
