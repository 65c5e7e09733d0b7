package redislog

import (
	"context"
	"encoding/binary"
	"iter"
	"slices"
	"strings"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/keyspace"
)

// When an operator retries a dead letter, its record is added to the group's redrive queue. The
// queue is a sorted set, because the record keeps its old ID, which a stream would reject. Each
// item is the record's ID followed by the dead letter's ID, so the oldest record comes first and
// adding is idempotent.

// redriveSuffix is appended to a group's name in the set of groups with a non-empty queue. It
// distinguishes these elements from paused groups in the union that [Group.Signals] reads.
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

// redriveKeySet contains the Redis keys of a redrive queue.
type redriveKeySet struct {
	queue  string // sorted set of the items
	bodies string // hash of each item's record and attempts
	groups string // set of the stream's groups whose queue is not empty
	lease  string // lease of the member that handles the queue
}

// list returns the keys in the order that the scripts expect.
func (k redriveKeySet) list() []string { return []string{k.queue, k.bodies, k.groups, k.lease} }

// redriveKeys returns the Redis keys of a group's redrive queue. For an empty group name, queue and
// bodies are the prefixes that all groups share.
func redriveKeys(s keyspace.StreamName, group string) redriveKeySet {
	prefix := s.Prefix()
	return redriveKeySet{
		queue:  prefix + "redrive:" + group,
		bodies: prefix + "redrive-bodies:" + group,
		groups: prefix + "redriving",
		lease:  LeaseKey(s, RedriveLease(group)),
	}
}

func (g *Group) changeRedrive(ctx context.Context, item, op string, args ...any) (bool, error) {
	cmd := append(eval(redriveScript, redriveKeys(g.log.stream, g.name).list(), g.name+redriveSuffix, item, op), args...)
	return query(ctx, g.log, op+" retried dead letter of "+g.name, cmd, redis.Bool)
}

// AddRedrive queues the record of a dead letter. ok is false if the queue already holds maxBytes.
func (g *Group) AddRedrive(ctx context.Context, letter evtid.ID, r evtlog.Record, maxBytes int) (ok bool, err error) {
	return g.changeRedrive(ctx, r.ID.String()+letter.String(), "add", packRecord(r), maxBytes)
}

// CountRedrive counts an attempt. ok is false if the item is gone, or owner lacks the [RedriveLease].
func (g *Group) CountRedrive(ctx context.Context, item, owner string) (ok bool, err error) {
	return g.changeRedrive(ctx, item, "count", owner)
}

// RemoveRedrive removes an item. Removing the last item also releases the [RedriveLease].
func (g *Group) RemoveRedrive(ctx context.Context, item string) error {
	_, err := g.changeRedrive(ctx, item, "remove")
	return err
}

// Redrives returns the first n items that are not in skip.
func (g *Group) Redrives(ctx context.Context, skip map[string]bool, n int) ([]Redrive, error) {
	items, err := g.redriveItems(ctx, len(skip)+n-1)
	if err != nil {
		return nil, err
	}
	return g.loadRedrives(ctx, slices.DeleteFunc(items, func(item string) bool { return skip[item] }))
}

// redriveItems lists the items up to an index; -1 is the last.
func (g *Group) redriveItems(ctx context.Context, last int) ([]string, error) {
	return query(ctx, g.log, "list retried dead letters of "+g.name, command{"ZRANGE", redriveKeys(g.log.stream, g.name).queue, 0, last}, redis.Strings)
}

// redriveItemsOf lists the items of one record. It has several if more than one of its letters was retried.
func (g *Group) redriveItemsOf(ctx context.Context, id evtid.ID) ([]string, error) {
	cmd := command{"ZRANGEBYLEX", redriveKeys(g.log.stream, g.name).queue, "[" + id.String(), "(" + id.String() + "~"}
	return query(ctx, g.log, "find retried dead letters of "+g.name, cmd, redis.Strings)
}

// RedrivesOf returns the items of one record.
func (g *Group) RedrivesOf(ctx context.Context, id evtid.ID) ([]Redrive, error) {
	items, err := g.redriveItemsOf(ctx, id)
	if err != nil {
		return nil, err
	}
	return g.loadRedrives(ctx, items)
}

