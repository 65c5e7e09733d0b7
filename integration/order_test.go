package integration

import (
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/testing/long"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/runtime"
)

func TestConcurrentAppendsAreStoredInIDOrder(t *testing.T) { checkOrder(t, 20_000) }

func TestLongConcurrentAppendsAreStoredInIDOrder(t *testing.T) {
	long.Test(t)
	checkOrder(t, 200_000)
}

// checkOrder appends about n records from 64 goroutines, and checks that a read returns each
// acknowledged record once, in ascending order of ID.
func checkOrder(t *testing.T, n int) {
	t.Parallel()
	callers, each := 64, n/64
	srv := redistest.Start(t)
	_, log := startWithStream(t, srv, runtime.StreamConfig{})
	got := newReceipts()
	appendLoop(testContext(t), t, log, callers, each, got, nil)
	if got.len() != callers*each {
		t.Fatalf("%d receipts for %d appends", got.len(), callers*each)
	}
	got.check(t, collect(t, log, evtlog.Window{}), false)
}
