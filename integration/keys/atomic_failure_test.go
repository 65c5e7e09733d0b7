package keys_test

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/testing/faultproxy"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

func TestAtomicAppendTakesRecordsWithTheMostFields(t *testing.T) {
	t.Parallel()
	onBothServers(t, func(t *testing.T, url string) {
		s := open(t, url, runtime.StreamConfig{})
		var want []evtlog.ID
		for _, n := range []int{2540, evtlog.MaxFields} {
			id, _, err := s.AppendAtomic(wait.Context(t), evtlog.Precondition{IdempotencyKey: fmt.Sprint(n)}, event, slices.Repeat(event, n))
			check(t, err)
			want = append(want, id.Prev(), id)
		}
		wantRecords(t, s, want...)
	})
}

func TestAppendWhoseIdempotencyKeyIsNotStoredLeavesNoRecord(t *testing.T) {
	t.Parallel()
	ctx, srv := wait.Context(t), redistest.Start(t)
	s := open(t, srv.URL(), runtime.StreamConfig{})
	srv.Do("ACL", "SETUSER", "default", "-set")
	_, _, err := sendWithoutIfLast(ctx, s, "request")
	wantError(t, err, evtlog.ErrDenied)
	wantRecords(t, s)

	srv.Do("ACL", "SETUSER", "default", "-xdel")
	_, _, err = sendWithoutIfLast(ctx, s, "request")
	if _, ok := errors.AsType[*evtlog.UncertainError](err); !ok {
		t.Errorf("the record could not be removed, but the error is %v", err)
	}
}

// failAfterWriting replaces the next successful reply to an atomic append with an error. It calls
// meanwhile before it forwards the error.
func failAfterWriting(t *testing.T, proxy *faultproxy.Proxy, meanwhile func()) {
	var failed atomic.Bool
	proxy.Rewrite(func(reply []byte) []byte {
		if !bytes.Contains(reply, []byte("WRITTEN")) || failed.Swap(true) {
			return reply
		}
		meanwhile()
		return []byte("-ERR the interpreter has failed\r\n")
	})
	t.Cleanup(func() {
		if !failed.Load() {
			t.Error("no reply was replaced")
		}
	})
}

func TestErrorOfTheScriptIsNoProofThatNothingWasWritten(t *testing.T) {
	t.Parallel()
	onBothServers(t, func(t *testing.T, url string) {
		proxy := faultproxy.Start(t, addrOf(url))
		s := open(t, proxy.URL(), runtime.StreamConfig{})
		failAfterWriting(t, proxy, func() {})
		id, _, err := s.AppendAtomic(wait.Context(t), evtlog.Precondition{}, event, event)
		check(t, err)
		wantRecords(t, s, id.Prev(), id)
	})
}
