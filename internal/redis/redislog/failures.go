package redislog

import (
	"context"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/keyspace"
)

// A failure note stores the last error of a record that is waiting for a retry, so that any process
// can show it to an operator. The record's member removes the note when the record is finished, and
// [Group.PruneFailures] removes notes that a crash has left behind.
//
// Operators send requests, such as "retry now", by adding elements to a Redis set that the members
// poll with [Group.Signals].

// Each element of that set is a group's name followed by one of these strings. They must match
// scripts/failures.lua.
const (
	failuresSuffix = ":failures"  // the group has notes or requests
	retryInfix     = ":retry:"    // followed by the ID of the record to retry now
	releasedInfix  = ":released:" // before the token of [PendingSignals.Released]
)

// erasedText takes the place of the error texts after an erasure.
const erasedText = "(an erasure has removed this error text)"

// notesPerCall limits one script call to a few milliseconds.
const notesPerCall = 200

// Failure is a failure note. Its times are those of the server's clock.
type Failure struct {
	Text        string
	At, NextTry time.Time
}

// FailureChange sets or removes the failure note of a record.
type FailureChange struct {
	ID evtid.ID
	// Finished removes the note. Otherwise Text is the error, and Backoff is the time until the
	// next attempt.
	Finished bool
	Text     string
	Backoff  time.Duration
}

func failuresKey(s keyspace.StreamName, group string) string { return s.Prefix() + "failures:" + group }

func failureSignalsKey(s keyspace.StreamName) string { return s.Prefix() + "failing" }

func (g *Group) failuresCommand(args ...any) command {
	redrive := redriveKeys(g.log.stream, g.name)
	keys := append(memberKeys(g.log.stream, g.name), failuresKey(g.log.stream, g.name), failureSignalsKey(g.log.stream), redrive.queue, redrive.bodies)
	return append(eval(failuresScript, keys, g.name), args...)
}

// NoteFailures stores a member's changes. lost counts the failed records that the member no longer
// owns.
func (g *Group) NoteFailures(ctx context.Context, member string, changes []FailureChange) (lost int, err error) {
	for part := range slices.Chunk(changes, notesPerCall) {
		cmd := g.failuresCommand("note", member)
		for _, c := range part {
			pause := ""
			if !c.Finished {
				pause = strconv.FormatInt(max(c.Backoff.Milliseconds(), 0), 10)
			}
			cmd = append(cmd, c.ID.String(), c.ID.Entry(), pause, c.Text)
		}
		n, err := query(ctx, g.log, "note failures of "+g.name, cmd, redis.Int)
		if err != nil {
			return lost, err
		}
		lost += n
	}
	return lost, nil
}

// Failures returns the note of each record, or the zero Failure if it has none.
func (g *Group) Failures(ctx context.Context, ids []evtid.ID) ([]Failure, error) {
	if len(ids) == 0 {
		return nil, nil
	}
	cmd := command{"HMGET", failuresKey(g.log.stream, g.name)}
	for _, id := range ids {
		cmd = append(cmd, id.String())
	}
	notes, err := query(ctx, g.log, "read failures of "+g.name, cmd, redis.Strings)
	failures := make([]Failure, len(notes))
	for i, note := range notes {
		failures[i] = failureOf(note)
	}
	return failures, err
}

// failureOf decodes "<failed ms> <next try ms> <text>".
func failureOf(note string) Failure {
	parts := strings.SplitN(note, " ", 3)
	if len(parts) < 3 {
		return Failure{}
	}
	at, _ := strconv.ParseInt(parts[0], 10, 64)
	next, _ := strconv.ParseInt(parts[1], 10, 64)
	return Failure{Text: strings.ToValidUTF8(parts[2], "\uFFFD"), At: time.UnixMilli(at), NextTry: time.UnixMilli(next)}
}

// PruneFailures removes the notes and requests of the records that the group has finished.
func (g *Group) PruneFailures(ctx context.Context) error {
	return g.pruneFailures(ctx, "")
}

// EraseFailures replaces the error texts of all groups during an erasure. It cannot select by key,
// because one record's error can quote another record, as after a failed batch.
func (gs *Groups) EraseFailures(ctx context.Context) error {
	signals, err := gs.failureSignals(ctx)
	if err != nil {
		return err
	}
	for _, signal := range signals {
		group, ok := strings.CutSuffix(signal, failuresSuffix)
		if !ok {
			continue
		}
		if err := gs.log.Group(group).pruneFailures(ctx, erasedText); err != nil {
			return err
		}
	}
	return nil
}

