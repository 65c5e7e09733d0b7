package redislog

import (
	"context"
	"iter"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
)

var (
	restoreKeysScript = script("restore_keys")
	keysMissingScript = script("keys_missing")
)

// IdempotencyKeys looks up and restores the idempotency keys that the atomic appends to one stream have stored.
// It is safe for concurrent use.
type IdempotencyKeys struct{ log *Log }

// IdempotencyKeys returns a handle for the stream's idempotency keys.
func (l *Log) IdempotencyKeys() *IdempotencyKeys { return &IdempotencyKeys{l} }

// IsRetry reports whether Redis remembers the idempotency key of a.
func (k *IdempotencyKeys) IsRetry(ctx context.Context, a *AtomicRequest) (bool, error) {
	key := IdempotencyKey(k.log.stream, wire.NewIdempotencyTag(a.Key, a.IdempotencyKey, nil).Hash)
	return query(ctx, k.log, "look up an idempotency key of", command{"EXISTS", key}, redis.Bool)
}

// RestartWindow starts the window of a's idempotency key again, unless that window has not started yet.
func (k *IdempotencyKeys) RestartWindow(ctx context.Context, a *AtomicRequest) error {
	cmd := command{"PEXPIRE", IdempotencyKey(k.log.stream, a.Tag.Hash), millis(a.Window), "GT"}
	return k.log.exec(ctx, "renew an idempotency key of", cmd, nil)
}

// keysPerRestore is how many keys one script sets, so that it takes about two milliseconds.
const keysPerRestore = 500

// Restore restores the idempotency keys that archived records carry.
// remaining returns the rest of a record's idempotency window.
func (k *IdempotencyKeys) Restore(ctx context.Context, in State, records iter.Seq2[evtlog.Record, error], remaining func(evtid.ID) time.Duration) error {
	keys := []string{k.log.stream.Key()}
	var args []any
	flush := func() error {
		cmd := k.log.evalIn(in, restoreKeysScript, keys, args...)
		keys, args = keys[:1], args[:0]
		return k.log.exec(ctx, "restore the idempotency keys of", cmd, nil)
	}
	for r, err := range records {
		if err != nil {
			return err
		}
		tag, ok := wire.ParseIdempotencyTag(r)
		if !ok {
			continue
		}
		keys = append(keys, IdempotencyKey(k.log.stream, tag.Hash))
		args = append(args, r.ID.Entry()+" "+tag.Digest, millis(remaining(r.ID)))
		if len(keys) <= keysPerRestore {
			continue
		}
		if err := flush(); err != nil {
			return err
		}
	}
	return flush()
}

// SetMissing sets [State.KeysMissing], which outlasts the epoch.
func (k *IdempotencyKeys) SetMissing(ctx context.Context, in State, through evtid.ID) error {
	cmd := k.log.evalIn(in, keysMissingScript, []string{k.log.stream.Key()}, positionOf(through))
	return k.log.exec(ctx, "restore the idempotency keys of", cmd, nil)
}
