package runtime

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// addDeadLetter appends a dead letter as a consumer does, without the record's own fields.
func addDeadLetter(t *testing.T, rt *Runtime, origin evtid.ID) {
	t.Helper()
	dead := rt.Stream("q/s").dead()
	if err := dead.startWriter(t.Context()); err != nil {
		t.Fatal(err)
	}
	_, err := dead.append(t.Context(),
		evtlog.F(redislog.FieldReason, "too bad"), evtlog.F(redislog.FieldAttempts, "3"),
		evtlog.F(redislog.FieldGroup, "g"), evtlog.F(redislog.FieldOrigin, origin.String()),
		evtlog.F(redislog.FieldTruncated, "true"))
	if err != nil {
		t.Fatal(err)
	}
}

func deadLetters(t *testing.T, rt *Runtime) (letters []DeadLetter) {
	t.Helper()
	for l, err := range rt.Stream("q/s").Group("g").DeadLetters(t.Context()) {
		if err != nil {
			t.Fatal(err)
		}
		letters = append(letters, l)
	}
	return letters
}

// newGroup creates the group g, without a consumer, at the end of the stream.
func newGroup(t *testing.T, s *Stream) *Group {
	t.Helper()
	if _, err := s.recovery.Await(t.Context()); err != nil {
		t.Fatal(err)
	}
	if _, err := s.redis.Group("g").Create(t.Context(), redislog.Newest()); err != nil {
		t.Fatal(err)
	}
	return s.Group("g")
}

// The dead letters are truncated, so their fields are read from the stream.
func TestRetryIsIdempotentAndCountsAsLag(t *testing.T) {
	t.Parallel()
	srv, rt, log := startWithStream(t, StreamConfig{})
	ids := []evtid.ID{appendOne(t, log), appendOne(t, log)}
	g := newGroup(t, log)
	addDeadLetter(t, rt, ids[0])
	addDeadLetter(t, rt, ids[1])
	open := deadLetters(t, rt)
	if err := errors.Join(g.Retry(t.Context(), open[0]), g.Retry(t.Context(), open...)); err != nil { // the second call simulates a retry whose marker was lost
		t.Fatal(err)
	}
	if done := deadLetters(t, rt)[0]; !done.Retried || g.Retry(t.Context(), done) == nil {
		t.Errorf("the dead letter %+v can be retried again", done)
	}
	if lag, err := g.Lag(t.Context()); lag.Records != 2 {
		t.Errorf("lag %+v, %v", lag, err)
	}
	got := make(chan evtlog.Delivery, 10)
	c, err := g.Consume(t.Context(), func(_ context.Context, d evtlog.Delivery) error { got <- d; return nil }, ConsumerConfig{})
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Drain(wait.Context(t)); err != nil || len(got) != 2 {
		t.Fatalf("%d deliveries, %v", len(got), err)
	}
	for _, id := range ids {
		if d := <-got; d.ID != id || d.Attempts != 1 || !slices.Equal(d.Fields, []evtlog.Field{evtlog.F("n", "1")}) {
			t.Errorf("got %+v, want %s", d, id)
		}
	}
	// The consumer removes the retry queue's keys only after it finds the queue empty.
	wait.For(t, "no key of the queue is left", func() bool {
		return !strings.Contains(srv.Do("EVAL", "return table.concat(redis.call('KEYS', '*'))", "0"), "redriv")
	})
}

func TestRetriedRecordsAreBoundedAndGoWithTheirGroup(t *testing.T) {
	t.Parallel()
	srv, _, log := startWithStream(t, StreamConfig{})
	srv.Do("CONFIG", "SET", "maxmemory", "8mb")
	g := newGroup(t, log)
	retry := func() error {
		id := appendOne(t, log)
		return g.Retry(t.Context(), DeadLetter{Group: "g", ID: id, Origin: id, Fields: []evtlog.Field{evtlog.F("v", strings.Repeat("x", 600<<10))}})
	}
	if first, second := retry(), retry(); first != nil || !strings.Contains(fmt.Sprint(second), "retry the rest") {
		t.Errorf("below the limit: %v; above it: %v", first, second)
	}
	if err := g.Delete(t.Context()); err != nil || !errors.Is(retry(), evtlog.ErrNoGroup) {
		t.Errorf("a retry finds the deleted group: %v", err)
	}
	if keys := srv.Do("EVAL", "return table.concat(redis.call('KEYS', '*'))", "0"); strings.Contains(keys, "redriv") {
		t.Errorf("keys are left: %s", keys)
	}
}

