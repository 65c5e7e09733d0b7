package redislog

import (
	"context"
	"encoding/binary"
	"iter"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
)

// The fields that a dead letter has behind the fields of its record. A crash
// between the letter and the acknowledgement stores a second letter; it has the
// same FieldGroup and FieldOrigin.
const (
	// FieldReason is the reason why the record was dead-lettered, as text.
	FieldReason = "dead_reason"
	// FieldAttempts is how often it was delivered to the group.
	FieldAttempts = "dead_attempts"
	// FieldGroup is the group that dead-lettered it.
	FieldGroup = "dead_group"
	// FieldOrigin is the id of the record in the original stream.
	FieldOrigin = "dead_origin"
	// FieldFirst is when the record first failed at the member that dead-lettered
	// it, and FieldLast when that was done, both RFC 3339 in UTC. They are equal
	// if all earlier attempts were made by processes that have ended.
	FieldFirst = "dead_first"
	FieldLast  = "dead_last"
	// FieldTruncated is "true" if the record's own fields were left out, because
	// with them the dead letter would have too many bytes or fields.
	FieldTruncated = "dead_truncated"
)

// MaxReason is the longest reason or error text that is stored, in bytes.
const MaxReason = 1024

// DeadLetter describes a record that is dead-lettered.
type DeadLetter struct {
	Record evtlog.Record
	// Group has not handled the record in Attempts deliveries, because of Reason.
	Group    string
	Reason   string
	Attempts int
	// First and Last are the values of FieldFirst and FieldLast. A zero First means Last.
	First, Last time.Time
}

// Fields returns the fields of the letter in the dead stream. If the record is too large for that,
// they have only its key, and FieldTruncated.
func (l DeadLetter) Fields() []evtlog.Field {
	fields := l.compose(false)
	if evtlog.CheckSize(fields) != nil {
		return l.compose(true)
	}
	return fields
}

// compose returns the fields of the dead letter. With bare it leaves out those of the
// record, except its key.
func (l DeadLetter) compose(bare bool) []evtlog.Field {
	fields := make([]evtlog.Field, 0, len(l.Record.Fields)+7)
	if !bare {
		for _, f := range l.Record.Fields {
			fields = append(fields, evtlog.F(NameInLetter(f.Name), f.Value))
		}
	} else if key := l.Record.Key(); key != "" {
		fields = append(fields, evtlog.F(evtlog.KeyField, key)) // so that an erasure finds the letter
	}
	first := l.First
	if first.IsZero() {
		first = l.Last
	}
	fields = append(fields,
		evtlog.F(FieldReason, l.Reason[:min(len(l.Reason), MaxReason)]),
		evtlog.F(FieldAttempts, strconv.Itoa(l.Attempts)),
		evtlog.F(FieldGroup, l.Group),
		evtlog.F(FieldOrigin, l.Record.ID.String()),
		evtlog.F(FieldFirst, first.UTC().Format(time.RFC3339Nano)),
		evtlog.F(FieldLast, l.Last.UTC().Format(time.RFC3339Nano)))
	if bare {
		fields = append(fields, evtlog.F(FieldTruncated, "true"))
	}
	return fields
}

// letterPrefix escapes the reserved name id in a dead letter. It also escapes the names that it
// produces, so that a record's own dead_id is not taken for an id.
const letterPrefix = "dead_"

// NameInLetter returns the name that a field of a record has in its dead letter.
func NameInLetter(name string) string {
	if isPrefixedID(name) {
		return letterPrefix + name
	}
	return name
}

// NameInRecord is the inverse of [NameInLetter].
func NameInRecord(name string) string {
	if isPrefixedID(name) {
		return strings.TrimPrefix(name, letterPrefix)
	}
	return name
}

// isPrefixedID reports whether name is id, dead_id, dead_dead_id and so on.
func isPrefixedID(name string) bool {
	for strings.HasPrefix(name, letterPrefix) {
		name = name[len(letterPrefix):]
	}
	return name == evtlog.IDField
}

// The redrive queue of a group has the records of its retried dead letters. It is a sorted set,
// because a stream cannot take an older id. An item is the id of the record followed by that of
// the letter: the oldest record comes first, and adding a letter twice adds it once.

