package datadir

import (
	"context"
	"slices"
	"testing"

	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

// A second evictor would not know the consumers of the first runtime, and would evict their unread records.
func TestRuntimesOfADirectoryShareOneEvictor(t *testing.T) {
	t.Parallel()
	d, err := Open(wait.Context(t), Dir(t.TempDir()), Options{Purpose: Serve})
	if err != nil {
		t.Fatal(err)
	}
	first, err := d.Start(wait.Context(t), runtime.Config{})
	if err != nil {
		t.Fatal(err)
	}
	defer first.Stop(context.Background())
	second, err := d.StartTemporary(wait.Context(t), runtime.Config{})
	if err != nil {
		t.Fatal(err)
	}
	defer second.Stop(context.Background())

	evicts := func(rt *runtime.Runtime) bool {
		return slices.ContainsFunc(rt.Health().Components, func(c runtime.Component) bool { return c.Path == "redis/memory" })
	}
	if !evicts(first) || evicts(second) {
		t.Errorf("the first runtime evicts: %t, the second: %t; want only the first", evicts(first), evicts(second))
	}
}