// redrivesPerPage is how many items one command reads.
const redrivesPerPage = 100

// AttemptedRedrives yields pages of the items that were attempted at least once, oldest record
// first.
func (g *Group) AttemptedRedrives(ctx context.Context) iter.Seq2[[]Redrive, error] {
	return func(yield func([]Redrive, error) bool) {
		fields, err := query(ctx, g.log, "list retried dead letters of "+g.name, command{"HKEYS", redriveKeys(g.log.stream, g.name).bodies}, redis.Strings)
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
			if !yield(g.loadRedrives(ctx, part)) {
				return
			}
		}
	}
}

// MissingRedrives returns those of the items that have left the queue.
func (g *Group) MissingRedrives(ctx context.Context, items []string) (missing []string, err error) {
	if len(items) == 0 {
		return nil, nil
	}
	var cmds []command
	for _, item := range items {
		cmds = append(cmds, command{"HSTRLEN", redriveKeys(g.log.stream, g.name).bodies, item})
	}
	err = g.log.with(ctx, "check retried dead letters of "+g.name, func(s *session) error {
		sizes, err := s.pipelineAll(cmds...)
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
func (g *Group) loadRedrives(ctx context.Context, items []string) (page []Redrive, err error) {
	if len(items) == 0 {
		return nil, nil
	}
	cmd := command{"HMGET", redriveKeys(g.log.stream, g.name).bodies}
	for _, item := range items {
		cmd = append(cmd, item, item+":attempts")
	}
	values, err := query(ctx, g.log, "read retried dead letters of "+g.name, cmd, redis.ByteSlices)
	for i := 0; i < len(values)/2 && err == nil; i++ {
		if body := values[2*i]; body != nil {
			r := Redrive{Item: items[i], Attempts: int(intOr(values[2*i+1], 0))}
			r.Record, err = unpackRecord(body)
			page = append(page, r)
		}
	}
	return page, err
}

// Signals contains the settings and operator requests that a group's members poll for. Any process
// can store them in Redis.
type Signals struct {
	// Paused is true after [Group.SetPaused]. Redrive is true if the group's redrive queue has items.
	Paused, Redrive bool
	// HasDelay is true after [Group.SetDelay], which may have set a Delay of zero.
	HasDelay bool
	Delay    time.Duration
	Pending  PendingSignals
}

// Signals reads the signals of the group with one command.
func (g *Group) Signals(ctx context.Context) (Signals, error) {
	all, err := query(ctx, g.log, "SUNION", command{"SUNION", PausedKey(g.log.stream), redriveKeys(g.log.stream, g.name).groups, DelaysKey(g.log.stream), failureSignalsKey(g.log.stream)}, redis.Strings)
	s := Signals{Paused: slices.Contains(all, g.name), Redrive: slices.Contains(all, g.name+redriveSuffix)}
	s.Delay, s.HasDelay = delaysOf(all)[g.name]
	s.Pending = pendingSignalsOf(all, g.name)
	return s, err
}

// RedriveCounts returns the number of items of each group that has any.
func (gs *Groups) RedriveCounts(ctx context.Context) (map[string]int64, error) {
	groups, err := query(ctx, gs.log, "SMEMBERS", command{"SMEMBERS", redriveKeys(gs.log.stream, "").groups}, redis.Strings)
	counts := map[string]int64{}
	for i := 0; i < len(groups) && err == nil; i++ {
		group := strings.TrimSuffix(groups[i], redriveSuffix)
		counts[group], err = query(ctx, gs.log, "ZCARD", command{"ZCARD", redriveKeys(gs.log.stream, group).queue}, redis.Int64)
	}
	return counts, err
}

// packRecord encodes the ID, then each name and value behind its length.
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
	var offsets []int
	for at := evtid.Len; at < len(b); {
		size, n := binary.Uvarint(b[at:])
		if n <= 0 || size > uint64(len(b)-at-n) {
			return r, protocolError("the record of a retried dead letter is corrupt")
		}
		offsets = append(offsets, at+n, at+n+int(size))
		at += n + int(size)
	}
	r.Fields = makeFields(b, offsets)
	return r, nil
}