// redriveSuffix follows the name of a group that has items, so that one SUNION can tell it from a
// paused one.
const redriveSuffix = ":redrive"

// RedriveLease names the lease of the member that handles the redrive queue of a group.
func RedriveLease(group string) string { return "redrive:" + group }

// Redrive is an item of a redrive queue.
type Redrive struct {
	Item   string
	Record evtlog.Record
	// Attempts counts the handler calls that have begun.
	Attempts int
}

func (l *Log) redriveKeys(group string) []string {
	prefix := l.stream.Prefix()
	return []string{prefix + "redrive:" + group, prefix + "redrive-bodies:" + group, prefix + "redriving", l.stream.Lease(RedriveLease(group))}
}

func (l *Log) changeRedrive(ctx context.Context, group, item, op string, args ...any) (bool, error) {
	cmd := append(eval(redriveScript, l.redriveKeys(group), group+redriveSuffix, item, op), args...)
	return query(ctx, l, op+" retried letter of "+group, cmd, redis.Bool)
}

// AddRedrive queues the record of a letter. ok is false if the queue has maxBytes already.
func (l *Log) AddRedrive(ctx context.Context, group string, letter evtid.ID, r evtlog.Record, maxBytes int) (ok bool, err error) {
	return l.changeRedrive(ctx, group, r.ID.String()+letter.String(), "add", packRecord(r), maxBytes)
}

// CountRedrive counts an attempt. ok is false if the item is gone, or owner lacks the [RedriveLease].
func (l *Log) CountRedrive(ctx context.Context, group, item, owner string) (ok bool, err error) {
	return l.changeRedrive(ctx, group, item, "count", owner)
}

// RemoveRedrive removes an item. With the last one, the [RedriveLease] ends.
func (l *Log) RemoveRedrive(ctx context.Context, group, item string) error {
	_, err := l.changeRedrive(ctx, group, item, "remove")
	return err
}

// Redrives returns the first n items that are not in skip.
func (l *Log) Redrives(ctx context.Context, group string, skip map[string]bool, n int) ([]Redrive, error) {
	items, err := l.redriveItems(ctx, group, len(skip)+n-1)
	if err != nil {
		return nil, err
	}
	return l.loadRedrives(ctx, group, slices.DeleteFunc(items, func(item string) bool { return skip[item] }))
}

// redriveItems lists the items up to an index; -1 is the last.
func (l *Log) redriveItems(ctx context.Context, group string, last int) ([]string, error) {
	return query(ctx, l, "list retried letters of "+group, command{"ZRANGE", l.redriveKeys(group)[0], 0, last}, redis.Strings)
}

// redriveItemsOf lists the items of one record. It has several if more than one of its letters was retried.
func (l *Log) redriveItemsOf(ctx context.Context, group string, id evtid.ID) ([]string, error) {
	cmd := command{"ZRANGEBYLEX", l.redriveKeys(group)[0], "[" + id.String(), "(" + id.String() + "~"}
	return query(ctx, l, "find retried letters of "+group, cmd, redis.Strings)
}

// RedrivesOf returns the items of one record.
func (l *Log) RedrivesOf(ctx context.Context, group string, id evtid.ID) ([]Redrive, error) {
	items, err := l.redriveItemsOf(ctx, group, id)
	if err != nil {
		return nil, err
	}
	return l.loadRedrives(ctx, group, items)
}

// redrivesPerPage is how many items one command reads.
const redrivesPerPage = 100

// BegunRedrives yields pages of the items that have had an attempt, the oldest record first.
func (l *Log) BegunRedrives(ctx context.Context, group string) iter.Seq2[[]Redrive, error] {
	return func(yield func([]Redrive, error) bool) {
		fields, err := query(ctx, l, "list retried letters of "+group, command{"HKEYS", l.redriveKeys(group)[1]}, redis.Strings)
		if err != nil {
			yield(nil, err)
			return
		}
		var items []string
		for _, field := range fields {
			if item, ok := strings.CutSuffix(field, ":attempts"); ok {
				items = append(items, item)
			}
		}
		slices.Sort(items)
		for part := range slices.Chunk(items, redrivesPerPage) {
			if !yield(l.loadRedrives(ctx, group, part)) {
				return
			}
		}
	}
}

