package main

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/entity"
)

// game connects the rules in rules.go and player.go to evtlog. All state is in the log, so any
// number of servers can run the same game.
type game struct {
	rt       *runtime.Runtime
	log      *runtime.Stream
	rounds   *entity.Entities[round, event]        // an actor for each round
	players  *entity.Entities[player, playerEvent] // an actor for each player
	winnings *entity.View[winnings]
	length   time.Duration // the duration of new rounds
}

// startGame opens the game's streams, and starts its entities and consumer groups, which run until
// rt stops. length is the duration of a round.
func startGame(ctx context.Context, rt *runtime.Runtime, length time.Duration) (*game, error) {
	// A command returns after its events are on disk. Redis keeps the
	// newest 1,000 records, and older records are read from the archive.
	cfg := runtime.StreamConfig{
		Name:      "codemojex/rounds",
		Retention: evtlog.KeepLast(1000),
	}
	log, err := rt.Open(ctx, cfg)
	if err != nil {
		return nil, err
	}
	rounds, err := entity.Start(ctx, log, entity.Config[round, event]{
		Apply:      (*round).apply,
		Types:      events,
		Deadline:   round.deadline,
		OnDeadline: round.timeOut,
	})
	if err != nil {
		return nil, err
	}
	cfg.Name = "codemojex/players"
	playerLog, err := rt.Open(ctx, cfg)
	if err != nil {
		return nil, err
	}
	players, err := entity.Start(ctx, playerLog, entity.Config[player, playerEvent]{
		Apply: (*player).apply,
		Types: playerEvents,
	})
	if err != nil {
		return nil, err
	}
	g := &game{rt: rt, log: log, rounds: rounds, players: players, length: length}
	g.winnings = entity.NewView(players, (*winnings).apply)

	// Both groups retry failed records indefinitely. If a server dies, another server claims its
	// unacknowledged records after MinIdle.
	group := runtime.ConsumerConfig{MaxDeliveries: -1, MinIdle: 3 * time.Second}
	if _, err := log.Group("notify").Consume(ctx, events.Handler(g.notify), group); err != nil {
		return nil, err
	}
	_, err = log.Group("prizes").Consume(ctx, events.Handler(g.payPrize), group)
	return g, err
}

// open starts the named round. It does nothing if the round is already in progress.
func (g *game) open(ctx context.Context, name string) error {
	result, err := g.rounds.Do(ctx, name, func(r round) ([]event, error) {
		return r.open(g.rt.Now().Add(g.length))
	})
	g.announce(ctx, name, result.Events...)
	return err
}

// guess scores, stores and announces a guess. The player and the code form the request ID, so a
// retried guess counts only once, and receives the same verdict.
func (g *game) guess(ctx context.Context, name, playerName, code string) (verdict, error) {
	if _, err := g.players.Do(ctx, playerName, player.join); err != nil {
		return verdict{}, err
	}
	requestID := playerName + " " + code
	result, err := g.rounds.DoOnce(ctx, name, requestID, func(r round) ([]event, error) {
		return r.guess(playerName, code)
	})
	if err != nil {
		return verdict{}, err
	}
	if !result.Duplicate {
		g.announce(ctx, name, result.Events...)
	}
	return scoreGuess(result.State().secret, code), nil
}

// payPrize pays the winner of a settled round. It then announces the end of the round, so that
// browsers learn of a timeout, and fetch a leaderboard that includes the prize.
func (g *game) payPrize(ctx context.Context, d evtlog.Delivery, e event) error {
	end, ok := e.(settled)
	if !ok {
		return nil
	}
	if end.Winner != "" {
		prize := won{Round: d.Key(), Coins: end.Score}
		_, err := g.players.DoFor(ctx, end.Winner, d, "prize", receive(prize))
		if err != nil && !errors.Is(err, evtlog.ErrErased) {
			return err
		}
	}
	g.announce(ctx, d.Key(), end)
	return nil
}

// notify sends a "you were beaten" message to a player who has just lost the lead.
func (g *game) notify(ctx context.Context, d evtlog.Delivery, e event) error {
	guess, ok := e.(scored)
	if !ok || guess.Beats == "" {
		return nil
	}
	message := beaten{To: guess.Beats, Round: d.Key(), By: guess.Player, Score: guess.Score}
	result, err := g.players.DoFor(ctx, message.To, d, "notify", receive(message))
	if errors.Is(err, evtlog.ErrErased) {
		return nil
	}
	if len(result.Events) > 0 {
		g.announce(ctx, d.Key(), message)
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
