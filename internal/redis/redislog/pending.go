package redislog

import (
	"context"
	"iter"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redisconn"
	"github.com/evtlog/evtlog/keyspace"
)

// maxAttempts limits the delivery count of an entry, as scripts/deliveries.lua does. XNACK FATAL sets
// the count to 2^63-1, and one more delivery makes it negative.
const maxAttempts = 100_000_000

// OrderedMember is the name of the working member of an ordered group.
const OrderedMember = "member-ordered"

// PendingEntry is one entry that was delivered and not acknowledged.
type PendingEntry struct {
	ID evtid.ID
	// Raw is the entry id if that is no EVT id. Then ID is zero. Otherwise Raw is "".
	Raw string
	// Late is true if it is in the group's late stream.
	Late bool
	// Consumer is the member that has it.
	Consumer string
	// Idle is the time since it was delivered, claimed or renewed.
	Idle time.Duration
	// Attempts counts the deliveries.
	Attempts int
}

// Pending lists up to n pending entries with id > after, in the order of their
// ids. consumer "" means all members. Entries that were delivered less than minIdle ago
// are left out. If the group does not exist, the error is [evtlog.ErrNoGroup].
func (l *Log) Pending(ctx context.Context, group string, after evtid.ID, n int, consumer string, minIdle time.Duration) (entries []PendingEntry, err error) {
	cmd, err := l.pendingCommand(group, after, n, consumer, minIdle)
	if err != nil {
		return nil, err
	}
	err = l.with(ctx, "XPENDING "+group, func(s *session) (err error) {
		entries, err = l.pending(s, group, cmd)
		return err
	})
	return entries[:min(n, len(entries))], err
}

// pending lists the pending entries of both streams. Those of the late stream are older.
func (l *Log) pending(s *session, group string, cmd command) (entries []PendingEntry, err error) {
	late := append(command{cmd[0], l.stream.CatchUpStream(group)}, cmd[2:]...)
	replies, err := s.pipeline(late, cmd)
	if err != nil {
		return nil, err
	}
	if err := rejection(replies[1]); err != nil {
		return nil, err
	}
	for i, reply := range replies { // the first one is a rejection for a group without a late stream
		part, err := pendingOf(reply, i == 0)
		if err != nil {
			return nil, err
		}
		entries = append(entries, part...)
	}
	return entries, nil
}

func (l *Log) pendingCommand(group string, after evtid.ID, n int, consumer string, minIdle time.Duration) (command, error) {
	if n <= 0 {
		return nil, badArgument("Pending", "n", "it must be positive")
	}
	cmd := command{"XPENDING", l.stream.Key(), group}
	if minIdle > 0 {
		cmd = append(cmd, "IDLE", millis(minIdle))
	}
	from := "-"
	if !after.IsZero() {
		from = after.Next().Entry()
	}
	cmd = append(cmd, from, "+", n)
	if consumer == "" {
		return cmd, nil
	}
	return append(cmd, consumer), keyspace.CheckMember(consumer)
}

func pendingOf(reply any, late bool) ([]PendingEntry, error) {
	list, _ := reply.([]any)
	entries := make([]PendingEntry, 0, len(list))
	for _, item := range list {
		e, position := PendingEntry{Late: late}, ""
		var attempts int64
		err := scan(item, &position, &e.Consumer, &e.Idle, &attempts)
		if err == nil {
			e.ID, e.Raw, err = entryID(position)
		}
		if err != nil {
			return nil, err
		}
		e.Idle *= time.Millisecond
		e.Attempts = int(min(uint64(attempts), maxAttempts))
		entries = append(entries, e)
	}
	return entries, nil
}

// millis is a duration in whole milliseconds, at least one: 0 means "for ever"
// to BLOCK and "any" to IDLE.
func millis(d time.Duration) int64 { return max(d.Milliseconds(), 1) }

// PeekedEntry is a pending entry with its body.
type PeekedEntry struct {
	Entry
	// Member has the entry, after Attempts deliveries.
	Member   string
	Attempts int
}

// PeekPending reads up to n pending entries of a group within span, in the order of their ids. It
// counts no delivery. Only an empty page is the end.
func (l *Log) PeekPending(ctx context.Context, group string, span Span, n int) ([]PeekedEntry, error) {
	return l.peek(ctx, l.memberKeys(group), group, span, n)
}

