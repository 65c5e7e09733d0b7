package main

import (
	"context"
	"errors"
	"io"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/evtlog/evtlog"
)

// gatedLog accepts appends once open is closed.
type gatedLog struct {
	eventLog
	open chan struct{}
}

func (l gatedLog) AppendBatch(context.Context, ...[]evtlog.Field) ([]evtlog.Receipt, error) {
	<-l.open
	return nil, nil
}

func TestAppendReadsOnlyAFewLargeLinesAhead(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const lines = 300
		large := []evtlog.Field{evtlog.F("data", strings.Repeat("1", 1_000_000))}
		parsed := make(chan struct{}, lines)
		parse := func([]byte) ([]evtlog.Field, error) {
			parsed <- struct{}{}
			return large, nil
		}
		a := &app{stdin: strings.NewReader(strings.Repeat("1\n", lines)), stdout: io.Discard}
		log, done := gatedLog{open: make(chan struct{})}, make(chan error)
		go func() { done <- a.appendLines(t.Context(), log, parse, 0) }()
		synctest.Wait()
		if len(parsed) > 10 {
			t.Errorf("%d lines of 1 MB wait for the first append", len(parsed))
		}
		close(log.open)
		if err := <-done; err != nil {
			t.Fatal(err)
		}
		if len(parsed) != lines {
			t.Errorf("%d lines were read, want %d", len(parsed), lines)
		}
	})
}

func TestInterruptedReadIsNotTheEndOfTheInput(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	lines := make(chan inputLine)
	close(lines)
	for range 50 { // select chooses at random
		if _, err := nextLines(ctx, lines); !errors.Is(err, context.Canceled) {
			t.Fatalf("got %v, want %v", err, context.Canceled)
		}
	}
}
