package memory

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/evtlog/evtlog"
)

const (
	mib       = 1 << 20
	testLimit = 128 * mib
)

func measure(b *Budget, measured usage) pressure {
	return b.endMeasurement(measured, b.beginMeasurement())
}

func TestAppendsAreAdmittedInOrder(t *testing.T) {
	t.Parallel()
	b := New(testLimit)
	measure(b, usage{total: 90 * mib})
	large, small := b.enqueue(10*mib), b.enqueue(1)
	overtook := b.TryReserve(1)
	if overtook || len(small.result) > 0 {
		t.Fatal("a small append overtook a large one")
	}
	b.withdraw(large, context.Canceled)
	if len(small.result) == 0 {
		t.Fatal("an append waits behind a cancelled one")
	}
}

func TestWritesDuringAMeasurementStayCounted(t *testing.T) {
	t.Parallel()
	b := New(testLimit)
	included := b.beginMeasurement()
	b.Count(32 * mib)
	p := b.endMeasurement(usage{}, included)
	if !p.full {
		t.Error("the write was forgotten")
	}
}

func TestAppendsFailOnlyWithoutProgress(t *testing.T) {
	t.Parallel()
	for advice, used := range map[string]usage{"check the archive": mainUsage(32 * mib), "IdempotencyWindow": {total: 96 * mib}} {
		b := New(testLimit)
		measure(b, used)
		w := b.enqueue(1)
		for range 3 {
			b.NoteProgress()
			for range stalledPolls - 1 {
				measure(b, used)
			}
		}
		if len(w.result) > 0 {
			t.Fatalf("the wait ended with %v although the archive made progress", <-w.result)
		}
		p := measure(b, used)
		if !errors.Is(p.err, evtlog.ErrOutOfMemory) {
			t.Fatalf("health is %v, want ErrOutOfMemory", p.err)
		}
		if err := <-w.result; !strings.Contains(err.Error(), advice) {
			t.Errorf("the error %q lacks %q", err, advice)
		}
		p = measure(b, usage{})
		if p.err != nil {
			t.Errorf("an empty Redis is reported as %v", p.err)
		}
	}
}

func TestCacheShrinksAsOtherDataGrows(t *testing.T) {
	t.Parallel()
	b := New(testLimit)
	p := measure(b, usage{total: 96 * mib, main: 5 * mib})
	if p.cache != 2*mib {
		t.Errorf("the cache may use %d bytes, want %d", p.cache, 2*mib)
	}
}

func TestAppendsThatCanNeverFitDoNotWait(t *testing.T) {
	t.Parallel()
	b := New(testLimit)
	if err := b.Reserve(t.Context(), testLimit); !errors.Is(err, evtlog.ErrTooLarge) {
		t.Errorf("an oversized batch got %v", err)
	}
	measure(b, mainUsage(testLimit))
	w := b.enqueue(1)
	b.Close()
	if err := <-w.result; !errors.Is(err, evtlog.ErrStopped) {
		t.Errorf("a stop ended the wait with %v", err)
	}
}
