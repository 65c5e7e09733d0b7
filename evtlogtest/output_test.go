package evtlogtest_test

import (
	"context"
	"io"
	"strings"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/runtime"
)

// captured is a testing.TB that records its output.
type captured struct {
	testing.TB
	out strings.Builder
}

func (c *captured) Output() io.Writer { return &c.out }

func TestHandlerErrorAppearsInTestOutput(t *testing.T) {
	t.Parallel()
	test := &captured{TB: t}
	rt := evtlogtest.Start(test, runtime.Config{})
	orders := evtlogtest.Open(t, rt, runtime.StreamConfig{Name: "q/s"})
	handler := func(context.Context, evtlog.Delivery) error { panic("no such customer") }
	evtlogtest.Consume(t, orders.Group("g"), handler, runtime.ConsumerConfig{MaxDeliveries: 1})
	if _, err := rt.Stream("q/s").Append(t.Context(), evtlog.F("n", "1")); err != nil {
		t.Fatal(err)
	}
	evtlogtest.Drain(t, rt)
	if err := rt.Stop(t.Context()); err != nil {
		t.Fatal(err)
	}
	if first, _, _ := strings.Cut(test.out.String(), "\n"); !strings.Contains(first, "no such customer") {
		t.Errorf("the output begins with %q", first)
	}
}
