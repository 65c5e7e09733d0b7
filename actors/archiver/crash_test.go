package archiver

import (
	"context"
	"errors"
	"sync"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redislog"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
)

// errCrash is what every command replies from the moment of a crash on.
var errCrash = errors.New("crashed")

// steppedLog calls step before and after each command that changes or reads the stream. An
// error fails the command; after it, it hides that the command was done, as a lost reply does.
type steppedLog struct {
	*redislog.Log
	step func() error
}

func stepped[T any](l steppedLog, f func() (T, error)) (reply T, err error) {
	if err = l.step(); err != nil {
		return reply, err
	}
	if reply, err = f(); err == nil {
		err = l.step()
	}
	return reply, err
}

func (l steppedLog) Compare(ctx context.Context, w evtid.ID) (redislog.Rewind, error) {
	return stepped(l, func() (redislog.Rewind, error) { return l.Log.Compare(ctx, w) })
}

func (l steppedLog) ReadRun(ctx context.Context, after evtid.ID, n int) (redislog.Run, error) {
	return stepped(l, func() (redislog.Run, error) { return l.Log.ReadRun(ctx, after, n) })
}

func (l steppedLog) Publish(ctx context.Context, run redislog.Run, prev, w evtid.ID) (bool, error) {
	return stepped(l, func() (bool, error) { return l.Log.Publish(ctx, run, prev, w) })
}

func (l steppedLog) TrimThrough(ctx context.Context, through, archived evtid.ID) (redislog.TrimResult, error) {
	return stepped(l, func() (redislog.TrimResult, error) { return l.Log.TrimThrough(ctx, through, archived) })
}

func (l steppedLog) Groups(ctx context.Context) ([]redislog.GroupInfo, error) {
	return stepped(l, func() ([]redislog.GroupInfo, error) { return l.Log.Groups(ctx) })
}

func (l steppedLog) Head(ctx context.Context) (redislog.StreamHead, error) {
	return stepped(l, func() (redislog.StreamHead, error) { return l.Log.Head(ctx) })
}

// At each step in turn the process dies, or the one command fails, while records are appended.
// The next process finds everything, archives it once and trims to the policy.
func TestFaultAtEachStep(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	for name, dies := range map[string]bool{"the process dies": true, "one command fails": false} {
		t.Run(name, func(t *testing.T) {
			w.t = t
			for at, reached := 0, true; reached; at++ {
				reached = false
				w.reset()
				w.append(40)
				var mu sync.Mutex // after a failed append, the archiver reads ahead
				n := 0
				step := func() error {
					mu.Lock()
					defer mu.Unlock()
					n++
					if n-1 < at || n-1 > at && !dies {
						return nil
					}
					reached = true
					return errCrash
				}
				w.arch.SetHook(func(context.Context, archivetest.Step) error { return step() })
				a := w.archiver(Config{Keep: evtlog.KeepLast(20), Batch: 10}, steppedLog{w.log, step})
				for range 3 {
					_ = a.regularPass(t.Context())
					w.append(15)
				}
				w.arch.SetHook(nil)
				w.check()
				a.lease.Release(t.Context())
				if err := w.archiver(Config{Keep: evtlog.KeepLast(20)}, nil).sweep(t.Context()); err != nil {
					t.Fatal(err)
				}
				w.check()
				if len(w.archived()) != 85 || len(w.live()) != 20 {
					t.Fatalf("step %d: %d archived, %d live", at, len(w.archived()), len(w.live()))
				}
			}
		})
	}
}
