package main

import (
	"context"
	"log/slog"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/entity"
)

// game is Codemojex on a runtime. Any number of servers can run it on the same log.
type game struct {
	rt      *runtime.Runtime
	log     *runtime.Stream
	rounds  *entity.Entities[round, event]     // an actor for each round
	inboxes *entity.Entities[message, message] // an actor for each player
}

// startGame starts a game whose rounds last for length. It ends with rt.
func startGame(ctx context.Context, rt *runtime.Runtime, length time.Duration) (*game, error) {
	// With Commit, a call returns once its events are on disk. Redis keeps only the newest ones.
	cfg := runtime.StreamConfig{Name: "codemojex/rounds", Durability: runtime.Commit, Retention: evtlog.KeepLast(1000)}
	log, err := rt.Open(ctx, cfg)
	if err != nil {
		return nil, err
	}
	rounds, err := entity.Start(ctx, log, entity.Config[round, event]{Apply: (*round).apply, Types: events})
	if err != nil {
		return nil, err
	}
	cfg.Name = "codemojex/inboxes"
	mail, err := rt.Open(ctx, cfg)
	if err != nil {
		return nil, err
	}
	inboxes, err := entity.Start(ctx, mail, entity.Config[message, message]{Apply: (*message).replace})
	if err != nil {
		return nil, err
	}
	g := &game{rt: rt, log: log, rounds: rounds, inboxes: inboxes}

	// These groups never give up on a record, and take over from a dead server after MinIdle.
	group := runtime.ConsumerConfig{MaxDeliveries: -1, MinIdle: 3 * time.Second}
	if _, err := log.Group("notify").Consume(ctx, events.Handler(g.notify), group); err != nil {
		return nil, err
	}
	group.Delay = length // the clock of every round; it survives a crash
	_, err = log.Group("settle").Consume(ctx, events.Handler(g.settle), group)
	return g, err
}

// open begins a round, unless it has begun.
func (g *game) open(ctx context.Context, name string) error {
	written, err := g.rounds.Do(ctx, name, round.open)
	g.announce(ctx, name, written...)
	return err
}

// guess scores a guess, appends it and announces it. If the player sends it again, it counts once.
func (g *game) guess(ctx context.Context, name, player, code string) error {
	written, _, err := g.rounds.DoOnce(ctx, name, player+" "+code, func(r round) ([]event, error) {
		return r.guess(player, code)
	})
	g.announce(ctx, name, written...)
	return err
}

// settle gets each event when it is as old as a round is long. An opening of that age ends its round.
func (g *game) settle(ctx context.Context, d evtlog.Delivery, e event) error {
	if _, ok := e.(opened); !ok {
		return nil
	}
	written, err := g.rounds.Do(ctx, d.Key(), round.timeOut)
	g.announce(ctx, d.Key(), written...)
	return err
}

// notify gets each event at once, and sends "you were beaten" to the player who has lost the lead.
func (g *game) notify(ctx context.Context, d evtlog.Delivery, e event) error {
	guess, ok := e.(scored)
	if !ok || guess.Beats == "" {
		return nil
	}
	beaten := message{ID: d.ID, To: guess.Beats, Round: d.Key(), By: guess.Player, Score: guess.Score}
	written, err := g.inboxes.Do(ctx, beaten.To, beaten.ifNewer)
	if len(written) > 0 {
		g.announce(ctx, d.Key(), beaten)
	}
	return err
}

// announce publishes events to the screens, after the verdict. A screen that misses one has the log.
func (g *game) announce(ctx context.Context, name string, written ...event) {
	for _, e := range written {
		if _, err := g.rt.Publish(ctx, "codemojex", e.public(name)); err != nil {
			slog.WarnContext(ctx, "an announcement is lost", "round", name, "error", err)
		}
	}
}
