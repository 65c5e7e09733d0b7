package operation

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/tier"
	"github.com/evtlog/evtlog/runtime"
)

// Tiers summarizes what Redis, the archive and the bucket store for a stream.
type Tiers struct {
	Stream evtlog.StreamName `json:"stream"`
	// RedisRecords counts the records in Redis, and Objects the objects in the bucket.
	RedisRecords int64     `json:"redis_records"`
	Groups       int64     `json:"groups"`
	Watermark    evtlog.ID `json:"watermark"`
	Objects      int       `json:"objects"`
}

// readTiers summarizes the stream. It returns a not-found error if no tier contains the stream or
// its dead letters.
func readTiers(ctx context.Context, s *runtime.Stream) (Tiers, error) {
	info, err := s.Admin().Info(ctx)
	if err != nil {
		return Tiers{}, err
	}
	dead, err := s.Dead().Admin().Info(ctx)
	if err != nil {
		return Tiers{}, err
	}
	w, err := s.Admin().Watermark(ctx)
	if err != nil {
		return Tiers{}, err
	}
	stored, err := s.Admin().Bucket(ctx)
	if err != nil {
		return Tiers{}, err
	}
	if !info.Exists && !dead.Exists && w.IsZero() && stored.Objects == 0 {
		if err := checkCreated(ctx, s); err != nil {
			return Tiers{}, err
		}
	}
	return Tiers{Stream: s.Name(), RedisRecords: info.Length, Groups: info.Groups, Watermark: cmp.Or(w, info.Archived), Objects: stored.Objects}, nil
}

// DeleteStream deletes a stream from all tiers and returns a summary of what they stored. See
// [runtime.Stream.Delete].
type DeleteStream struct {
	Stream evtlog.StreamName
	DryRun bool
}

// Needs implements [Request].
func (op DeleteStream) Needs() Permission { return Remove.unlessDryRun(op.DryRun) }

// Run implements [Operation].
func (op DeleteStream) Run(ctx context.Context, sys *System) (Tiers, error) {
	return withStream(ctx, sys, op.Stream, func(s *runtime.Stream) (Tiers, error) {
		if sys.Delete == nil && sys.isServed(op.Stream) {
			return Tiers{}, &evtlog.ConfigError{
				Field: "stream", Value: string(op.Stream), Reason: "cannot delete a stream that the running program has open",
				Hint: "stop the program first, or call Stream.Delete in the program",
			}
		}
		if err := sys.RestoreGroups(ctx, s); err != nil {
			return Tiers{}, err
		}
		tiers, err := readTiers(ctx, s)
		switch {
		case err != nil:
			return tiers, err
		case op.DryRun:
			return tiers, nil
		case s == sys.servedStream(op.Stream):
			return tiers, sys.Delete(ctx, s)
		}
		return tiers, s.Delete(ctx)
	})
}

// Erase removes the records and dead letters with the given keys, and returns their total number.
// Keys must not contain duplicates. See [runtime.Stream.Erase].
type Erase struct {
	Stream evtlog.StreamName
	Keys   []Key
	DryRun bool
}

// Needs implements [Request].
func (op Erase) Needs() Permission { return Remove.unlessDryRun(op.DryRun) }

// Run implements [Operation].
func (op Erase) Run(ctx context.Context, sys *System) (int, error) {
	keys := make([]string, len(op.Keys))
	for i, key := range op.Keys {
		keys[i] = string(key)
	}
	return withStream(ctx, sys, op.Stream, func(s *runtime.Stream) (int, error) {
		tiers, err := readTiers(ctx, s)
		if err != nil {
			return 0, err
		}
		if tiers.Objects == 0 && !sys.StoresMatch {
			sys.warnings.add("the bucket contains no objects of %s yet, and erasing moves records into it; make sure that your programs use the same bucket", s.Name())
		}
		if op.DryRun {
			sys.prepareCount(ctx, s)
			return sys.previewErase(ctx, s, keys)
		}
		return s.Erase(ctx, keys...)
	})
}

// countTimeout limits how long a dry run waits for the archive.
const countTimeout = 10 * time.Second

// prepareCount waits until reads return all records in Redis, or adds a warning. With
// [runtime.Commit] durability, reads omit unarchived records, which an erasure or a trim would
// still remove.
func (sys *System) prepareCount(ctx context.Context, s *runtime.Stream) {
	ctx, cancel := context.WithTimeout(ctx, countTimeout)
	defer cancel()
	if err := awaitReadable(ctx, s); err != nil {
		sys.warnings.add("the count may omit records of %s that are not archived yet: %v", s.Name(), err)
	}
}

func awaitReadable(ctx context.Context, s *runtime.Stream) error {
	info, err := s.Admin().Info(ctx)
	if err != nil {
		return err
	}
	end, err := s.Admin().End(ctx)
	if err != nil {
		return err
	}
	if end.Less(info.Newest) {
		return s.WaitArchived(ctx, info.Newest)
	}
	return nil
}

// previewErase counts the records and dead letters of keys, and warns of the groups that still need the records.
func (sys *System) previewErase(ctx context.Context, stream *runtime.Stream, keys []string) (int, error) {
	records, err := recordsOfKeys(ctx, stream, keys)
	if err != nil {
		return 0, err
	}
	total := len(records)
	for dead, err := range stream.Admin().DeadStreams(ctx) {
		if err != nil {
			return 0, err
		}
		letters, err := recordsOfKeys(ctx, dead, keys)
		if err != nil {
			return 0, err
		}
		total += len(letters)
	}
	sys.warnOfUnhandled(ctx, stream, records)
	return total, nil
}

