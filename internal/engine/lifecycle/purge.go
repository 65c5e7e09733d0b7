package lifecycle

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/storage/tier"
	"github.com/evtlog/evtlog/internal/storage/tombstone"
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

// batches groups keys by the ID up to which they are erased.
type batches map[evtid.ID][]string

// purged is the result of a purge.
type purged struct {
	records int
	// unarchivable lists the entries that remain in Redis (see [UnarchivableError]).
	unarchivable []string
}

// purge removes archived records from all tiers and from the copies of consumer groups. matches must select
// the records of the keys.
func (e *erasure) purge(ctx context.Context, keys batches, matches func(evtlog.Record) bool) (result purged, err error) {
	result.unarchivable, err = e.eraseFromRedis(ctx, matches)
	if err != nil {
		return result, err
	}
	if err := e.Redis.KeyIndex().Drop(ctx); err != nil { // the index still contains the erased keys
		return result, err
	}
	if err := e.restorePending(ctx); err != nil {
		return result, err
	}
	for through, batch := range keys {
		n, err := e.purgeArchive(ctx, through, batch)
		result.records += n
		if err != nil {
			return result, err
		}
	}
	return result, e.eraseCopies(ctx, matches)
}

// purgeArchive removes the keys' snapshots, and then their records in the archive and the bucket. In the
// opposite order, a crash could leave the snapshot of a key that purgeSet no longer finds.
func (e *erasure) purgeArchive(ctx context.Context, through evtid.ID, keys []string) (int, error) {
	if len(keys) == 0 {
		return 0, nil
	}
	if e.Snapshots != nil {
		end, err := e.Snapshots.BeginErase(ctx, e.name(), keys)
		if err != nil {
			return 0, err
		}
		defer end()
	}
	if err := e.eraseRedisSnapshots(ctx, keys); err != nil {
		return 0, err
	}
	n, err := e.bucket.Erase(ctx, e.name(), through, keys...)
	if err != nil {
		return n, err
	}
	return n, e.eraseRedisSnapshots(ctx, keys) // this also makes views start again
}

func (s Stream) eraseRedisSnapshots(ctx context.Context, keys []string) error {
	if s.name().IsDead() {
		return nil
	}
	return s.Redis.Snapshots().Erase(ctx, keys)
}

// PurgeRevived removes erased records from an older copy of Redis, which a recovery in the given state has
// rolled back. It removes all snapshots, because a tombstone does not reveal its key. It uses only s.Redis.
func (s Stream) PurgeRevived(ctx context.Context, in redislog.State, erased tombstone.Set) error {
	ids, _, err := s.findInRedis(ctx, erased.Covers)
	if err != nil {
		return err
	}
	if err := s.Redis.Epoch().DeleteRevived(ctx, in, ids); err != nil {
		return err
	}
	if err := s.Redis.KeyIndex().Drop(ctx); err != nil {
		return err
	}
	if err := s.eraseCopies(ctx, erased.Covers); err != nil {
		return err
	}
	return s.Redis.Snapshots().EraseAll(ctx)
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
	for {
		writing, err := s.Redis.GroupCopies().WritesDeadLetter(ctx, c)
		if err != nil {
			return err
		}
		if !writing {
			return nil
		}
		if err := supervise.Wait(ctx, pollInterval); err != nil {
			return err
		}
	}
}

// eraseFromRedis removes the matching records from Redis, which must be archived. It returns the
// matching entries that remain because they cannot be archived.
func (s Stream) eraseFromRedis(ctx context.Context, matches func(evtlog.Record) bool) (unarchivable []string, err error) {
	ids, unarchivable, err := s.findInRedis(ctx, matches)
	if err != nil {
		return nil, err
	}
	if len(ids) == 0 {
		return unarchivable, nil
	}
	if err := s.trimErased(ctx, ids); err != nil {
		return nil, err
	}
	left, unarchivable, err := s.findInRedis(ctx, matches)
	if len(left) > 0 {
		return nil, fmt.Errorf("record %s cannot be trimmed from Redis yet; run evtlog doctor, and erase again", left[0])
	}
	return unarchivable, err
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
