// Package entity runs a supervised actor for each key of a stream that is in use, such as a match
// or an account. The entity keeps the state of its key, and takes one command after the other.
//
// You write two functions. Apply changes the state by one event. A decide function gets the state,
// and returns new events or refuses:
//
//	matches, err := entity.Start(ctx, stream, entity.Config[Match, Event]{Apply: (*Match).apply, Types: events})
//	written, err := matches.Do(ctx, name, func(m Match) ([]Event, error) { return m.guess(player, code) })
//
// The log is the truth. An entity rebuilds its state from the records of its key, and appends only
// if no other record has followed them. So any number of processes may serve the same key, and a crash
// loses nothing that the stream has. docs/entities.md has the recipes and the limits.
package entity
