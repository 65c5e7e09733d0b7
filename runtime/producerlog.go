package runtime

import (
	"context"
	"errors"
	"fmt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/codec/producer"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// producerLog implements [producer.Log], which documents its methods.
type producerLog struct{ log Log }

// prepare builds the atomic append for one part of a batch. rest contains the records of the later
// parts.
func (l producerLog) prepare(precondition evtlog.Precondition, records, rest [][]evtlog.Field) (*Stream, *redislog.AtomicRequest, error) {
	s, key, err := l.log.scope()
	if err == nil && key != "" {
		err = s.Key(key).checkAll(records)
	}
	if err != nil {
		return nil, nil, err
	}
	a := newAtomic(key, precondition, records)
	for _, fields := range rest {
		a.Rest = append(a.Rest, evtlog.Record{Fields: fields})
	}
	return s, a, s.checkWritable("append to")
}

func (l producerLog) AppendConditional(ctx context.Context, precondition evtlog.Precondition, records, rest [][]evtlog.Field) (id evtlog.ID, duplicate bool, err error) {
	s, a, err := l.prepare(precondition, records, rest)
	if err != nil {
		return evtlog.ID{}, false, err
	}
	return s.sendConditional(ctx, a)
}

func (l producerLog) Append(ctx context.Context, part producer.Part, records, rest [][]evtlog.Field) (id evtlog.ID, duplicate bool, err error) {
	s, a, err := l.prepare(evtlog.Precondition{IdempotencyKey: part.IdempotencyKey()}, records, rest)
	if err != nil {
		return evtlog.ID{}, false, err
	}
	a.Part = &part
	result, err := s.sendAtomic(ctx, a)
	if unexpected, ok := errors.AsType[*producer.StateError](err); ok {
		if err := s.setRecent(ctx, &unexpected.State); err != nil {
			return evtlog.ID{}, false, err
		}
	}
	return result.ID, result.Duplicate, err
}

func (l producerLog) State(ctx context.Context, name string) (producer.State, error) {
	s, key, err := l.log.scope()
	if err != nil {
		return producer.State{}, err
	}
	var epoch string
	if s.redis.IsArchived() {
		ready, err := s.recovery.AwaitReadable(ctx)
		if err != nil {
			return producer.State{}, err
		}
		epoch = ready.Epoch
	}
	state, err := s.redis.Producer(ctx, wire.ProducerHash(key, name))
	if err != nil {
		return producer.State{}, err
	}
	if err := s.confirmNewest(ctx, state.Last, epoch); err != nil { // the client treats the state as an acknowledgement
		return producer.State{}, fmt.Errorf("cannot read the state of producer %q in %s: %w", name, s.name, err)
	}
	err = s.setRecent(ctx, &state)
	return state, err
}

// setRecent sets [producer.State.Recent]. It uses the Redis clock, on which record IDs are based.
func (s *Stream) setRecent(ctx context.Context, state *producer.State) error {
	if state.Next == nil {
		return nil
	}
	now, err := s.redis.Time(ctx)
	if err != nil {
		return err
	}
	if _, err := s.includeAcknowledged(ctx); err != nil {
		return err
	}
	stream, err := s.redis.State(ctx)
	state.Recent = now.Sub(state.Last.Time()) < s.idempotencyWindow() && stream.RolledBack.Less(state.Last)
	return err
}
