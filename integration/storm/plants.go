package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// plants are deliberate faults that test the storm itself: it has to find each. They are in
// the workers, around the calls of evtlog, or they are removals.
var plants = map[string]string{
	"trim-by-count": "trims by a count of the records to keep that was taken earlier",
	"ack-first":     "acknowledges a record, and handles it afterwards",
	"new-id":        "appends a record again, with a new id, if the reply was lost",
	"early-mark":    "says that records are archived before they are",
	"skip-page":     "leaves out a page of a window if a trim runs meanwhile",
	"no-void":       "does not void the atomic appends of a lost connection",
	"no-floor":      "trusts the index of keys of a Redis that has forgotten records",
	"no-gap-check":  "lets an ordered group pass the entries that a late read has taken",
}

// removal takes a safeguard out of the source from which the workers are built.
type removal struct{ file, text, instead string }

var removals = map[string]removal{
	"no-void":      {"actors/publisher/atomic.go", "w.conn.Void(w.attemptsOn)", "nil"},
	"no-floor":     {"actors/publisher/reconnect.go", "w.floor = w.newest", ""},
	"no-gap-check": {"actors/streamconsumer/ordered.go", "m.followsOn(read)", "true"},
}

// apply returns the changed source. root is the directory of the module.
func (r removal) apply(root string) (string, error) {
	source, err := os.ReadFile(filepath.Join(root, r.file))
	if n := strings.Count(string(source), r.text); err == nil && n != 1 {
		err = fmt.Errorf("%s has %q %d times instead of once; update the removals in integration/storm/plants.go", r.file, r.text, n)
	}
	return strings.Replace(string(source), r.text, r.instead, 1), err
}

type (
	handler = func(ctx context.Context, stream, group string, r record, attempts int) error
	reader  = func(ctx context.Context, from, to time.Time) ([]record, error)
)

// plantHandler replies at once and does the work a moment later.
func (w *worker) plantHandler(handle handler) handler {
	if w.Plant != "ack-first" {
		return handle
	}
	return func(ctx context.Context, stream, group string, r record, _ int) error {
		time.AfterFunc(50*time.Millisecond, func() { _ = handle(context.WithoutCancel(ctx), stream, group, r, 2) })
		return nil
	}
}

// plantRetry appends an uncertain record again. It reports whether it did.
func (w *worker) plantRetry(ctx context.Context, e entry) bool {
	if w.Plant != "new-id" {
		return false
	}
	w.append(ctx, e.Stream, e.Body)
	return true
}

// plantReader leaves 20 records out if the oldest record in Redis was trimmed meanwhile.
func (w *worker) plantReader(read reader) reader {
	if w.Plant != "skip-page" {
		return read
	}
	return func(ctx context.Context, from, to time.Time) ([]record, error) {
		before, _, _ := ends(ctx, w.Redis)
		records, err := read(ctx, from, to)
		after, _, _ := ends(ctx, w.Redis)
		if before == after || len(records) < 60 {
			return records, err
		}
		return append(records[:20:20], records[40:]...), err
	}
}

// plantTrim trims in a loop by a count that is a moment old.
func (w *worker) plantTrim(ctx context.Context) {
	if w.Plant != "trim-by-count" || w.Writers == 0 || w.Archive == "" {
		return
	}
	for ; ctx.Err() == nil; pause(ctx, time.Second) {
		mark, err := w.sys.watermark(ctx)
		if err != nil {
			continue
		}
		waiting, err := liveRecords(ctx, w.Redis, mark.Next().Entry())
		if err != nil {
			continue
		}
		pause(ctx, 100*time.Millisecond)
		_, _ = redisDo(ctx, w.Redis, "XTRIM", streamKey, "MAXLEN", len(waiting))
	}
}
