package datadir

import (
	"context"
	"fmt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/runtime"
)

// An operator's command can name a stream that the directory's program has not opened. The command then opens
// the stream in a temporary runtime. A lock for each stream keeps the program from opening the stream in the
// middle of a change, which the program's entities, consumers and writers would not notice.

// StartTemporary starts a second runtime on the directory's Redis. Stopping that runtime leaves the directory open.
func (d *Directory) StartTemporary(ctx context.Context, cfg runtime.Config) (*runtime.Runtime, error) {
	cfg.Redis = d.Redis()
	return runtime.Unstable{}.StartOnHost(ctx, cfg, temporaryHost{d})
}

// temporaryHost is the [runtime.UnstableHost] of a temporary runtime.
type temporaryHost struct{ *Directory }

func (temporaryHost) Temporary() bool       { return true }
func (temporaryHost) Drain(context.Context) {}
func (temporaryHost) Close() error          { return nil }

// LockStream does nothing, because a command that changes the stream already holds the lock.
func (temporaryHost) LockStream(context.Context, evtlog.StreamName) (func(), error) {
	return func() {}, nil
}

// Temporary implements [runtime.UnstableHost].
func (d *Directory) Temporary() bool { return false }

// OnDrain sets the function that ends the commands when the runtime stops. Call it before anything
// can stop the runtime. drain must tolerate repeated and concurrent calls.
func (d *Directory) OnDrain(drain func(context.Context)) { d.drain = drain }

// Drain implements [runtime.UnstableHost].
func (d *Directory) Drain(ctx context.Context) {
	if d.drain != nil {
		d.drain(ctx)
	}
}

// streamLock describes the holder of a stream's lock.
type streamLock struct {
	// interrupt asks the holder to finish early. It is nil if the holder cannot.
	interrupt func()
	// preempts is true for the program, which interrupts commands. Commands wait for each other.
	preempts bool
	released chan struct{}
}

// LockStream implements [runtime.UnstableHost].
func (d *Directory) LockStream(ctx context.Context, name evtlog.StreamName) (unlock func(), err error) {
	return d.acquire(ctx, name, &streamLock{preempts: true})
}

// LockForCommand locks a stream so that a command can change it in a temporary runtime. If the
// program tries to open the stream meanwhile, the program calls interrupt (unless nil) and waits
// for unlock.
func (d *Directory) LockForCommand(ctx context.Context, name evtlog.StreamName, interrupt func()) (unlock func(), err error) {
	return d.acquire(ctx, name, &streamLock{interrupt: interrupt})
}

func (d *Directory) acquire(ctx context.Context, name evtlog.StreamName, own *streamLock) (unlock func(), err error) {
	own.released = make(chan struct{})
	for {
		found, locked := d.streamLocks.LoadOrStore(name, own)
		if !locked {
			return func() {
				d.streamLocks.Delete(name)
				close(own.released)
			}, nil
		}
		holder := found.(*streamLock)
		if own.preempts && holder.interrupt != nil {
			holder.interrupt()
		}
		select {
		case <-holder.released:
		case <-ctx.Done():
			return nil, fmt.Errorf("stream %s is busy (it is being opened, or a command is changing it): %w; try again", name, context.Cause(ctx))
		}
	}
}