// AllPending yields all pending entries of a group in pages of up to n, also for a group of another
// program. It leaves out the entries at positions that no id has.
func (l *Log) AllPending(ctx context.Context, g GroupInfo, n int) iter.Seq2[[]PeekedEntry, error] {
	keys := l.memberKeys(g.Name)
	if !g.HasLate {
		keys = keys[:1]
	}
	return func(yield func([]PeekedEntry, error) bool) {
		for span := (Span{To: evtid.Max}); !span.Empty(); {
			page, err := l.peek(ctx, keys, g.Name, span, n)
			if err != nil {
				yield(nil, err)
				return
			}
			if len(page) == 0 {
				return
			}
			last := page[len(page)-1]
			span.After = evtid.Later(span.After.Next(), roundedDown(last.ID, last.Raw))
			if !yield(slices.DeleteFunc(page, func(e PeekedEntry) bool { return e.Raw != "" }), nil) {
				return
			}
		}
	}
}

// roundedDown returns the largest id at or below an entry, given the results of entryID.
func roundedDown(id evtid.ID, raw string) evtid.ID {
	if raw == "" {
		return id
	}
	id, _ = idAtOrBelow(raw) // the server has written it
	return id
}

func (l *Log) peek(ctx context.Context, keys []string, group string, span Span, n int) (page []PeekedEntry, err error) {
	if span.Empty() {
		return nil, nil
	}
	from := "-"
	if !span.After.IsZero() {
		from = span.After.Next().Entry()
	}
	err = l.with(ctx, "peek pending "+group, func(s *session) error {
		s.send(eval(peekScript, keys, group, from, span.To.Entry(), n))
		if err := s.Flush(); err != nil {
			return err
		}
		return s.Scan(func(in *redisconn.Scanner) { page = scanPeeked(in) })
	})
	return page, err
}

// scanPeeked scans the reply of peek.lua.
func scanPeeked(in *redisconn.Scanner) (page []PeekedEntry) {
	for n := in.Length('*'); n > 0 && in.Err() == nil; n-- {
		if in.Length('*') != 4 {
			in.Fail("a pending entry does not have four parts")
		}
		e := PeekedEntry{Member: string(takeText(in, in.Length('$')))}
		e.Attempts = in.Length(':')
		late := in.Length(':') == 1
		e.Entry = scanEntry(in)
		if late {
			e.Source = evtlog.Archived
		}
		page = append(page, e)
	}
	return page
}

// CountDelivery counts a delivery of a pending entry, and reports whether the member still has it.
func (l *Log) CountDelivery(ctx context.Context, group, member string, id evtid.ID) (owned bool, err error) {
	ids, err := l.touch(ctx, "count delivery", group, member, []evtid.ID{id}, 0, -1)
	return len(ids) > 0, err
}

// ClaimCursor is the position of a search for entries of silent members. The zero value
// begins at the oldest entry. After the newest one, the search begins again.
type ClaimCursor struct {
	// KeepTrimmed leaves entries pending that another program has trimmed from the live stream.
	// Set it if the stream is archived: the archiver delivers them again, or calls MarkGone.
	KeepTrimmed bool
	live, late  string
}

// ClaimIdle takes over up to count entries of the late stream, and as many of the live
// one, that no member has touched for minIdle. It counts no delivery. deleted are entries
// whose bodies another program removed while they were pending: they are not pending any
// more, and only this reply names them.
func (l *Log) ClaimIdle(ctx context.Context, group, member string, minIdle time.Duration, cursor *ClaimCursor, count int) (claimed, deleted []PendingEntry, err error) {
	claim := func(key, from string) command {
		if from == "" || from == "0-0" {
			from = "0"
		}
		if cursor.KeepTrimmed && key == l.stream.Key() {
			return eval(claimScript, l.memberKeys(group), group, member, millis(minIdle), from, count)
		}
		return command{"XAUTOCLAIM", key, group, member, millis(minIdle), from, "COUNT", count, "JUSTID"}
	}
	err = l.with(ctx, "claim "+group+"/"+member, func(s *session) error {
		replies, err := s.all(claim(l.stream.CatchUpStream(group), cursor.late), claim(l.stream.Key(), cursor.live))
		if err != nil {
			return err
		}
		for i, at := range []*string{&cursor.late, &cursor.live} {
			taken, gone, err := claimedOf(replies[i], at, i == 0)
			if err != nil {
				return err
			}
			claimed, deleted = append(claimed, taken...), append(deleted, gone...)
		}
		return nil
	})
	return claimed, deleted, err
}

// claimedOf reads "[cursor, ids, deleted ids]".
func claimedOf(reply any, cursor *string, late bool) (claimed, deleted []PendingEntry, err error) {
	var taken, gone any
	if err := scan(reply, cursor, &taken, &gone); err != nil {
		return nil, nil, err
	}
	claimed, err = entriesOf(taken, late)
	if err != nil {
		return claimed, nil, err
	}
	deleted, err = entriesOf(gone, late)
	return claimed, deleted, err
}

