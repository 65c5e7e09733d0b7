package publisher_test

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/actors/publisher"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/supervise"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/supervisetest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
)

func TestAnIdleWriterHasNoConnection(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	b := benchOn(t, client(t, server.URL()), publisher.Config{}, nil)
	b.run(t, b.IdleAfter(100*time.Microsecond).Spec())
	idle := func() bool { return !strings.Contains(server.Do("CLIENT", "LIST"), "writer:") }
	var l results
	for i := range 200 {
		if i%10 == 0 {
			wait.For(t, "the connection to close", idle)
		}
		l.append(t, b, fmt.Sprint(i))
	}
	l.check(t, stored(t, b.log))
	if states := seen[notice.StateChanged](&b.journal); len(states) != 2 || b.Stats().Reconnects != 0 {
		t.Errorf("waking counts as a fault: %v, %+v", states, b.Stats())
	}
	wait.For(t, "the connection to close", idle)
	server.Do("SET", feedStream(t).Key(), "text")
	if _, err := b.Append(wait.Context(t), evtlog.F("k", "v")); !errors.Is(err, evtlog.ErrWrongType) {
		t.Errorf("append to a string: %v", err)
	}
}

func TestAPanicLosesNoAppend(t *testing.T) {
	t.Parallel()
	var inWriter atomic.Bool
	b := benchOn(t, client(t, redistest.Start(t).URL()), publisher.Config{OnCommit: func(_, _ evtid.ID, _ int) {
		if inWriter.Swap(false) {
			panic("in the writer")
		}
	}}, nil)
	component := b.run(t, supervisetest.Panicking(b.Spec()))
	var l results
	var load sync.WaitGroup
	var done atomic.Bool
	for i := range 16 {
		load.Go(func() {
			for n := 0; !done.Load(); n++ {
				l.append(t, b, fmt.Sprint(i, n))
			}
		})
	}
	for i, crash := range []func(){func() { component.Send(supervisetest.Panic{}) }, func() { inWriter.Store(true) }} {
		before := b.Stats().Appended
		wait.For(t, "load", func() bool { return b.Stats().Appended > before+100 })
		crash()
		wait.For(t, "the restart", func() bool {
			n := component.Node()
			return n.Restarts == i+1 && errors.As(n.Err, new(*supervise.PanicError))
		})
	}
	done.Store(true)
	load.Wait()
	l.check(t, stored(t, b.log))
}

// A load balancer sends nothing to a process that is degraded. So no append may be needed to end that.
func TestAnIdlePublisherIsDegradedForAsLongAsAppendsWouldFail(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	b := benchOn(t, client(t, server.URL()), publisher.Config{}, nil)
	component := b.run(t, b.IdleAfter(10*time.Millisecond).Spec())
	server.Do("CONFIG", "SET", "maxmemory", "1")
	if _, err := b.Append(wait.Context(t), evtlog.F("k", "v")); !errors.Is(err, evtlog.ErrOutOfMemory) {
		t.Fatalf("append at the memory limit: %v", err)
	}
	wait.For(t, "a probe to be rejected", func() bool { return !strings.Contains(server.Do("INFO", "errorstats"), "OOM:count=1\r") })
	wait.For(t, "the reason", func() bool { return errors.Is(component.Node().Err, evtlog.ErrOutOfMemory) })
	server.Do("CONFIG", "SET", "maxmemory", "0")
	wait.For(t, "it is ready again", func() bool { return component.Node().State == notice.Ready })
	if records := stored(t, b.log); len(records) > 0 {
		t.Errorf("a probe has written %v", records)
	}
}
