package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/storage/tier"
	"github.com/evtlog/evtlog/notice"
)

// UnarchivableError is returned when an erasure has removed everything except some entries that
// another Redis client wrote with an unsupported ID or size. The operator must delete those entries
// with XDEL.
type UnarchivableError struct {
	Stream evtlog.StreamName
	// Entries are the Redis entry IDs.
	Entries []string
}

// Error implements error.
func (e *UnarchivableError) Error() string {
	const maxNamed = 20
	return fmt.Sprintf("entries with these keys remain in Redis (%d in all), because evtlog does not support their ID or size; remove them with XDEL %s %s, and erase again",
		len(e.Entries), e.Stream.Key(), strings.Join(e.Entries[:min(len(e.Entries), maxNamed)], " "))
}

// Erase removes the records with the given keys from all tiers and from the copies that consumer
// groups hold, and returns the number of records. flush must archive the records that are in Redis.
// The caller must then erase the dead-letter stream, even after an [*UnarchivableError].
func (s Stream) Erase(ctx context.Context, keys []string, flush func(context.Context) error) (int, error) {
	b, ok := s.Archive.(tier.BucketArchive)
	if !ok {
		return 0, errors.New("erasure requires an archive with a bucket; configure a bucket, which can be a local directory (see docs/operate/history.md)")
	}
	wanted := map[string]bool{}
	for _, key := range keys {
		wanted[key] = true
	}
	matches := func(r evtlog.Record) bool { return wire.IsErasedWith(r, wanted) }
	if _, err := s.syncedWatermark(ctx); err != nil {
		return 0, err
	}
	if s.Snapshots != nil {
		end, err := s.Snapshots.BeginErase(ctx, s.name(), keys)
		if err != nil {
			return 0, err
		}
		defer end()
	}
	if _, err := s.eraseFromRedis(ctx, matches, flush); err != nil {
		return 0, err
	}
	if err := s.restorePending(ctx); err != nil {
		return 0, err
	}
	n, err := b.Erase(ctx, s.name(), keys...)
	if err != nil {
		return n, err
	}
	// Records that were appended in the meantime may have been erased from the archive too, so
	// remove them from Redis as well. In a data directory, they may first have to arrive there.
	if _, err := s.syncedWatermark(ctx); err != nil {
		return n, err
	}
	unarchivable, err := s.eraseFromRedis(ctx, matches, flush)
	if err != nil {
		return n, err
	}
	if !s.name().IsDead() {
		if err := s.Redis.Snapshots().Erase(ctx, keys); err != nil {
			return n, err
		}
	}
	if err := s.eraseCopies(ctx, matches); err != nil {
		return n, err
	}
	if len(unarchivable) > 0 {
		return n, &UnarchivableError{Stream: s.name(), Entries: unarchivable}
	}
	return n, nil
}

// restorePending restores the pending records that other Redis clients have removed. A consumer may still
// have such a record in memory, and eraseCopies can recognise it only by its fields.
func (s Stream) restorePending(ctx context.Context) error {
	for {
		state, err := s.Recovery.Sync(ctx)
		if err != nil {
			return err
		}
		if !state.Ready() {
			return nil
		}
		err = s.Redis.CatchUp().RestorePending(ctx, redislog.PendingRestore{
			In: state, Fetch: tier.Fetcher(s.Archive, s.name()), OnLost: func(l notice.Lost) { s.Observer.Emit(l) },
		})
		if !redislog.IsOutdated(err) {
			return err
		}
	}
}

// eraseCopies removes the copies of matching records from the groups' catch-up streams.
func (s Stream) eraseCopies(ctx context.Context, matches func(evtlog.Record) bool) error {
	if err := s.Redis.GroupCopies().RejectRunningFills(ctx); err != nil {
		return err
	}
	copies, err := s.Redis.GroupCopies().Matching(ctx, matches)
	if err != nil {
		return err
	}
	for _, c := range copies {
		if err := s.Redis.GroupCopies().Remove(ctx, c); err != nil {
			return err
		}
		if err := s.awaitDeadLetters(ctx, c); err != nil {
			return err
		}
	}
	return s.Redis.Groups().EraseFailures(ctx) // last, because a pending record can get a new error text
}

// awaitDeadLetters waits for dead letters that were already being appended when the copies were
// removed. The wait ends within five seconds, even if the consumer has crashed.
func (s Stream) awaitDeadLetters(ctx context.Context, c redislog.Copies) error {
	const poll = 10 * time.Millisecond
	for {
		writing, err := s.Redis.GroupCopies().WritesDeadLetter(ctx, c)
		if err != nil {
			return err
		}
		if !writing {
			return nil
		}
		if err := supervise.Wait(ctx, poll); err != nil {
			return err
		}
	}
}

// eraseFromRedis archives the matching records and then removes them from Redis. It returns the
// matching entries that remain because they cannot be archived.
func (s Stream) eraseFromRedis(ctx context.Context, matches func(evtlog.Record) bool, flush func(context.Context) error) (unarchivable []string, err error) {
	ids, unarchivable, err := s.findInRedis(ctx, matches)
	if err != nil {
		return nil, err
	}
	if len(ids) > 0 {
		if err := flush(ctx); err != nil {
			return nil, err
		}
		if err := s.trimErased(ctx, ids); err != nil {
			return nil, err
		}
		var left []evtid.ID
		left, unarchivable, err = s.findInRedis(ctx, matches)
		if err != nil {
			return nil, err
		}
		if len(left) > 0 && !ids[len(ids)-1].Less(left[0]) {
			return nil, fmt.Errorf("record %s cannot be trimmed from Redis yet; run evtlog doctor, and erase again", left[0])
		}
	}
	return unarchivable, s.Redis.KeyIndex().Drop(ctx) // the index still contains the erased keys
}

// findInRedis returns the IDs of the matching records, oldest first, and the matching entries that
// cannot be archived.
func (s Stream) findInRedis(ctx context.Context, matches func(evtlog.Record) bool) (ids []evtid.ID, unarchivable []string, err error) {
	found, err := s.Redis.Find(ctx, matches)
	for _, m := range found {
		if m.Archivable {
			ids = append(ids, m.ID)
		} else {
			unarchivable = append(unarchivable, m.Entry)
		}
	}
	return ids, unarchivable, err
}

// trimErased removes the given records from Redis, as far as they are archived. It retries if the
// watermark or the epoch changes concurrently.
func (s Stream) trimErased(ctx context.Context, ids []evtid.ID) error {
	for {
		published, err := s.syncedWatermark(ctx)
		if err != nil {
			return err
		}
		archived := slices.DeleteFunc(slices.Clone(ids), published.Less)
		if len(archived) == 0 {
			return nil
		}
		res, err := s.Redis.TrimErased(ctx, archived, published)
		s.reportTrim(res)
		if !redislog.IsOutdated(err) {
			return err
		}
	}
}
