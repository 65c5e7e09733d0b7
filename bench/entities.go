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
	// entity-wake measures the worst case, in which the next event would trigger a new snapshot.
	snapshotEvents, eventsAfterSnapshot = 100_000, 999
	wakes                               = 9
	activeEntities                      = 10_000
)

func entityBenchmarks() []benchmark {
	const byHand = "a mutex for each key and AppendAtomic"
	return asBenchmarks(
		comparison{
			name: "entity-hot", against: byHand, unit: "commands/s", target: atLeast(6),
			limit: measureLockedCommands(8_000, 1), product: measureEntityCommands(64_000, 1),
		},
		comparison{
			name: "entity-spread", against: byHand, unit: "commands/s", target: atLeast(0.75),
			limit: measureLockedCommands(64_000, spreadKeys), product: measureEntityCommands(64_000, spreadKeys),
		},
		comparison{
			name: "entity-wake", unit: "ms", target: atMost(20), product: measureEntityWake,
			metric: func(s sample) float64 { return s.p50 / 1000 },
		},
		comparison{
			name: "entity-memory", unit: "kB/entity", target: atMost(2), product: measureEntityMemory,
			metric: func(s sample) float64 { return s.perRecord(float64(s.bytes)) / 1000 },
		},
	)
}

// board is the entity state of these benchmarks, which simulate a game with one key per match.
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

// measureMoves measures n moves, which concurrent callers spread over the matches round-robin.
// newMove returns the function that makes one move. The first move of each match is an unmeasured
// warm-up, because the row entity-wake covers the cost of loading an entity.
func measureMoves(n, matches int, newMove func(context.Context, *runtime.Stream) (func(match int) error, error)) measurement {
	return func(ctx context.Context, e *env) (measured sample, err error) {
		_, err = e.withStream(ctx, func(log *runtime.Stream) (sample, error) {
			moveIn, err := newMove(ctx, log)
			if err != nil {
				return sample{}, err
			}
			var calls atomic.Int64
			next := func() error { return moveIn(int(calls.Add(1)) % matches) }
			if _, err := e.measureCalls(matches+entityCallers, entityCallers, next); err != nil {
				return sample{}, err
			}
			measured, err = e.measureCalls(e.scale(n), entityCallers, next)
			return sample{records: int(calls.Load())}, err
		})
		return measured, err
	}
}

func measureEntityCommands(n, matches int) measurement {
	keys := matchKeys(matches)
	return measureMoves(n, matches, func(ctx context.Context, log *runtime.Stream) (func(int) error, error) {
		boards, err := startBoards(ctx, log, 0)
		return func(match int) error {
			_, err := boards.Do(ctx, keys[match], move)
			return err
		}, err
	})
}

// lockedBoard is the baseline for entities: a state behind a mutex, with a conditional append for
// each move. Unlike an entity, it can neither rebuild its state nor share its key with other
// processes.
type lockedBoard struct {
	mu sync.Mutex
	board
	last evtlog.ID
}

func (b *lockedBoard) move(ctx context.Context, key *runtime.Key) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	events, _ := move(b.board) // move never fails
	record, err := moveTypes.Marshal(events[0])
	if err != nil {
		return err
	}
	b.last, _, err = key.AppendAtomic(ctx, evtlog.Precondition{IfLast: &b.last}, record)
	b.apply(events[0])
	return err
}

func measureLockedCommands(n, matches int) measurement {
	keys := matchKeys(matches)
	return measureMoves(n, matches, func(ctx context.Context, log *runtime.Stream) (func(int) error, error) {
		boards := make([]lockedBoard, matches)
		return func(match int) error { return boards[match].move(ctx, log.Key(keys[match])) }, nil
	})
}

// measureEntityWake measures the first call to an entity that is not in memory. The entity's events
// are both in Redis and in an archive file.
func measureEntityWake(ctx context.Context, e *env) (sample, error) {
	name, err := e.resetRedis(ctx)
	if err != nil {
		return sample{}, err
	}
	store, err := archivefile.Create(e.path(name + ".db"))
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
		latencies[i], err = timeWake(ctx, boards, events)
		if err != nil {
			return sample{}, err
		}
	}
	s := sample{records: wakes, note: fmt.Sprintf("%d events, %d of them after the snapshot", events, eventsAfterSnapshot)}
	return s.withLatencies(latencies), nil
}

// playTurns appends the given number of moves to match 0, using large commands to save time.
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

// timeWake evicts match 0 by loading match 1, and returns how long it takes to load match 0 again.
// The caller must have started boards with a MaxActive of 1.
func timeWake(ctx context.Context, boards *entity.Entities[board, any], turn int) (time.Duration, error) {
	if _, _, err := boards.State(ctx, matchKey(1)); err != nil {
		return 0, err
	}
	start := time.Now()
	b, _, err := boards.State(ctx, matchKey(0))
	if err != nil {
		return 0, err
	}
	if b.Turn != turn {
		return 0, fmt.Errorf("the match is at turn %d, not %d", b.Turn, turn)
	}
	return time.Since(start), nil
}

// measureEntityMemory measures the heap and stack memory of active entities. Each state occupies
// only eight bytes, so the result is the overhead of an entity.
func measureEntityMemory(ctx context.Context, e *env) (sample, error) {
	return e.withStream(ctx, func(log *runtime.Stream) (sample, error) {
		boards, err := startBoards(ctx, log, activeEntities)
		if err != nil {
			return sample{}, err
		}
		const callers = 16
		var calls atomic.Int64
		before := memoryInUse()
		_, err = e.measureCalls(activeEntities, callers, func() error {
			_, err := boards.Do(ctx, matchKey(int(calls.Add(1))), move)
			return err
		})
		return sample{records: activeEntities, bytes: uint64(memoryInUse() - before)}, err
	})
}
