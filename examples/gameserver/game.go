package main

import (
	"context"
	"log/slog"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/entity"
)

// game connects the rules in rules.go to evtlog. All state is in the log, so any number of servers
// can run the same game.
type game struct {
	rt      *runtime.Runtime
	log     *runtime.Stream
	rounds  *entity.Entities[round, event]     // an actor for each round
	inboxes *entity.Entities[message, message] // an actor for each player
}

// startGame opens the game's streams, and starts its entities and consumer groups, which run until
// rt stops. length is the duration of a round.
func startGame(ctx context.Context, rt *runtime.Runtime, length time.Duration) (*game, error) {
	// With Commit durability, a command returns after its events are on disk. Redis keeps the
	// newest 1,000 records, and older records are read from the archive.
	cfg := runtime.StreamConfig{
		Name:       "codemojex/rounds",
		Durability: runtime.Commit,
		Retention:  evtlog.KeepLast(1000),
	}
	log, err := rt.Open(ctx, cfg)
	if err != nil {
		return nil, err
	}
	rounds, err := entity.Start(ctx, log, entity.Config[round, event]{
		Apply: (*round).apply,
		Types: events,
	})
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

	// Both groups retry failed records indefinitely. If a server dies, another server claims its
	// unacknowledged records after MinIdle.
	group := runtime.ConsumerConfig{MaxDeliveries: -1, MinIdle: 3 * time.Second}
	if _, err := log.Group("notify").Consume(ctx, events.Handler(g.notify), group); err != nil {
		return nil, err
	}
	group.Delay = length // delayed delivery acts as a round timer that survives a crash
	_, err = log.Group("settle").Consume(ctx, events.Handler(g.settle), group)
	return g, err
}

// open starts the named round. It does nothing if the round is already in progress.
func (g *game) open(ctx context.Context, name string) error {
	written, err := g.rounds.Do(ctx, name, round.open)
	g.announce(ctx, name, written.Events...)
	return err
}

// guess scores, stores and announces a guess. The player and the code form the request ID, so a
// retried guess counts only once.
func (g *game) guess(ctx context.Context, name, player, code string) error {
	requestID := player + " " + code
	written, err := g.rounds.DoOnce(ctx, name, requestID, func(r round) ([]event, error) {
		return r.guess(player, code)
	})
	g.announce(ctx, name, written.Events...)
	return err
}

// settle ends a round when its time is up. Its consumer group delays each event by the duration of
// a round, so the opened event arrives when the round should end.
func (g *game) settle(ctx context.Context, d evtlog.Delivery, e event) error {
	if _, ok := e.(opened); !ok {
		return nil
	}
	written, err := g.rounds.Do(ctx, d.Key(), round.timeOut)
	g.announce(ctx, d.Key(), written.Events...)
	return err
}

// notify sends a "you were beaten" message to a player who has just lost the lead.
func (g *game) notify(ctx context.Context, d evtlog.Delivery, e event) error {
	guess, ok := e.(scored)
	if !ok || guess.Beats == "" {
		return nil
	}
	beaten := message{ID: d.ID, To: guess.Beats, Round: d.Key(), By: guess.Player, Score: guess.Score}
	written, err := g.inboxes.Do(ctx, beaten.To, beaten.ifNewer)
	if len(written.Events) > 0 {
		g.announce(ctx, d.Key(), beaten)
	}
	return err
}

// announce publishes stored events to the connected browsers. Errors are only logged, because a
// browser that misses an announcement catches up from the log.
func (g *game) announce(ctx context.Context, name string, written ...event) {
	for _, e := range written {
		if _, err := g.rt.Publish(ctx, "codemojex", e.public(name)); err != nil {
			slog.WarnContext(ctx, "publishing an announcement failed", "round", name, "err", err)
		}
	}
}
