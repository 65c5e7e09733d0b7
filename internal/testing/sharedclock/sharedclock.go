// Package sharedclock gives several processes the same simulated time.
//
// A file stores how many microseconds the simulated time is ahead of the real time. Go programs copy that
// value to a test clock, and redis-server reads it through integration/chaos/testdata/clock.c.
package sharedclock

import (
	"context"
	"encoding/binary"
	"errors"
	"os"
	"time"

	"github.com/evtlog/evtlog/internal/redis/testclock"
	"github.com/evtlog/evtlog/internal/storage/filestore"
)

// Env is the environment variable that contains the path of the file.
const Env = "CHAOS_CLOCK"

// gcAge replaces the hour for which an archive node keeps obsolete entries, which Raft dates with the real time.
const gcAge = time.Second

// Set stores how far the simulated time is ahead. It creates the file if necessary.
func Set(path string, ahead time.Duration) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY, 0o600) // truncating the file would crash a process that has mapped it
	if err != nil {
		return err
	}
	return errors.Join(binary.Write(f, binary.NativeEndian, ahead.Microseconds()), f.Close())
}

// Join returns a context with a test clock that shows the simulated time. It also speeds up garbage
// collection in this process. Call Join before you open an archive.
func Join(ctx context.Context) (context.Context, error) {
	filestore.SetGCAge(gcAge)
	clock := testclock.New()
	return testclock.With(ctx, clock), Sync(ctx, clock)
}

// Sync advances clock to the simulated time.
func Sync(ctx context.Context, clock *testclock.Clock) error {
	f, err := os.Open(os.Getenv(Env))
	if err != nil {
		return err
	}
	defer f.Close()
	var micros int64
	if err := binary.Read(f, binary.NativeEndian, &micros); err != nil {
		return err
	}
	return clock.Advance(ctx, time.Duration(micros)*time.Microsecond-clock.Ahead())
}
