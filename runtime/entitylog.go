package runtime

import (
	"context"
	"errors"
	"iter"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/entitylog"
	"github.com/evtlog/evtlog/internal/redislog"
	"github.com/evtlog/evtlog/internal/staleness"
	"github.com/evtlog/evtlog/internal/supervise"
)

// EntityLog connects package entity to a stream. A program calls entity.Start instead.
func EntityLog(s *Stream) entitylog.Log { return &entityLog{stream: s} }

// entityLog implements [entitylog.Log], which documents its methods.
type entityLog struct {
	stream   *Stream
	removals atomic.Pointer[stampedRemovals]
}

type stampedRemovals struct {
	entitylog.Removals
	stamp staleness.Stamp
}

func (l *entityLog) Name() evtlog.StreamName { return l.stream.name }

func (l *entityLog) Logger() *slog.Logger { return l.stream.rt.cfg.Logger }

func (l *entityLog) Expire() time.Duration { return l.stream.cfg.Expire }

func (l *entityLog) Start(ctx context.Context, spec supervise.Spec) (*supervise.Component, error) {
	if err := l.stream.writable("entities"); err != nil {
		return nil, err
	}
	started, err := l.stream.node.Start(ctx, spec)
	if err != nil {
		return nil, errors.Join(err, abort(ctx, started...))
	}
	return started[0], nil
}

func (l *entityLog) Append(ctx context.Context, key string, last evtlog.ID, requestID string, records []evtlog.Record) (id evtlog.ID, repeated bool, err error) {
	guard := evtlog.Guard{IfLast: &last, IdempotencyKey: requestID}
	return l.stream.sendAtomic(ctx, &redislog.Atomic{Guard: guard, Key: key, Records: records, AnyRecords: true})
}

// FindRequest is an append whose IfLast cannot hold. So it restores the idempotency keys as every append does,
// and it cannot overtake an uncertain one.
func (l *entityLog) FindRequest(ctx context.Context, key, requestID string) (found bool, last evtlog.ID, err error) {
	record := evtlog.Record{Fields: []evtlog.Field{evtlog.F(evtlog.KeyField, key)}}
	_, found, err = l.Append(ctx, key, evtid.Max, requestID, []evtlog.Record{record})
	if conflict, ok := errors.AsType[*evtlog.ConflictError](err); ok {
		return false, conflict.Last, nil
	}
	return found, evtlog.ID{}, err
}

func (l *entityLog) WaitCommitted(ctx context.Context, id evtlog.ID) error {
	if l.stream.cfg.Durability != Commit {
		return nil
	}
	return l.stream.WaitArchived(ctx, id)
}

func (l *entityLog) Last(ctx context.Context, key string) (evtlog.ID, error) {
	return l.stream.Key(key).Last(ctx)
}

func (l *entityLog) Read(ctx context.Context, key string, w evtlog.Window) iter.Seq2[evtlog.Record, error] {
	return l.stream.Key(key).Read(ctx, w)
}

func (l *entityLog) Removals(ctx context.Context) (entitylog.Removals, error) {
	if known := l.removals.Load(); known != nil && known.stamp.Fresh() {
		return known.Removals, nil
	}
	stamp := l.stream.rt.copies.Stamp()
	erasures, err := l.stream.redis.Erasures(ctx)
	if err != nil {
		return entitylog.Removals{}, err
	}
	through, err := l.removedThrough(ctx)
	if err != nil {
		return entitylog.Removals{}, err
	}
	removals := entitylog.Removals{Erasures: erasures, Through: through}
	l.removals.Store(&stampedRemovals{removals, stamp})
	return removals, nil
}

// removedThrough returns [entitylog.Removals.Through]. It does not ask the archive, which may be away.
func (l *entityLog) removedThrough(ctx context.Context) (evtid.ID, error) {
	s := l.stream
	if s.archive == nil {
		return s.redis.Removed(ctx)
	}
	if s.cfg.Expire == 0 {
		return evtid.ID{}, nil
	}
	now, err := s.redis.Time(ctx)
	expired, _ := evtid.Before(now.Add(-s.cfg.Expire)) // zero if that is before all ids
	return expired, err
}

func (l *entityLog) Snapshot(ctx context.Context, key string) ([]byte, error) {
	return l.stream.redis.Snapshot(ctx, key)
}

func (l *entityLog) SetSnapshot(ctx context.Context, key, data, erasures string, life time.Duration) error {
	return l.stream.redis.SetSnapshot(ctx, key, data, erasures, life)
}
