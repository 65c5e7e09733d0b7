package main

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"time"
)

// This file is the work on privateStream: erasures, the reads that look for erased records, and backups.

// keptKey is the key that is never erased.
const keptKey = "kept"

// secretOf returns the bytes that only one record of privateStream has. They cannot be compressed,
// so a search finds them in a backup.
func secretOf(body string) string {
	secret := make([]byte, 512)
	_, _ = rand.NewChaCha8(sha256.Sum256([]byte(body))).Read(secret)
	return string(secret)
}

// eraseKeys appends to a new key and erases it, again and again. After ctx has ended, it continues until
// that has succeeded once more.
func (w *worker) eraseKeys(ctx context.Context) {
	calls := context.WithoutCancel(ctx)
	var written []record
	for n, done := 0, false; !done; n++ {
		last, key := ctx.Err() != nil, fmt.Sprintf("%s-%d", w.By, n)
		var replies []entry
		known := true // a record that arrives after the erasure would escape it
		for i, key := range []string{key, keptKey, key, keptKey} {
			e := w.append(calls, privateStream, key, fmt.Sprintf("%s/%s/%d/%d", w.By, privateStream, n, i))
			replies, written = append(replies, e), append(written, record{ID: e.ID, Body: e.Body, Key: key})
			known = known && e.Reply == ok
		}
		pause(ctx, 500*time.Millisecond+rand.N(2*time.Second)) // so the records are in any tier, and in the buffers of followers
		if !known {
			continue
		}
		w.erase(calls, privateStream, key)
		for _, way := range ways {
			w.read(calls, entry{Stream: privateStream, Way: way, After: replies[0].ID.Prev(), To: lastID})
		}
		w.read(calls, entry{Stream: privateStream, Way: anyWholeWay(), Key: key, To: lastID})
		if w.Backup != "" && (last || n%3 == 0) {
			w.backUp(calls, written, n)
		}
		done = last
	}
}

// erase repeats the erasure of a key until it succeeds, as the manual says.
func (w *worker) erase(ctx context.Context, stream, key string) {
	w.report(entry{What: erasing, Stream: stream, Key: key})
	var began int64
	w.retry(ctx, "erase", func(ctx context.Context) error {
		began = now()
		return w.sys.erase(ctx, stream, key)
	})
	w.report(entry{What: erased, Stream: stream, Key: key, Began: began})
}

// backUp makes a backup. It reports the records of keyedStream in it, and the written records whose
// bytes are in it. One more record is archived first, to show that the search can find one.
func (w *worker) backUp(ctx context.Context, written []record, n int) {
	control := w.append(ctx, privateStream, keptKey, fmt.Sprintf("%s/%s/%d/control", w.By, privateStream, n))
	if control.Reply == ok {
		call, cancel := context.WithTimeout(ctx, 3*time.Second)
		_ = w.sys.waitArchived(call, privateStream, control.ID)
		cancel()
	}
	began := now()
	tar, err := backUp(w.sys.local)
	found := entry{What: backedUp, Stream: privateStream, Began: began}
	for _, r := range append([]record{{ID: control.ID, Body: control.Body, Key: keptKey}}, written...) {
		if bytes.Contains(tar, []byte(secretOf(r.Body)[100:132])) {
			found.Records = append(found.Records, r)
		}
	}
	w.report(outcome(found, err))
	if err != nil {
		return
	}
	errOld := os.RemoveAll(w.Backup)
	e, err := unpack(ctx, tar, w.Backup)
	e.What, e.Stream, e.Began = backedUp, keyedStream, began
	w.report(outcome(e, errors.Join(errOld, err)))
}

// followPrivate keeps a follower connected, so that the process has recent records in its memory.
func (w *worker) followPrivate(ctx context.Context) {
	var recent []id
	for r, err := range w.sys.follow(ctx, privateStream, id{}) {
		if err == nil {
			recent = append(recent[max(0, len(recent)-24):], r.ID)
			after := recent[0].Prev()
			w.private.Store(&after)
		}
	}
}

// readPrivate reads the recent records of privateStream in each way, again and again.
func (w *worker) readPrivate(ctx context.Context) {
	for n := 0; ctx.Err() == nil; n++ {
		if after := w.private.Load(); after != nil {
			w.read(ctx, entry{Stream: privateStream, Way: ways[n%len(ways)], After: *after, To: lastID})
		}
		pause(ctx, 500*time.Millisecond)
	}
}
