package main

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"time"
)

// This file is the work on keyedStream and briefStream. All processes go by the wall clock, so
// they race for the same key at the same moment, and fall idle together.

const (
	// round is the time between two races.
	round = 150 * time.Millisecond
	// briefStream gets appends for a burst in each cycle. Its actors sleep after idleAfter.
	cycle, burst, idleAfter = 14 * time.Second, 2 * time.Second, 6 * time.Second
)

// nextRound waits for the next round, and returns its number.
func nextRound(ctx context.Context) int64 {
	n := time.Now().UnixNano()/int64(round) + 1
	pause(ctx, time.Until(time.Unix(0, n*int64(round))))
	return n
}

// keyOfRound returns one of three current keys, and now and then one that only the bucket has.
func keyOfRound(n int64) string {
	random := rand.New(rand.NewPCG(uint64(n), 0))
	key := n/80 - random.Int64N(3)
	if random.IntN(10) == 0 {
		key -= random.Int64N(6)
	}
	return fmt.Sprint("key-", key%1000)
}

// freeKey returns the key of the appends without IfLast.
func freeKey(n int64) string { return fmt.Sprint("free-", n/40%1000) }

// race sends atomic appends until ctx ends, and then until one more is acknowledged.
func (w *worker) race(ctx context.Context, caller int) {
	calls, last := context.WithoutCancel(ctx), map[string]id{}
	for done := false; !done; {
		n := nextRound(calls)
		e := entry{Stream: keyedStream, Key: keyOfRound(n), Body: fmt.Sprintf("%s/%d/%d", w.By, caller, n%1e6), Count: 1 + rand.IntN(3)}
		switch {
		case n%4 == 0:
			e = idempotent(e, n)
		case n%4 == 2:
			e.Key = freeKey(n)
		case w.Archive != "":
			e.Conditional, e.After = true, last[e.Key]
		case rand.IntN(20) > 0: // or else an append without a precondition joins the race
			continue
		}
		reply := w.request(calls, e)
		if reply.Conflict {
			e.Body, e.After, last[e.Key] = e.Body+"/2", reply.To, reply.To
			reply = w.request(calls, e)
		}
		if reply.Reply == uncertain && e.IdempotencyKey != "" {
			e.Body += "/retry"
			reply = w.request(calls, e)
		}
		if reply.Reply == ok {
			last[e.Key], done = reply.ID, ctx.Err() != nil
		}
	}
}

// idempotent gives a request the idempotency key of round n, which all processes use, or of a round
// up to 30 seconds earlier. One in five of those retries has different records.
func idempotent(e entry, n int64) entry {
	back := []int64{0, 0, 1 + rand.Int64N(10), 1 + rand.Int64N(50)}[rand.IntN(4)]
	n -= 4 * back
	e.Key, e.Count = freeKey(n), 1+int(n%3)
	e.IdempotencyKey = fmt.Sprint("once-", n)
	e.Payload = e.IdempotencyKey
	if back > 0 && rand.IntN(5) == 0 {
		e.Payload += "-other"
	}
	return e
}

// request sends an atomic append. It is recorded first, because the process may not see the reply.
// An uncertain append is resolved in the background, so that the race continues while the archive is slow.
func (w *worker) request(ctx context.Context, e entry) entry {
	e.What, e.Began = requested, now()
	w.report(e)
	call, cancel := context.WithTimeout(ctx, []time.Duration{3 * round, 3 * round, 3 * time.Second}[rand.IntN(3)])
	defer cancel()
	e = w.sys.appendAtomic(call, e)
	if e.Reply == uncertain {
		w.writing.Go(func() { w.reportOutcome(w.resolved(ctx, e)) })
		return e
	}
	w.reportOutcome(e)
	return e
}

// handleInOrder is the handler of orderedGroup. It fails for 3 % of the records, for some twice.
func (w *worker) handleInOrder(ctx context.Context, r record, attempts int) (err error) {
	e := entry{What: handled, Stream: keyedStream, Group: orderedGroup, Began: now(), ID: r.ID, Body: r.Body, Altered: r.Altered}
	pause(ctx, rand.N(3*time.Millisecond))
	if n := int(crc32.ChecksumIEEE([]byte(r.Body)) % 100); n < 3 && attempts <= max(n, 1) {
		e.What, err = failed, errors.New("this handler fails at first")
	} else if isPoison(r.Body) {
		err = errPoison
	}
	w.report(e)
	return err
}

// writeBursts takes part in half of the bursts, so that the appends of other processes have to wake
// its archiver. After ctx has ended, it appends until one more record is acknowledged.
func (w *worker) writeBursts(ctx context.Context) {
	calls, joins := context.WithoutCancel(ctx), true
	for done := false; !done; {
		n := nextRound(calls)
		if time.Duration(n)*round%cycle > burst && ctx.Err() == nil {
			joins = rand.IntN(2) == 0
		} else if joins || ctx.Err() != nil {
			done = w.append(calls, briefStream, "", fmt.Sprintf("%s/brief/%d", w.By, n%1e6)).Reply == ok && ctx.Err() != nil
		}
	}
}

// readKeys reads keys and briefStream, again and again.
func (w *worker) readKeys(ctx context.Context) {
	for ctx.Err() == nil {
		n := nextRound(ctx)
		switch n % 8 {
		case 0:
			w.read(ctx, entry{Stream: briefStream, Way: byRead, To: lastID})
		case 2:
			w.read(ctx, entry{Stream: keyedStream, Way: anyWholeWay(), Key: freeKey(n), To: lastID})
		case 5:
			w.read(ctx, entry{Stream: keyedStream, Way: anyWholeWay(), Key: keyOfRound(n - rand.Int64N(200)), To: lastID})
		case 7: // the next round has idempotency keys
			pause(ctx, round/2)
			if mark, err := w.sys.mark(ctx, keyedStream); err == nil {
				w.read(ctx, entry{Stream: keyedStream, Way: []string{byFollow, byLongPoll}[rand.IntN(2)], After: mark.ID})
			}
		}
	}
}

// watchArchive reports the watermarks and the positions of all streams, even while Redis is unavailable.
func (w *worker) watchArchive(ctx context.Context) {
	for ; ctx.Err() == nil; pause(ctx, 250*time.Millisecond) {
		call, cancel := context.WithTimeout(ctx, 3*time.Second)
		w.reportWatermarks(call, w.sys)
		w.reportPositions(call)
		cancel()
	}
}

func (w *worker) reportWatermarks(ctx context.Context, sys *system) {
	for _, stream := range archivedStreams {
		if mark, err := sys.mark(ctx, stream); err == nil {
			w.report(mark)
		}
	}
}