// entriesOf reads a list of entry ids.
func entriesOf(reply any, late bool) (entries []PendingEntry, err error) {
	ids, err := words(reply)
	for _, text := range ids {
		id, raw, err := entryID(text)
		if err != nil {
			return nil, err
		}
		entries = append(entries, PendingEntry{ID: id, Raw: raw, Late: late})
	}
	return entries, err
}

// MarkGone lets the members of a group report its pending entries up to through as lost: another
// program has trimmed them, and the archive lacks them. It does nothing unless w is the published
// watermark.
func (l *Log) MarkGone(ctx context.Context, group string, through, w evtid.ID) (err error) {
	cmd := eval(markGoneScript, append(l.memberKeys(group), l.stream.Archived()), group, positionOf(through), textOf(w))
	for again := true; again && err == nil; {
		again, err = query(ctx, l, "mark gone "+group, cmd, redis.Bool)
	}
	return err
}

// Renew renews the member's claim on entries that it works on: their idle time starts
// again, so that no other member takes them over. owned are those that are still the
// member's.
func (l *Log) Renew(ctx context.Context, group, member string, ids []evtid.ID) (owned []evtid.ID, err error) {
	return l.touch(ctx, "renew", group, member, ids, 0, 0)
}

// Release gives back entries that were read and did not reach a handler. Their delivery is
// not counted, and their idle time is set to idle. If that is the MinIdle of the other
// members, one of them takes the entries over at once.
func (l *Log) Release(ctx context.Context, group, member string, ids []evtid.ID, idle time.Duration) error {
	_, err := l.touch(ctx, "release", group, member, ids, idle, 1)
	return err
}

func (l *Log) touch(ctx context.Context, op, group, member string, ids []evtid.ID, idle time.Duration, uncounted int) (owned []evtid.ID, err error) {
	if len(ids) == 0 {
		return nil, nil
	}
	cmd := eval(touchScript, l.memberKeys(group), group, member, idle.Milliseconds(), uncounted)
	for _, id := range ids {
		cmd = append(cmd, id.Entry())
	}
	err = l.ask(ctx, op+" "+group+"/"+member, cmd, func(reply any) error {
		entries, err := entriesOf(reply, false)
		for _, e := range entries {
			owned = append(owned, e.ID)
		}
		return err
	})
	return owned, err
}

// A failure note has the last error of a record that waits for another attempt, so that every process
// can show it. It is only written while the record is pending or in the redrive queue. Its member removes
// it, and [Log.PruneFailures] removes those that a crash or another program has left.
//
// Operators reach the member of a record through elements of a set, which [Log.Signals] reads anyway.

// These follow the group in such an element. failures.lua has them too.
const (
	failuresSuffix = ":failures"  // the group has notes or requests
	retryInfix     = ":retry:"    // before the id of a record whose pause is to end
	releasedInfix  = ":released:" // before the token of [PendingSignals.Released]
)

// erasedText takes the place of the error texts after an erasure.
const erasedText = "(an erasure has removed this error text)"

// notesPerCall keeps the server for a few milliseconds at most.
const notesPerCall = 200

// Failure is a failure note. Its times are those of the server's clock.
type Failure struct {
	Text        string
	At, NextTry time.Time
}

// FailureChange sets or removes the failure note of a record.
type FailureChange struct {
	ID evtid.ID
	// Finished removes the note. Otherwise the record has failed with Text, and waits for Pause.
	Finished bool
	Text     string
	Pause    time.Duration
}

func (l *Log) failuresKey(group string) string { return l.stream.Prefix() + "failures:" + group }

func (l *Log) failureSignalsKey() string { return l.stream.Prefix() + "failing" }

func (l *Log) failuresCommand(group string, args ...any) command {
	redrive := l.redriveKeys(group)
	keys := append(l.memberKeys(group), l.failuresKey(group), l.failureSignalsKey(), redrive[0], redrive[1])
	return append(eval(failuresScript, keys, group), args...)
}

// NoteFailures applies the changes of a member. lost counts the failed records that are no longer its own.
func (l *Log) NoteFailures(ctx context.Context, group, member string, changes []FailureChange) (lost int, err error) {
	for part := range slices.Chunk(changes, notesPerCall) {
		cmd := l.failuresCommand(group, "note", member)
		for _, c := range part {
			pause := ""
			if !c.Finished {
				pause = strconv.FormatInt(max(c.Pause.Milliseconds(), 0), 10)
			}
			cmd = append(cmd, c.ID.String(), c.ID.Entry(), pause, c.Text)
		}
		n, err := query(ctx, l, "note failures of "+group, cmd, redis.Int)
		if err != nil {
			return lost, err
		}
		lost += n
	}
	return lost, nil
}