// MissingRedrives returns those of the items that have left the queue.
func (l *Log) MissingRedrives(ctx context.Context, group string, items []string) (missing []string, err error) {
	if len(items) == 0 {
		return nil, nil
	}
	var cmds []command
	for _, item := range items {
		cmds = append(cmds, command{"HSTRLEN", l.redriveKeys(group)[1], item})
	}
	err = l.with(ctx, "check retried letters of "+group, func(s *session) error {
		sizes, err := s.all(cmds...)
		if err != nil {
			return err
		}
		for i, size := range sizes {
			if size == int64(0) {
				missing = append(missing, items[i])
			}
		}
		return nil
	})
	return missing, err
}

// loadRedrives reads the items that still exist.
func (l *Log) loadRedrives(ctx context.Context, group string, items []string) (page []Redrive, err error) {
	if len(items) == 0 {
		return nil, nil
	}
	cmd := command{"HMGET", l.redriveKeys(group)[1]}
	for _, item := range items {
		cmd = append(cmd, item, item+":attempts")
	}
	values, err := query(ctx, l, "read retried letters of "+group, cmd, redis.ByteSlices)
	for i := 0; i < len(values)/2 && err == nil; i++ {
		if body := values[2*i]; body != nil {
			r := Redrive{Item: items[i], Attempts: int(intOr(values[2*i+1], 0))}
			r.Record, err = unpackRecord(body)
			page = append(page, r)
		}
	}
	return page, err
}

// Signals has the settings and requests that any process may store for the members of a group.
type Signals struct {
	// Paused is true after [Log.SetPaused]. Redrive is true if the group's redrive queue has items.
	Paused, Redrive bool
	// HasDelay is true after [Log.SetDelay], which may have set a Delay of zero.
	HasDelay bool
	Delay    time.Duration
	Pending  PendingSignals
}

// Signals reads the signals of a group with one command.
func (l *Log) Signals(ctx context.Context, group string) (Signals, error) {
	all, err := query(ctx, l, "SUNION", command{"SUNION", l.stream.Paused(), l.redriveKeys(group)[2], l.stream.Delays(), l.failureSignalsKey()}, redis.Strings)
	s := Signals{Paused: slices.Contains(all, group), Redrive: slices.Contains(all, group+redriveSuffix)}
	s.Delay, s.HasDelay = delaysOf(all)[group]
	s.Pending = pendingSignalsOf(all, group)
	return s, err
}

// RedriveCounts returns the number of items of each group that has any.
func (l *Log) RedriveCounts(ctx context.Context) (map[string]int64, error) {
	groups, err := query(ctx, l, "SMEMBERS", command{"SMEMBERS", l.redriveKeys("")[2]}, redis.Strings)
	counts := map[string]int64{}
	for i := 0; i < len(groups) && err == nil; i++ {
		group := strings.TrimSuffix(groups[i], redriveSuffix)
		counts[group], err = query(ctx, l, "ZCARD", command{"ZCARD", l.redriveKeys(group)[0]}, redis.Int64)
	}
	return counts, err
}

// packRecord encodes the id, then each name and value behind its length.
func packRecord(r evtlog.Record) []byte {
	b := r.ID.AppendTo(nil)
	for _, f := range r.Fields {
		b = append(binary.AppendUvarint(b, uint64(len(f.Name))), f.Name...)
		b = append(binary.AppendUvarint(b, uint64(len(f.Value))), f.Value...)
	}
	return b
}

func unpackRecord(b []byte) (r evtlog.Record, err error) {
	r.ID, err = evtid.Parse(string(b[:min(len(b), evtid.Len)]))
	if err != nil {
		return r, malformed(err)
	}
	var marks []int
	for at := evtid.Len; at < len(b); {
		size, n := binary.Uvarint(b[at:])
		if n <= 0 || size > uint64(len(b)-at-n) {
			return r, protocolError("the record of a retried letter is damaged")
		}
		marks = append(marks, at+n, at+n+int(size))
		at += n + int(size)
	}
	r.Fields = makeFields(b, marks)
	return r, nil
}