func (sys *System) warnOfUnhandled(ctx context.Context, s *runtime.Stream, records []evtlog.ID) {
	if len(records) == 0 || s.Admin().Archive() == nil || s.Name().IsDead() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, countTimeout)
	defer cancel()
	needs, err := runtime.Unstable{}.Needs(ctx, s)
	if err != nil {
		sys.warnings.add("cannot check whether the groups of %s have handled the records: %v", s.Name(), err)
		return
	}
	unhandled := needs.Unhandled(records)
	for _, group := range slices.Sorted(maps.Keys(unhandled)) {
		sys.warnings.add("group %s has not handled %d of the records, and would never receive them; let the group catch up and retry its dead letters first", group, unhandled[group])
	}
}

func recordsOfKeys(ctx context.Context, s *runtime.Stream, keys []string) (ids []evtlog.ID, err error) {
	for _, key := range keys {
		ids, err = appendIDs(ctx, ids, s.Key(key), evtlog.ID{})
		if err != nil {
			return nil, err
		}
	}
	return ids, nil
}

// appendIDs appends the IDs of a key's records that follow the ID after, skipping over gaps of lost records.
func appendIDs(ctx context.Context, ids []evtlog.ID, key *runtime.Key, after evtlog.ID) ([]evtlog.ID, error) {
	for r, err := range key.Read(ctx, evtlog.Window{After: after}) {
		if gap := tier.AsGap(err); gap != nil {
			return appendIDs(ctx, ids, key, gap.To)
		}
		if err != nil {
			return nil, err
		}
		ids = append(ids, r.ID)
	}
	return ids, nil
}

// Trim removes older records from Redis and returns their number. See [runtime.Stream.Trim].
type Trim struct {
	Stream evtlog.StreamName
	// KeepLast and KeepFor select the records that stay, by count or by age. Exactly one must be
	// positive.
	KeepLast int64
	KeepFor  time.Duration
	// NoArchive confirms that the stream has no archive, so that trimming deletes the records
	// permanently.
	NoArchive bool
	DryRun    bool
}

// Needs implements [Request].
func (op Trim) Needs() Permission { return Remove.unlessDryRun(op.DryRun) }

// Run implements [Operation].
func (op Trim) Run(ctx context.Context, sys *System) (trimmed int64, err error) {
	// Only a writer may trim a stream without an archive.
	isWriter := sys.Archive == nil && op.NoArchive && !op.DryRun
	err = sys.visit(ctx, runtime.StreamConfig{Name: op.Stream, ReadOnly: !isWriter, Archive: sys.Archive}, anyServed, func(s *runtime.Stream) (err error) {
		trimmed, err = op.trim(ctx, sys, s)
		return err
	})
	return trimmed, err
}

func (op Trim) trim(ctx context.Context, sys *System, s *runtime.Stream) (int64, error) {
	tiers, err := readTiers(ctx, s)
	if err != nil {
		return 0, err
	}
	if err := op.checkArchive(s.Admin().Archive() != nil, tiers.Watermark); err != nil {
		return 0, err
	}
	keep := evtlog.Keep{Last: op.KeepLast, For: op.KeepFor}
	if op.DryRun {
		if keep.Last == 0 { // only a count by age reads records
			sys.prepareCount(ctx, s)
		}
		return countTrimmable(ctx, s, keep)
	}
	trimmed, err := s.Trim(ctx, keep)
	if err != nil {
		return trimmed, fmt.Errorf("trim stopped after removing %d records: %w", trimmed, err)
	}
	return trimmed, nil
}

// checkArchive returns an error unless the stream's archive is available, or the stream was never
// archived and NoArchive confirms this.
func (op Trim) checkArchive(hasArchive bool, archived evtlog.ID) error {
	reject := func(reason, hint string) error {
		return &evtlog.ConfigError{Field: "stream", Value: string(op.Stream), Reason: reason, Hint: hint}
	}
	switch {
	case hasArchive && op.NoArchive:
		return reject("the stream has an archive", "omit --no-archive")
	case !hasArchive && !archived.IsZero():
		return reject("the stream is archived up to "+archived.String(), "specify its archive instead of --no-archive")
	case !hasArchive && !op.NoArchive:
		return reject("the stream has no archive, so trimming deletes records permanently", "add --no-archive to confirm")
	}
	return nil
}

// countTrimmable counts the records that a trim with keep would remove. Ages are measured with the
// local clock.
func countTrimmable(ctx context.Context, s *runtime.Stream, keep evtlog.Keep) (n int64, err error) {
	info, err := s.Admin().Info(ctx)
	if err != nil {
		return 0, err
	}
	if info.Length == 0 {
		return 0, nil
	}
	if keep.Last > 0 {
		return max(0, info.Length-keep.Last), nil
	}
	oldestKept := time.Now().Add(-keep.For)
	if !info.First.Time().Before(oldestKept) {
		return 0, nil
	}
	to, err := evtid.Before(oldestKept)
	if err != nil {
		return 0, err
	}
	if to.Less(info.First) {
		return 0, nil
	}
	for _, err := range s.Read(ctx, evtlog.Window{After: info.First.Prev(), To: to}) {
		if err != nil {
			return n, err
		}
		n++
	}
	return n, nil
}