// Failures returns the note of each record, or the zero Failure if it has none.
func (l *Log) Failures(ctx context.Context, group string, ids []evtid.ID) ([]Failure, error) {
	if len(ids) == 0 {
		return nil, nil
	}
	cmd := command{"HMGET", l.failuresKey(group)}
	for _, id := range ids {
		cmd = append(cmd, id.String())
	}
	notes, err := query(ctx, l, "read failures of "+group, cmd, redis.Strings)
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
func (l *Log) PruneFailures(ctx context.Context, group string) error {
	return l.pruneFailures(ctx, group, "")
}

// EraseFailures removes the error texts of all groups. The text of one record can be about
// another one, as after a failed batch, so no key says which of them to keep.
func (l *Log) EraseFailures(ctx context.Context) error {
	signals, err := l.failureSignals(ctx)
	if err != nil {
		return err
	}
	for _, signal := range signals {
		group, ok := strings.CutSuffix(signal, failuresSuffix)
		if !ok {
			continue
		}
		if err := l.pruneFailures(ctx, group, erasedText); err != nil {
			return err
		}
	}
	return nil
}

func (l *Log) failureSignals(ctx context.Context) ([]string, error) {
	return query(ctx, l, "SMEMBERS", command{"SMEMBERS", l.failureSignalsKey()}, redis.Strings)
}

// pruneFailures also replaces the remaining texts, unless replacement is "".
func (l *Log) pruneFailures(ctx context.Context, group, replacement string) error {
	fields, err := query(ctx, l, "list failures of "+group, command{"HKEYS", l.failuresKey(group)}, redis.Strings)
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
		cmd := l.failuresCommand(group, "prune", replacement)
		for _, id := range part {
			cmd = append(cmd, id.String(), id.Entry())
		}
		if err := l.ask(ctx, "prune failures of "+group, cmd, nil); err != nil {
			return err
		}
	}
	return nil
}

// deleteFailures removes the notes and signals of a group that is deleted.
func (l *Log) deleteFailures(ctx context.Context, group string) error {
	signals, err := l.failureSignals(ctx)
	if err != nil {
		return err
	}
	if err := l.ask(ctx, "delete failures of "+group, command{"DEL", l.failuresKey(group)}, nil); err != nil {
		return err
	}
	own := slices.DeleteFunc(signals, func(signal string) bool { return !strings.HasPrefix(signal, group+":") })
	if len(own) == 0 {
		return nil
	}
	return l.ask(ctx, "SREM", command(redis.Args{"SREM", l.failureSignalsKey()}.AddFlat(own)), nil)
}

// RequestRetry asks the member of a record to skip the pause after the attempts that have begun. ok is
// false if the record is neither pending nor in the redrive queue.
func (l *Log) RequestRetry(ctx context.Context, group string, id evtid.ID) (ok bool, err error) {
	return query(ctx, l, "request a retry in "+group, l.failuresCommand(group, "retry", id.String(), id.Entry()), redis.Bool)
}

// TakeRetryRequest removes the request for a record. ok is false if it was gone.
func (l *Log) TakeRetryRequest(ctx context.Context, group string, id evtid.ID) (ok bool, err error) {
	return query(ctx, l, "SREM", command{"SREM", l.failureSignalsKey(), group + retryInfix + id.String()}, redis.Bool)
}

// ReleasePending finishes a record for a group whatever member has it, and signals that to the members.
// letter is the dead letter that has the record now. It is safe to repeat.
func (l *Log) ReleasePending(ctx context.Context, group string, id, letter evtid.ID) error {
	items, err := l.redriveItemsOf(ctx, group, id)
	if err != nil {
		return err
	}
	for _, item := range items {
		if err := l.RemoveRedrive(ctx, group, item); err != nil {
			return err
		}
	}
	return l.ask(ctx, "release a record of "+group, l.failuresCommand(group, "release", id.String(), id.Entry(), letter.String()), nil)
}

// PendingSignals is the part of [Signals] about pending records.
type PendingSignals struct {
	// HasNotes is true if the group has failure notes or requests.
	HasNotes bool
	// Retry has the records of [Log.RequestRetry].
	Retry []evtid.ID
	// Released changes with each [Log.ReleasePending] and [Log.RemoveCopies].
	Released string
}

// pendingSignalsOf picks the signals of a group from the elements of sets.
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
