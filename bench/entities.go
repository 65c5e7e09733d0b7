package main

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive/archivefile"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/entity"
)

const (
	entityCallers = 64
	spreadKeys    = 1000
	// The woken key has the most events after its snapshot that a key can have.
	snapshotEvents, eventsAfterSnapshot = 100_000, 999
	wakes                               = 9
	activeEntities                      = 10_000
)

func entityTests() []test {
	const byHand = "a mutex for each key and AppendAtomic"
	return asTests(
		comparison{
			name: "entity-hot", against: byHand, unit: "commands/s", target: atLeast(6),
			limit: commandsByHand(8_000, 1), product: entityCommands(64_000, 1),
		},
		comparison{
			name: "entity-spread", against: byHand, unit: "commands/s", target: atLeast(0.75),
			limit: commandsByHand(64_000, spreadKeys), product: entityCommands(64_000, spreadKeys),
		},
		comparison{
			name: "entity-wake", unit: "ms", target: atMost(20), product: entityWakes,
			of: func(s sample) float64 { return s.p50 / 1000 },
		},
		comparison{
			name: "entity-memory", unit: "kB/entity", target: atMost(2), product: entityMemory,
			of: func(s sample) float64 { return s.per(float64(s.bytes)) / 1000 },
		},
	)
}

// board is the state of a match.
type board struct{ Turn int }

type moved struct {
	Turn   int    `json:"turn"`
	Player string `json:"player"`
}

var moveTypes = evtlog.Types[any]{"moved": moved{}}

func (b *board) apply(event any) { b.Turn = event.(moved).Turn }

func move(b board) ([]any, error) { return []any{moved{Turn: b.Turn + 1, Player: "ada"}}, nil }

func startBoards(ctx context.Context, log *runtime.Stream, maxActive int) (*entity.Entities[board, any], error) {
	return entity.Start(ctx, log, entity.Config[board, any]{Apply: (*board).apply, Types: moveTypes, Snapshot: "1", MaxActive: maxActive})
}

func matchKeys(n int) []string {
	keys := make([]string, n)
	for i := range keys {
		keys[i] = matchKey(i)
	}
	return keys
}

// inMatches lets callers move in matches, one match after the other. newMove returns the function that moves in
// a match. The first move of each match is not measured: entity-wake is about that.
func inMatches(n, matches int, newMove func(context.Context, *runtime.Stream) (func(match int) error, error)) measurement {
	return func(ctx context.Context, e *env) (measured sample, err error) {
		_, err = e.onStream(ctx, func(log *runtime.Stream) (sample, error) {
			moveIn, err := newMove(ctx, log)
			if err != nil {
				return sample{}, err
			}
			var calls atomic.Int64
			next := func() error { return moveIn(int(calls.Add(1)) % matches) }
			if _, err := e.called(matches+entityCallers, entityCallers, next); err != nil {
				return sample{}, err
			}
			measured, err = e.called(e.scale(n), entityCallers, next)
			return sample{records: int(calls.Load())}, err
		})
		return measured, err
	}
}

func entityCommands(n, matches int) measurement {
	keys := matchKeys(matches)
	return inMatches(n, matches, func(ctx context.Context, log *runtime.Stream) (func(int) error, error) {
		boards, err := startBoards(ctx, log, 0)
		return func(match int) error {
			_, err := boards.Do(ctx, keys[match], move)
			return err
		}, err
	})
}

// lockedBoard is the least that a program needs in place of an entity. It cannot rebuild its state, or share its key.
type lockedBoard struct {
	mu sync.Mutex
	board
	last evtlog.ID
}

func (b *lockedBoard) move(ctx context.Context, key *runtime.Key) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	events, _ := move(b.board) // it never refuses
	record, err := moveTypes.Marshal(events[0])
	if err != nil {
		return err
	}
	b.last, _, err = key.AppendAtomic(ctx, evtlog.Precondition{IfLast: &b.last}, record)
	b.apply(events[0])
	return err
}

func commandsByHand(n, matches int) measurement {
	keys := matchKeys(matches)
	return inMatches(n, matches, func(ctx context.Context, log *runtime.Stream) (func(int) error, error) {
		boards := make([]lockedBoard, matches)
		return func(match int) error { return boards[match].move(ctx, log.Key(keys[match])) }, nil
	})
}

// entityWakes measures the first call of a key that is not in memory. Redis and an archive file have its events.
func entityWakes(ctx context.Context, e *env) (sample, error) {
	name, err := e.fresh(ctx)
	if err != nil {
		return sample{}, err
	}
	store, err := archivefile.Open(e.path(name + ".db"))
	if err != nil {
		return sample{}, err
	}
	defer store.Close()
	rt, log, err := e.start(ctx, fixture.Process{Streams: []runtime.StreamConfig{{Name: streamOf(name), Archive: store}}})
	if err != nil {
		return sample{}, err
	}
	defer e.stop(ctx, rt)
	boards, err := startBoards(ctx, log, 1)
	if err != nil {
		return sample{}, err
	}
	events := e.scale(snapshotEvents) + eventsAfterSnapshot
	if err := playTurns(ctx, boards, events); err != nil {
		return sample{}, err
	}
	if err := log.ArchiveAndTrim(ctx); err != nil {
		return sample{}, err
	}
	latencies := make([]time.Duration, wakes)
	for i := range latencies {
		latencies[i], err = wake(ctx, boards, events)
		if err != nil {
			return sample{}, err
		}
	}
	s := sample{records: wakes, note: fmt.Sprintf("%d events, %d of them after the snapshot", events, eventsAfterSnapshot)}
	return s.withLatencies(latencies), nil
}

// playTurns plays the first match, with many turns in each command.
func playTurns(ctx context.Context, boards *entity.Entities[board, any], turns int) error {
	events := make([]any, turns)
	for i := range events {
		events[i] = moved{Turn: i + 1, Player: "ada"}
	}
	for chunk := range slices.Chunk(events, 500) {
		if _, err := boards.Do(ctx, matchKey(0), func(board) ([]any, error) { return chunk, nil }); err != nil {
			return err
		}
	}
	return nil
}

// wake lets another match take the place of the first one, and returns how long the next call of that takes.
func wake(ctx context.Context, boards *entity.Entities[board, any], turn int) (time.Duration, error) {
	if _, _, err := boards.State(ctx, matchKey(1)); err != nil {
		return 0, err
	}
	start := time.Now()
	b, _, err := boards.State(ctx, matchKey(0))
	if err == nil && b.Turn != turn {
		err = fmt.Errorf("the match is at turn %d, not %d", b.Turn, turn)
	}
	return time.Since(start), err
}

// entityMemory measures the heap and the stacks that active entities keep. Their states have eight bytes.
func entityMemory(ctx context.Context, e *env) (sample, error) {
	return e.onStream(ctx, func(log *runtime.Stream) (sample, error) {
		boards, err := startBoards(ctx, log, activeEntities)
		if err != nil {
			return sample{}, err
		}
		const callers = 16
		var calls atomic.Int64
		before := memoryInUse()
		_, err = e.called(activeEntities, callers, func() error {
			_, err := boards.Do(ctx, matchKey(int(calls.Add(1))), move)
			return err
		})
		return sample{records: activeEntities, bytes: uint64(memoryInUse() - before)}, err
	})
}
