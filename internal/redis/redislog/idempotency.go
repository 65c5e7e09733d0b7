package redislog

import (
	"context"
	"crypto/rand"
	"slices"
	"strings"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
)

// After Redis has lost data, a missing idempotency key does not prove that an append is new. On an
// archived stream, the keys must first be restored from the archive. scripts/once.lua describes how
// Redis records that this has happened.

var (
	onceCheckScript  = script("server_id", "once", "once_check")
	onceBeginScript  = script("server_id", "once", "once_begin")
	onceFinishScript = script("server_id", "once", "once_finish")
	onceAddScript    = script("once_add")
)

// KeySource specifies who restores a stream's idempotency keys after Redis has lost data.
type KeySource string

const (
	// NoKeySource means that the stream is not known to have an archive.
	NoKeySource KeySource = ""
	// KeysFromArchive means that this process restores them.
	KeysFromArchive KeySource = "archive"
	// KeysFromPeer means that another process has the archive, and restores them.
	KeysFromPeer KeySource = "peer"
)

// restoredSuffix ends the value of a key that was read from the archive.
const restoredSuffix = " archived"

// FirstAppend is the first append with an idempotency key.
type FirstAppend struct {
	ID evtid.ID
	// digest is a hash of the append's records. restored is true if the key was read from the
	// archive.
	digest   string
	restored bool
}

// parseFirstAppend parses the value of an idempotency key.
func parseFirstAppend(value string) (first FirstAppend, err error) {
	var entry string
	value, first.restored = strings.CutSuffix(value, restoredSuffix)
	entry, first.digest, _ = strings.Cut(value, " ")
	first.ID, err = idAtOrBelow(entry)
	return first, err
}

// WasArchived reports whether Redis has proof that the record of a first append was archived. The
// published watermark alone is not proof, because another client may have removed the record first.
func (l *Log) WasArchived(ctx context.Context, first FirstAppend) (bool, error) {
	if first.restored {
		return true, nil
	}
	ids, err := l.archivedWith(ctx, first.ID)
	return slices.Contains(strings.Fields(ids), first.ID.String()), err
}

// archivedWith returns the IDs that Publish listed for the archived batch that covers id.
func (l *Log) archivedWith(ctx context.Context, id evtid.ID) (ids string, err error) {
	err = l.exec(ctx, "archived appends", command{"XRANGE", IdempotencyArchivedKey(l.stream), id.Entry(), "+", "COUNT", 1}, func(reply any) error {
		var entry []any
		var body []string
		if entries, _ := reply.([]any); len(entries) == 0 {
			return nil
		}
		if err := scan(reply, &entry); err != nil {
			return err
		}
		err := scan(entry, nil, &body)
		ids = strings.Join(body, " ")
		return err
	})
	return ids, err
}

// idsWithIdempotencyTag lists the records that have an idempotency key, for [Log.WasArchived].
func idsWithIdempotencyTag(records []evtlog.Record) (list []byte) {
	for _, r := range records {
		if _, ok := wire.ParseIdempotencyTag(r); ok {
			list = append(r.ID.AppendTo(list), ' ')
		}
	}
	return list
}

// KeysRestored reports whether a writer with [KeysFromPeer] can use new idempotency keys.
func (l *Log) KeysRestored(ctx context.Context) (bool, error) {
	return query(ctx, l, "check idempotency keys", eval(onceCheckScript, []string{IdempotencyRestoredKey(l.stream)}), redis.Bool)
}

// KeysRestoredThrough returns the archive's watermark at the last restore of the keys, or the zero ID.
func (l *Log) KeysRestoredThrough(ctx context.Context) (evtid.ID, error) {
	values, err := query(ctx, l, "last restore of idempotency keys", command{"HMGET", IdempotencyRestoredKey(l.stream), "through"}, redis.Strings)
	entry := strings.Join(values, "")
	if err != nil {
		return evtid.ID{}, err
	}
	if entry == "" {
		return evtid.ID{}, nil
	}
	return idAtOrBelow(entry)
}

// KeyRestore is one restore of the idempotency keys of a stream. One goroutine uses it. Several
// processes may restore at the same time.
type KeyRestore struct {
	// After is the ID above which Redis may lack keys that have not expired.
	After evtid.ID

	log           *Log
	server, epoch string
	window        time.Duration
	// now is the time on the Redis clock, which determines both record IDs and the expiry of keys.
	now time.Time
	// keys and args are those of the next call of once_add.lua.
	keys      []string
	args      []any
	producers restoredProducers
}

// restoreStep is how many keys one call adds, so that it takes about two milliseconds.
const restoreStep = 500

// BeginKeyRestore starts restoring the idempotency keys that were used within window. It returns
// nil if Redis already holds them. connection is [Atomic.Connection] or "", and identifies a server
// that hides its replication ID.
func (l *Log) BeginKeyRestore(ctx context.Context, connection string, window time.Duration) (*KeyRestore, error) {
	cmd := eval(onceBeginScript, []string{IdempotencyRestoredKey(l.stream), l.stream.Archived()}, connection, millis(window), rand.Text())
	reply, err := query(ctx, l, "restore idempotency keys", cmd, redis.Values)
	if err != nil {
		return nil, err
	}
	if len(reply) == 0 {
		return nil, nil
	}
	r := &KeyRestore{log: l, window: window, producers: restoredProducers{}}
	var entry, published string
	if err := scan(reply, &r.server, &r.epoch, &entry, &published); err != nil {
		return nil, err
	}
	through, err := idAtOrBelow(entry)
	if err != nil {
		return nil, err
	}
	r.now, err = l.Time(ctx)
	if err != nil {
		return nil, err
	}
	expired, _ := evtid.Before(r.now.Add(-window)) // zero if that is before all ids
	r.After = evtid.Later(expired, evtid.Later(through, publishedOf(published)))
	return r, nil
}

// Add restores the idempotency key and the producer state that an archived record carries, if any.
// Call it in ID order.
func (r *KeyRestore) Add(ctx context.Context, record evtlog.Record) error {
	tag, ok := wire.ParseIdempotencyTag(record)
	if !ok {
		return nil
	}
	age := max(0, r.now.Sub(record.ID.Time())) // an ID can be ahead of the clock
	r.keys = append(r.keys, IdempotencyKey(r.log.stream, tag.Hash))
	r.args = append(r.args, record.ID.Entry()+" "+tag.Digest+restoredSuffix, millis(r.window-age))
	if tag.Producer != "" {
		r.producers[ProducerKey(r.log.stream, tag.Producer)] = paddedEntryID(record.ID) + " " + tag.Next
	}
	if len(r.keys) < restoreStep {
		return nil
	}
	return r.flush(ctx)
}

func (r *KeyRestore) flush(ctx context.Context) error {
	if len(r.keys) == 0 {
		return nil
	}
	err := r.log.exec(ctx, "restore idempotency keys", eval(onceAddScript, r.keys, r.args...), nil)
	r.keys, r.args = r.keys[:0], r.args[:0]
	if err != nil {
		return err
	}
	return r.producers.flush(ctx, r.log)
}

// Finish records that all archived records from After to the watermark w were passed to Add. If
// Redis has lost data again in the meantime, Finish has no effect, and the next idempotent append
// triggers another restore.
func (r *KeyRestore) Finish(ctx context.Context, w evtid.ID) error {
	if err := r.flush(ctx); err != nil {
		return err
	}
	cmd := eval(onceFinishScript, []string{IdempotencyRestoredKey(r.log.stream)}, r.server, r.epoch, millis(r.window), positionOf(w))
	return r.log.exec(ctx, "restore idempotency keys", cmd, nil)
}
