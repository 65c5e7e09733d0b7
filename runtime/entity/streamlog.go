package entity

import (
	"context"
	"errors"
	"iter"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/confirmation"
	"github.com/evtlog/evtlog/internal/engine/entitylog"
	"github.com/evtlog/evtlog/internal/engine/logreader"
	"github.com/evtlog/evtlog/internal/engine/staleness"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

func newStreamLog(s *entitylog.Parts) entitylog.Log {
	return &streamLog{snapshotStorage: newSnapshotStorage(s), stream: s, reading: make(chan struct{}, 1)}
}

// streamLog implements [entitylog.Log], which documents its methods.
type streamLog struct {
	snapshotStorage
	stream     *entitylog.Parts
	removals   atomic.Pointer[cachedRemovals]
	tombstones atomic.Pointer[openTombstones]
	// reading is a cancellable lock that lets only one entity at a time refresh removals.
	reading chan struct{}
	// uncertain counts the appends with an uncertain outcome, of which the first settled have ended.
	uncertain, settled atomic.Int64
}

type cachedRemovals struct {
	entitylog.Removals
	token staleness.Token
}

func (r *cachedRemovals) fresh() bool { return r != nil && r.token.Fresh() }

func (l *streamLog) Name() evtlog.StreamName { return l.stream.Name }

func (l *streamLog) Logger() *slog.Logger { return l.stream.Logger }

func (l *streamLog) Now() time.Time { return l.stream.Now() }

func (l *streamLog) ReplayCheck() func(error) { return l.stream.ReplayCheck }

func (l *streamLog) Append(ctx context.Context, key string, last entitylog.LastRecord, records []evtlog.Record) error {
	a := &redislog.AtomicRequest{Precondition: evtlog.Precondition{IfLast: &last.ID}, Key: key, ReadThrough: last.ReadThrough, Records: records}
	if l.stream.Archive != nil && last.ID != evtid.Max { // SettleAppends expects a conflict
		a.IfTombstones = &last.Tombstones
	}
	_, _, err := l.stream.Runtime.AppendAtomic(ctx, a)
	if errors.Is(err, redislog.ErrNewTombstones) {
		l.removals.Store(nil)
	}
	if _, ok := errors.AsType[*evtlog.UncertainError](err); ok {
		l.uncertain.Add(1)
	}
	return err
}

// SettleAppends sends an append whose IfLast can never hold, because every append waits for the earlier ones.
func (l *streamLog) SettleAppends(ctx context.Context, key string) error {
	uncertain := l.uncertain.Load()
	if uncertain == l.settled.Load() {
		return nil
	}
	record := evtlog.Record{Fields: []evtlog.Field{evtlog.F(evtlog.KeyField, key)}}
	err := l.Append(ctx, key, entitylog.LastRecord{ID: evtid.Max}, []evtlog.Record{record})
	if !errors.Is(err, evtlog.ErrConflict) {
		return err
	}
	l.settled.Store(uncertain)
	return nil
}

func (l *streamLog) WaitCommitted(ctx context.Context, id evtlog.ID) (lost bool, err error) {
	if !l.stream.Waiters.AppendsWait {
		return false, nil
	}
	err = l.stream.Waiters.AwaitOne(ctx, id)
	if confirmation.IsLost(err) {
		return true, nil
	}
	return false, err
}

// Last includes unarchived records, as Read does, because IfLast is compared with them. An entity calls
// WaitCommitted before it reveals its state.
func (l *streamLog) Last(ctx context.Context, key string) (evtlog.ID, error) {
	if _, err := l.stream.Waiters.IncludeAcknowledged(ctx); err != nil {
		return evtlog.ID{}, err
	}
	return logreader.LastID(ctx, l.stream.Reader.ReadKey, key)
}

func (l *streamLog) CommittedEnd(ctx context.Context) (evtlog.ID, error) {
	if !l.stream.Commit {
		return evtlog.ID{}, nil
	}
	return l.stream.Reader.Watermark(ctx)
}

func (l *streamLog) Sync(ctx context.Context) (epoch string, err error) {
	return l.stream.Waiters.IncludeAcknowledged(ctx)
}

func (l *streamLog) Read(ctx context.Context, key string, w evtlog.Window) iter.Seq2[evtlog.Record, error] {
	return l.stream.Reader.ReadKey(ctx, key, w)
}

func (l *streamLog) HasLost(ctx context.Context, key string, gap *evtlog.GapError) (bool, error) {
	if l.stream.Archive == nil {
		return false, nil
	}
	spans, err := l.stream.Archive.Spans(ctx, l.stream.Name, archive.Range{After: gap.After, To: gap.To, Key: key}, 1)
	return len(spans) > 0, err
}

// IsIndexed relies on the end of a span, which is a record of the key. Any other ID in a span may never have been archived.
func (l *streamLog) IsIndexed(ctx context.Context, key string, id, end evtlog.ID) (bool, error) {
	spans, err := l.stream.Archive.Spans(ctx, l.stream.Name, archive.Range{After: id.Prev(), AtLeast: end, Key: key}, 1)
	return len(spans) > 0 && spans[0].Last == id, err
}

func (l *streamLog) ReportBroken(ctx context.Context, report string) error {
	return l.stream.Redis.ReportBrokenEntities(ctx, report)
}

func (l *streamLog) VisibleEnd(ctx context.Context) (end evtlog.ID, epoch string, err error) {
	end, state, err := l.stream.Reader.VisibleEnd(ctx)
	return end, state.Epoch, err
}

func (l *streamLog) Removals(ctx context.Context) (entitylog.Removals, error) {
	if known := l.removals.Load(); known.fresh() {
		return known.Removals, nil
	}
	select {
	case l.reading <- struct{}{}:
		defer func() { <-l.reading }()
	case <-ctx.Done():
		return entitylog.Removals{}, context.Cause(ctx)
	}
	if known := l.removals.Load(); known.fresh() {
		return known.Removals, nil
	}
	token := l.stream.Copies.Token()
	erasures, err := l.erasures(ctx)
	if err != nil {
		return entitylog.Removals{}, err
	}
	through, err := l.removedThrough(ctx)
	if err != nil {
		return entitylog.Removals{}, err
	}
	tombstones, err := l.tombstoneVersion(ctx) // after erasures, so that an outdated version implies an outdated count
	if err != nil {
		return entitylog.Removals{}, err
	}
	removals := entitylog.Removals{Erasures: erasures, Tombstones: tombstones, Through: through}
	l.removals.Store(&cachedRemovals{removals, token.Renewed()})
	return removals, nil
}

// removedThrough returns [entitylog.Removals.Through].
func (l *streamLog) removedThrough(ctx context.Context) (evtid.ID, error) {
	if l.stream.Archive != nil {
		return evtid.ID{}, nil
	}
	return l.stream.Redis.Removed(ctx)
}

func (l *streamLog) CheckDeadlines() error {
	if l.stream.ExternalArchive {
		return &evtlog.ConfigError{Field: "ExternalArchive", Value: "true", Reason: "entities with a Deadline need access to the archive; set Archive instead"}
	}
	return nil
}

func (l *streamLog) WaitForCause(ctx context.Context, d evtlog.Delivery) error {
	source := l.stream.Runtime.OtherStream(d.Stream)
	if source == nil {
		return &evtlog.ConfigError{Field: "Delivery.Stream", Value: d.Stream.String(), Reason: "is not open in the runtime of the entities; open both streams in one runtime"}
	}
	if source.ExternalArchive || l.stream.ExternalArchive {
		return &evtlog.ConfigError{Field: "ExternalArchive", Value: "true", Reason: "DoFor must wait for the archive of both streams; set Archive instead"}
	}
	if d.Source == evtlog.Archived {
		return nil
	}
	return archiveVisible(ctx, source, d.ID)
}

func (l *streamLog) WaitForResult(ctx context.Context, id evtlog.ID) error {
	if id.IsZero() {
		return nil
	}
	return archiveVisible(ctx, l.stream, id)
}

// archiveVisible waits until a record that a user has seen is archived, if the stream has an archive.
func archiveVisible(ctx context.Context, s *entitylog.Parts, id evtlog.ID) error {
	revealsOnlyArchived := s.Commit
	if s.Archive == nil || revealsOnlyArchived {
		return nil
	}
	return s.Waiters.AwaitOne(ctx, id)
}
