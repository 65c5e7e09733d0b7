package main

import (
	"context"
	"encoding/json"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"time"
)

// An eventStore is an embedded system that stores the events of commands.
type eventStore interface {
	// appendIf stores an event if the key is at the given version, and returns the new version. A
	// key without events is at version 0.
	appendIf(ctx context.Context, key string, version uint64, event []byte) (uint64, error)
	count(ctx context.Context) (int, error)
}

// moved must match the type of the same name in the bench command.
type moved struct {
	Turn   int    `json:"turn"`
	Player string `json:"player"`
}

// A match is the cheapest substitute for an entity: a state in memory, behind a mutex.
type match struct {
	mu      sync.Mutex
	key     string
	turn    int
	version uint64
}

func (m *match) move(ctx context.Context, store eventStore) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.turn++
	event, err := json.Marshal(moved{Turn: m.turn, Player: "ada"})
	if err != nil {
		return err
	}
	m.version, err = store.appendIf(ctx, m.key, m.version, event)
	return err
}

// measureCommands gives each key its first event, and then sends commands to random keys, first
// from concurrent callers and then from one caller. It must match commandLoad in the bench command.
func measureCommands(ctx context.Context, j job, store eventStore) (Result, error) {
	matches := make([]match, j.keys)
	err := distribute(j.keys, j.callers, func(_, n int) error {
		matches[n].key = "match-" + strconv.Itoa(n)
		return matches[n].move(ctx, store)
	})
	if err != nil {
		return Result{}, err
	}
	command := func() error { return matches[rand.IntN(j.keys)].move(ctx, store) }
	result, err := measureFor(j.concurrent, j.callers, command)
	if err != nil {
		return Result{}, err
	}
	solo, err := measureFor(j.solo, 1, command)
	if err != nil {
		return Result{}, err
	}
	result.SoloP50 = solo.P50
	stored, err := store.count(ctx)
	if err != nil {
		return Result{}, err
	}
	return result, checkStored(stored, j.keys+result.Records+solo.Records)
}

// measureFor repeats call in each of the concurrent callers until that caller has spent d.
func measureFor(d time.Duration, callers int, call func() error) (Result, error) {
	latencies := make([][]time.Duration, callers)
	result, err := measureFunc(0, nil, func() error {
		return distribute(callers, callers, func(caller, _ int) error {
			last := time.Now()
			end := last.Add(d)
			for last.Before(end) {
				if err := call(); err != nil {
					return err
				}
				now := time.Now()
				latencies[caller] = append(latencies[caller], now.Sub(last))
				last = now
			}
			return nil
		})
	})
	all := slices.Concat(latencies...)
	slices.Sort(all)
	result.Records = len(all)
	result.P50, result.P99 = percentile(all, 50), percentile(all, 99)
	return result, err
}