// A truncated dead letter needs the original record for a retry. Without the record, it can only be
// dropped.
func TestRetryOfTruncatedDeadLetterNeedsOriginalRecord(t *testing.T) {
	t.Parallel()
	_, rt, log := startWithStream(t, StreamConfig{})
	addDeadLetter(t, rt, appendOne(t, rt.Stream("q/s")).Prev())
	l := deadLetters(t, rt)[0]
	if err := newGroup(t, log).Retry(t.Context(), l); !errors.Is(err, errNoOriginal) {
		t.Errorf("a retry without the record: %v", err)
	}
	if err := log.Group("g").Drop(t.Context(), l); err != nil {
		t.Fatal(err)
	}
	l = deadLetters(t, rt)[0]
	if !l.Dropped || !l.Done() {
		t.Errorf("after the drop the dead letter is %+v", l)
	}
}

// Another Redis client may write fields that Append would reject, or whose names collide with the
// metadata of a dead letter.
func TestRetriedRecordKeepsItsFields(t *testing.T) {
	t.Parallel()
	srv, rt, log := startWithStream(t, StreamConfig{})
	var want []evtlog.Field
	xadd := []string{"XADD", "emq:{q}:stream:s", "*"}
	for i, name := range []string{"dead_id", "id", "dead_dead_id", "dead_reason", "data", "data", "key", "key"} {
		want = append(want, evtlog.F(name, fmt.Sprint(i)))
		xadd = append(xadd, name, fmt.Sprint(i))
	}
	srv.Do(xadd...)
	g, got := log.Group("g"), make(chan []evtlog.Field, 10)
	c, err := g.Consume(t.Context(), func(_ context.Context, d evtlog.Delivery) error {
		got <- d.Fields
		return evtlog.Dead("no")
	}, ConsumerConfig{})
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Drain(wait.Context(t)); err != nil {
		t.Fatal(err)
	}
	letter := deadLetters(t, rt)[0]
	if !slices.Equal(letter.Fields, want) {
		t.Errorf("the dead letter has %q, want %q", letter.Fields, want)
	}
	if err := g.Retry(t.Context(), letter); err != nil {
		t.Fatal(err)
	}
	for _, delivery := range []string{"the first delivery", "the retry"} {
		if fields := wait.Receive(t, delivery, got); !slices.Equal(fields, want) {
			t.Errorf("%s has %q, want %q", delivery, fields, want)
		}
	}
}

// A server's backup relies on this call to include the newest dead letters.
func TestArchiveAndTrimCoversTheDeadLetterStreamOfAWriter(t *testing.T) {
	t.Parallel()
	_, rt, log := startWithStream(t, StreamConfig{Archive: archivetest.NewMemory(), Durability: Batch(10_000)})
	addDeadLetter(t, rt, appendOne(t, log))
	if err := log.Dead().ArchiveAndTrim(t.Context()); err != nil {
		t.Fatal(err)
	}
	if w, err := log.Dead().Admin().Watermark(t.Context()); w != deadLetters(t, rt)[0].ID {
		t.Errorf("the watermark %q is not the ID of the dead letter: %v", w, err)
	}
}

func TestRetryAllDoesNotKeepAllDeadLettersInMemory(t *testing.T) {
	t.Parallel()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	_, _, log := startWithStream(t, StreamConfig{Archive: archivetest.NewMemory(), Durability: Batch(10_000)})
	g, value := newGroup(t, log), evtlog.F("v", strings.Repeat("x", 1_000_000))
	must(log.dead().startWriter(t.Context()))
	const letters = 7
	for range letters {
		_, err := log.dead().append(t.Context(), value, evtlog.F(redislog.FieldReason, "too bad"),
			evtlog.F(redislog.FieldGroup, "g"), evtlog.F(redislog.FieldOrigin, appendOne(t, log).String()))
		must(err)
	}
	listed, err := g.listOpenLetters(t.Context())
	must(err)
	if kept := slices.DeleteFunc(listed, func(l listedLetter) bool { return l.content == nil }); len(kept) > 4 {
		t.Errorf("the listing keeps %d dead letters of 1 MB", len(kept))
	}
	retried, err := g.RetryAll(t.Context())
	must(err)
	queued, err := log.redis.Group("g").Redrives(t.Context(), nil, 2*letters)
	must(err)
	if retried != letters || len(queued) != letters {
		t.Fatalf("%d dead letters were retried and %d are queued, want %d", retried, len(queued), letters)
	}
	for _, item := range queued {
		if !slices.Equal(item.Record.Fields, []evtlog.Field{value}) {
			t.Errorf("record %s was queued without its fields", item.Record.ID)
		}
	}
}
