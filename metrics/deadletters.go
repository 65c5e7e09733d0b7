package metrics

import (
	"context"
	"errors"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/runtime"
)

const (
	// maxLetters is the number of a stream's newest dead letters that a scrape reads.
	maxLetters = 10_000
	// recountEvery limits the age of a count: expiry removes archived letters without a trace in Redis.
	recountEvery = 10 * time.Minute
)

// letterCount is the number of open letters that a dead stream had in a state.
type letterCount struct {
	state runtime.StreamInfo
	at    time.Time
	open  int
}

// deadLetters is streams for the dead letters. It reads only the dead streams that have changed.
func (c *runtimeCollector) deadLetters(ctx context.Context, s *samples) (failed int) {
	before, _ := c.letters.Load().(map[evtlog.StreamName]letterCount)
	now := map[evtlog.StreamName]letterCount{}
	all := c.rt.Streams()
	for _, log := range all[:min(len(all), maxStreams)] {
		count := before[log.Name()]
		state, err := log.Dead().Admin().Info(ctx)
		if err == nil && (state != count.state || time.Since(count.at) > recountEvery) {
			count = letterCount{state: state, at: time.Now()}
			count.open, err = countOpen(ctx, log)
		}
		if err != nil {
			failed++
			continue
		}
		now[log.Name()] = count
		s.add(openLetters, float64(count.open), string(log.Name()))
	}
	c.letters.Store(now)
	return failed
}

func countOpen(ctx context.Context, log *runtime.Stream) (open int, _ error) {
	read := 0
	for letter, err := range log.Admin().DeadLetters(ctx) {
		switch read++; {
		case read > maxLetters, errors.Is(err, evtlog.ErrGap), log.Admin().Archive() == nil && errors.Is(err, evtlog.ErrUnreachable):
			return open, nil
		case err != nil:
			return 0, err
		case !letter.Done():
			open++
		}
	}
	return open, nil
}
