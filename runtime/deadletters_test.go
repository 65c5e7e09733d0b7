package runtime

import (
	"errors"
	"fmt"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/actors/streamconsumer"
	"github.com/evtlog/evtlog/evtid"
)

// addLetter appends a dead letter as a consumer does, without the record's own fields.
func addLetter(t *testing.T, rt *Runtime, origin evtid.ID) {
	t.Helper()
	dead := rt.Stream("q/s").dead()
	if err := dead.startWriter(t.Context()); err != nil {
		t.Fatal(err)
	}
	_, err := dead.append(t.Context(),
		evtlog.F(streamconsumer.FieldReason, "too bad"), evtlog.F(streamconsumer.FieldAttempts, "3"),
		evtlog.F(streamconsumer.FieldGroup, "g"), evtlog.F(streamconsumer.FieldOrigin, origin.String()),
		evtlog.F(streamconsumer.FieldTruncated, "true"))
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

// The fields of a truncated letter are read from the stream. A record that was retried before
// has the fields of the newest retry only.
func TestRetryOfATruncatedLetter(t *testing.T) {
	t.Parallel()
	_, rt, log := withStream(t, StreamConfig{})
	origin := appended(t, rt.Stream("q/s"))
	for range 2 {
		addLetter(t, rt, origin)
		l := deadLetters(t, rt)[0]
		if l.Done() || !l.Truncated || l.Group != "g" || l.Attempts != 3 || l.Origin != origin {
			t.Fatalf("the letter is %+v", l)
		}
		again, err := log.Group("g").Retry(t.Context(), l)
		if err != nil {
			t.Fatal(err)
		}
		for r, err := range rt.Stream("q/s").Read(t.Context(), evtlog.Window{After: origin}) {
			want := []evtlog.Field{evtlog.F("n", "1"), evtlog.F(FieldRetryOf, origin.String()), evtlog.F(FieldRetryGroup, "g")}
			if err != nil || r.ID != again || fmt.Sprint(r.Fields) != fmt.Sprint(want) {
				t.Errorf("the retried record is %+v, %v; want %v", r, err, want)
			}
		}
		done := deadLetters(t, rt)[0]
		if done.RetriedAs != again {
			t.Errorf("after the retry the letter is %+v", done)
		}
		if _, err := log.Group("g").Retry(t.Context(), done); err == nil {
			t.Error("a letter was retried twice")
		}
		origin = again
	}
}

// A truncated letter whose record is gone cannot be retried, but dropped.
func TestRetryOfALetterWithoutItsRecord(t *testing.T) {
	t.Parallel()
	_, rt, log := withStream(t, StreamConfig{})
	addLetter(t, rt, appended(t, rt.Stream("q/s")).Prev())
	l := deadLetters(t, rt)[0]
	if _, err := log.Group("g").Retry(t.Context(), l); !errors.Is(err, errNoOriginal) {
		t.Errorf("a retry without the record: %v", err)
	}
	if err := log.Group("g").Drop(t.Context(), l); err != nil {
		t.Fatal(err)
	}
	if l = deadLetters(t, rt)[0]; !l.Dropped || !l.Done() {
		t.Errorf("after the drop the letter is %+v", l)
	}
}
