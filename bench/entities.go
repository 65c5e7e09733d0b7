package main

import (
	"context"
	"strconv"
	"sync"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/entity"
)

const entityCallers = 64

func hotEntityBenchmark() benchmark {
	return comparison{
		name: "entity-hot", against: "a mutex for each key and AppendAtomic", unit: "commands/s", target: atLeast(6),
		limit: measureLockedCommands(8_000), product: measureEntityCommands(64_000),
	}.asBenchmark()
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

func matchKey(n int) string { return "match-" + strconv.Itoa(n) }

func matchKeys(n int) []string {
	keys := make([]string, n)
	for i := range keys {
		keys[i] = matchKey(i)
	}
	return keys
}

// hotKey is the key that receives all commands of entity-hot.
const hotKey = "match-0"

// measureMoves measures n moves of concurrent callers, after one move of each caller as a warm-up.
// newMove returns the function that makes one move.
func measureMoves(n int, newMove func(context.Context, *runtime.Stream) (func() error, error)) measurement {
	return func(ctx context.Context, e *env) (measured sample, err error) {
		_, err = e.withStream(ctx, func(log *runtime.Stream) (sample, error) {
			next, err := newMove(ctx, log)
			if err != nil {
				return sample{}, err
			}
			if err := inParallel(entityCallers, func(int) error { return next() }); err != nil {
				return sample{}, err
			}
			measured, err = e.measureCalls(e.scale(n), entityCallers, next)
			return sample{records: entityCallers + measured.records}, err
		})
		return measured, err
	}
}

func measureEntityCommands(n int) measurement {
	return measureMoves(n, func(ctx context.Context, log *runtime.Stream) (func() error, error) {
		boards, err := entity.Start(ctx, log, entity.Config[board, any]{Apply: (*board).apply, Types: moveTypes, Version: "1"})
		return func() error {
			_, err := boards.Do(ctx, hotKey, move)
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

func measureLockedCommands(n int) measurement {
	return measureMoves(n, func(ctx context.Context, log *runtime.Stream) (func() error, error) {
		var b lockedBoard
		return func() error { return b.move(ctx, log.Key(hotKey)) }, nil
	})
}
