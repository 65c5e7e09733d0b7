package main

import (
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/runtime"
)

var errNoMatch = errors.New("there is no such match; start a new one")

// matches has all matches in two streams, with the name of the match as the key. Spectators may
// read only the first one.
type matches struct {
	events, secrets *runtime.Stream
	running         sync.Map // name → match; only a cache
}

// match is the state after the record last.
type match struct {
	state
	last evtlog.ID
}

func openMatches(ctx context.Context, rt *runtime.Runtime) (ms *matches, err error) {
	ms = &matches{}
	// With Commit, an append returns once its records are on disk.
	cfg := runtime.StreamConfig{Name: "game/matches", Durability: runtime.Commit}
	if ms.events, err = rt.Open(ctx, cfg); err != nil {
		return nil, err
	}
	cfg.Name = "game/secrets"
	if ms.secrets, err = rt.Open(ctx, cfg); err != nil {
		return nil, err
	}
	_, err = ms.events.Group("prizes").Consume(ctx, evtlog.Typed(givePrize), runtime.ConsumerConfig{})
	return ms, err
}

// givePrize stands for work that players do not wait for. It may get an event twice, with the same d.ID.
func givePrize(ctx context.Context, d evtlog.Delivery, e event) error {
	if e.Type == "won" {
		slog.InfoContext(ctx, "prize", "player", e.Player, "match", d.Key(), "id", d.ID)
	}
	return nil
}

// start begins a match, and returns its name.
func (ms *matches) start(ctx context.Context) (string, error) {
	name := rand.Text()
	_, err := ms.secrets.Key(name).Append(ctx, evtlog.F("secret", newSecret()))
	return name, err
}

// guess plays one turn, and returns its events once they are on disk. It needs no lock: of two
// guesses at the same turn, one gets a conflict and is decided again. A repeat of the request
// has the same events, and appends nothing.
func (ms *matches) guess(ctx context.Context, request, name, player, code string) ([]event, error) {
	for {
		m, err := ms.load(ctx, name)
		if err != nil {
			return nil, err
		}
		events, err := m.decide(player, code)
		if err != nil {
			return nil, err
		}
		if err := ms.save(ctx, request, name, m, events); !errors.Is(err, evtlog.ErrConflict) {
			return events, err
		}
		ms.running.Delete(name)
	}
}

// save appends all events or none, if m is still the newest state of the match.
func (ms *matches) save(ctx context.Context, request, name string, m match, events []event) (err error) {
	var records [][]evtlog.Field
	for _, e := range events {
		data, err := evtlog.Marshal(e)
		if err != nil {
			return err
		}
		records = append(records, data)
		m.apply(e)
	}
	guard := evtlog.Guard{IfLast: &m.last, IdempotencyKey: request}
	m.last, _, err = ms.events.Key(name).AppendAtomic(ctx, guard, records...)
	if err != nil {
		return err
	}
	_, cached := ms.running.Swap(name, m)
	if !cached {
		time.AfterFunc(10*time.Minute, func() { ms.running.Delete(name) })
	}
	return nil
}

// load returns a match from memory, or rebuilds it. That reads only the records of its key.
func (ms *matches) load(ctx context.Context, name string) (m match, err error) {
	if cached, ok := ms.running.Load(name); ok {
		return cached.(match), nil
	}
	for rec, err := range ms.secrets.Key(name).Read(ctx, evtlog.Window{}) {
		if err != nil {
			return m, err
		}
		m.secret, _ = rec.Get("secret")
	}
	if m.secret == "" {
		return m, errNoMatch
	}
	for rec, err := range ms.events.Key(name).Read(ctx, evtlog.Window{}) {
		if err != nil {
			return m, err
		}
		var e event
		if err := rec.Unmarshal(&e); err != nil {
			return m, err
		}
		m.apply(e)
		m.last = rec.ID
	}
	return m, nil
}
