package keys_test

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/alicebob/miniredis/v2"
	"github.com/alicebob/miniredis/v2/server"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

func TestAnAtomicAppendTakesRecordsWithTheMostFields(t *testing.T) {
	t.Parallel()
	t.Run("redis", func(t *testing.T) {
		s := open(t, redistest.Start(t).URL(), runtime.StreamConfig{})
		var want []evtlog.ID
		for _, n := range []int{2540, evtlog.MaxFields} {
			id, _, err := s.AppendAtomic(wait.Context(t), evtlog.Guard{IdempotencyKey: fmt.Sprint(n)}, event, slices.Repeat(event, n))
			check(t, err)
			want = append(want, id.Prev(), id)
		}
		wantRecords(t, s, want...)
	})
}

// faultyServer returns the URL of a server that asks fails before each command, also inside a script.
// If fails has replied itself, the command does not run.
func faultyServer(t *testing.T, fails func(s *server.Server, c *server.Peer, words []string) bool) string {
	m := miniredis.RunT(t)
	s := m.Server()
	s.SetPreHook(func(c *server.Peer, cmd string, args ...string) bool {
		return fails(s, c, append([]string{cmd}, args...))
	})
	return "redis://" + m.Addr()
}

func TestAnAtomicAppendThatFailsHalfwayLeavesNothing(t *testing.T) {
	t.Parallel()
	bad := []evtlog.Field{evtlog.F("n", "bad")}
	var denied atomic.Value // a further command that fails
	denied.Store("")
	s := open(t, faultyServer(t, func(_ *server.Server, c *server.Peer, words []string) bool {
		if words[0] == "XADD" && slices.Contains(words, "bad") || words[0] == denied.Load() && strings.HasPrefix(words[1], name.Key()) {
			c.WriteError("ERR no")
			return true
		}
		return false
	}), runtime.StreamConfig{})
	ctx, guard := wait.Context(t), evtlog.Guard{IdempotencyKey: "request"}

	// Some of these appends share a call of the script.
	var callers sync.WaitGroup
	written := make([]evtlog.ID, 20)
	for i := range written {
		callers.Go(func() {
			var err error
			written[i], _, err = s.AppendAtomic(ctx, evtlog.Guard{}, event)
			wantError(t, err, nil)
		})
		callers.Go(func() {
			_, _, err := s.AppendAtomic(ctx, guard, event, bad)
			wantRejected(t, err)
		})
	}
	callers.Wait()
	_, _, err := s.AppendAtomic(ctx, guard, event, slices.Repeat(event, evtlog.MaxFields)) // overflows the stack of this server's Lua
	wantRejected(t, err)
	denied.Store("SET")
	_, _, err = s.AppendAtomic(ctx, guard, event, event)
	wantRejected(t, err)
	slices.SortFunc(written, evtlog.ID.Compare)
	wantRecords(t, s, written...)

	denied.Store("XDEL")
	_, _, err = s.AppendAtomic(ctx, guard, event, bad)
	if _, ok := errors.AsType[*evtlog.UncertainError](err); !ok {
		t.Errorf("the first record could not be removed, but the error is %v", err)
	}
}

func wantRejected(t *testing.T, err error) {
	t.Helper()
	if _, ok := errors.AsType[*evtlog.RejectedError](err); !ok {
		t.Errorf("got %v, want a rejection", err)
	}
}

func TestAnErrorOfTheScriptIsNoProofThatNothingWasWritten(t *testing.T) {
	t.Parallel()
	var armed atomic.Bool
	s := open(t, faultyServer(t, func(s *server.Server, c *server.Peer, words []string) bool {
		if words[0] != "EVAL" || !slices.Contains(words, "written") || !armed.Swap(false) {
			return false
		}
		s.Dispatch(server.NewPeer(bufio.NewWriter(io.Discard)), words)
		c.WriteError("ERR upstream failure")
		return true
	}), runtime.StreamConfig{})
	armed.Store(true)
	id, repeated, err := s.AppendAtomic(wait.Context(t), evtlog.Guard{IdempotencyKey: "request"}, event, []evtlog.Field{evtlog.F("n", "written")})
	if err != nil || repeated || armed.Load() {
		t.Fatalf("repeated is %v, the fault is unused: %v; %v", repeated, armed.Load(), err)
	}
	wantRecords(t, s, id.Prev(), id)
}
