package publisher

import (
	"context"
	"fmt"
	"time"
)

// clockEvery is the time between two readings of the server's clock while there are
// appends.
const clockEvery = time.Second

// mintTime is the moment, and the number, at which the ids of a flush are minted.
type mintTime struct {
	ms     int64
	number int
}

// tick sets the moment at which the next ids are minted. It stays the same from one
// flush of a batch to the next while both are in flight; see mint.
func (w *writer) tick(ctx context.Context) error {
	if len(w.inFlight) > 0 && w.inBatch() {
		return nil
	}
	now := w.clock.Now().UnixMilli() + aim(w.overtakes)
	number, ms, ok := w.p.cfg.Number.Reserve(now)
	if !ok {
		if err := w.p.cfg.Number.Renew(ctx); err != nil {
			return fmt.Errorf("renew the writer number: %w", err)
		}
		if number, ms, ok = w.p.cfg.Number.Reserve(now); !ok {
			return fmt.Errorf("the writer number is not valid at %s", time.UnixMilli(now))
		}
	}
	w.mintAt = mintTime{ms: ms, number: number}
	return nil
}

func (w *writer) receiveClock(f *flush) error {
	now, err := w.conn.ReceiveTime()
	if err != nil {
		if isRejection(err) {
			return nil // the local clock is used until the next reading
		}
		return err
	}
	w.observeClock(now, f.clock)
	return nil
}

func (w *writer) observeClock(server, sent time.Time) {
	if w.clock.Observe(server, sent, time.Now()) {
		w.p.cfg.Logger.Warn("the clock of redis leapt; it is ignored for now", "stream", w.p.name, "says", server, "expected", w.clock.Now())
	}
	w.clockAt = w.clock.Now().UnixMilli()
}

// clockDue reports whether the server's clock must be read. It is called only while there are
// appends.
func (w *writer) clockDue() bool {
	return w.mintAt.ms-w.clockAt >= clockEvery.Milliseconds()
}
