// Package entity implements event-sourced actors. An entity is a supervised actor that holds the
// state of one key of a stream, such as a match or an account, and handles one command at a time.
//
// You provide two kinds of function. [Config.Apply] updates the state with one event. A command,
// which you pass to [Entities.Do], inspects the state and returns either new events or an error:
//
//	matches, err := entity.Start(ctx, stream, entity.Config[Match, Event]{Apply: (*Match).apply, Types: events})
//	result, err := matches.Do(ctx, name, func(m Match) ([]Event, error) { return m.guess(player, code) })
//
// An entity is created on first use, and builds its state by replaying the key's records. It
// appends a command's events only if the key has received no other record in the meantime.
// Otherwise it reads the newer records and runs the command again. Any number of processes can
// therefore serve the same key, but commands must not have side effects.
//
// Entities affect each other through consumer groups, whose handlers call [Entities.DoFor] to apply
// each record's effect exactly once. [Config.Deadline] gives an entity a durable timer.
//
// See docs/develop/entities.md for recipes and limits.
package entity