func (gs *Groups) failureSignals(ctx context.Context) ([]string, error) {
	return query(ctx, gs.log, "SMEMBERS", command{"SMEMBERS", failureSignalsKey(gs.log.stream)}, redis.Strings)
}

// pruneFailures also replaces the remaining texts, unless replacement is "".
func (g *Group) pruneFailures(ctx context.Context, replacement string) error {
	fields, err := query(ctx, g.log, "list failures of "+g.name, command{"HKEYS", failuresKey(g.log.stream, g.name)}, redis.Strings)
	if err != nil {
		return err
	}
	ids := map[evtid.ID]bool{}
	for _, field := range fields {
		id, err := evtid.Parse(field[:min(len(field), evtid.Len)])
		if err != nil {
			return malformed(err)
		}
		ids[id] = true
	}
	for part := range slices.Chunk(slices.Collect(maps.Keys(ids)), notesPerCall) {
		cmd := g.failuresCommand("prune", replacement)
		for _, id := range part {
			cmd = append(cmd, id.String(), id.Entry())
		}
		if err := g.log.exec(ctx, "prune failures of "+g.name, cmd, nil); err != nil {
			return err
		}
	}
	return nil
}

// deleteFailures removes the notes and signals of the group that is deleted.
func (g *Group) deleteFailures(ctx context.Context) error {
	signals, err := g.log.Groups().failureSignals(ctx)
	if err != nil {
		return err
	}
	if err := g.log.exec(ctx, "delete failures of "+g.name, command{"DEL", failuresKey(g.log.stream, g.name)}, nil); err != nil {
		return err
	}
	own := slices.DeleteFunc(signals, func(signal string) bool { return !strings.HasPrefix(signal, g.name+":") })
	if len(own) == 0 {
		return nil
	}
	return g.log.exec(ctx, "SREM", command(redis.Args{"SREM", failureSignalsKey(g.log.stream)}.AddFlat(own)), nil)
}

// RequestRetry asks the record's member to retry it without waiting for the backoff. ok is false if
// the record is neither pending nor in the redrive queue.
func (g *Group) RequestRetry(ctx context.Context, id evtid.ID) (ok bool, err error) {
	return query(ctx, g.log, "request a retry in "+g.name, g.failuresCommand("retry", id.String(), id.Entry()), redis.Bool)
}

// TakeRetryRequest removes the request for a record. ok is false if it was gone.
func (g *Group) TakeRetryRequest(ctx context.Context, id evtid.ID) (ok bool, err error) {
	return query(ctx, g.log, "SREM", command{"SREM", failureSignalsKey(g.log.stream), g.name + retryInfix + id.String()}, redis.Bool)
}

// ReleasePending acknowledges a record that an operator has turned into the given dead letter,
// regardless of which member owns it, and signals the members. It is safe to retry.
func (g *Group) ReleasePending(ctx context.Context, id, letter evtid.ID) error {
	items, err := g.redriveItemsOf(ctx, id)
	if err != nil {
		return err
	}
	for _, item := range items {
		if err := g.RemoveRedrive(ctx, item); err != nil {
			return err
		}
	}
	return g.log.exec(ctx, "release a record of "+g.name, g.failuresCommand("release", id.String(), id.Entry(), letter.String()), nil)
}

// PendingSignals is the part of [Signals] about pending records.
type PendingSignals struct {
	// HasNotes is true if the group has failure notes or requests.
	HasNotes bool
	// Retry lists the records for which [Group.RequestRetry] was called.
	Retry []evtid.ID
	// Released is a token that changes whenever [Group.ReleasePending] or [GroupCopies.Remove] takes
	// records away from the members.
	Released string
}

// pendingSignalsOf extracts one group's signals from the set elements that [Group.Signals] has
// read.
func pendingSignalsOf(elements []string, group string) PendingSignals {
	s := PendingSignals{HasNotes: slices.Contains(elements, group+failuresSuffix)}
	for _, element := range elements {
		if token, ok := strings.CutPrefix(element, group+releasedInfix); ok {
			s.Released = token
		}
		text, ok := strings.CutPrefix(element, group+retryInfix)
		if !ok {
			continue
		}
		if id, err := evtid.Parse(text); err == nil {
			s.Retry = append(s.Retry, id)
		}
	}
	return s
}
