package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/entity"
)

const (
	deadlineInterval = time.Second / 500
	// activeAlarms is low, so that most deadlines have to load their entity first.
	activeAlarms = 1000
	// distant is the delay of the deadlines that stay pending.
	distant = 24 * time.Hour
)

// alarm is both the state and the event of an entity that has only a deadline.
type alarm struct {
	At   time.Time
	Rang bool
}

func (a alarm) deadline() time.Time {
	if a.Rang {
		return time.Time{}
	}
	return a.At
}

// alarms are the entities of one stream.
type alarms struct {
	*entity.Entities[alarm, alarm]
	log *runtime.Stream
}

func startAlarms(ctx context.Context, log *runtime.Stream) (alarms, error) {
	entities, err := entity.Start(ctx, log, entity.Config[alarm, alarm]{
		Apply:      func(a *alarm, event alarm) { *a = event },
		Deadline:   alarm.deadline,
		OnDeadline: func(a alarm, _ time.Time) []alarm { return []alarm{{At: a.At, Rang: true}} },
		MaxActive:  activeAlarms,
	})
	return alarms{entities, log}, err
}

// set gives n keys a deadline each, deadlineInterval apart and beginning at first.
func (a alarms) set(ctx context.Context, prefix string, n int, first time.Time) error {
	return distribute(n, entityCallers, func(_, i int) error {
		event := alarm{At: first.Add(time.Duration(i) * deadlineInterval)}
		_, err := a.Do(ctx, prefix+matchKey(i), func(alarm) ([]alarm, error) { return []alarm{event}, nil })
		return err
	})
}

// leadFor returns how long before the first of n deadlines the benchmark must begin to set them. It
// times a sample of that work, and allows for the rest to be three times slower.
func (a alarms) leadFor(ctx context.Context, n int) (time.Duration, error) {
	trials, start := min(n, 500), time.Now()
	err := a.set(ctx, "trial-", trials, start.Add(distant))
	return 3 * time.Since(start) * time.Duration(n/trials), err
}

// ring sets n deadlines, and returns how late a follower receives their events.
func (a alarms) ring(ctx context.Context, n int) (lateness []time.Duration, err error) {
	lead, err := a.leadFor(ctx, n)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, lead+timeout)
	defer cancel()
	last, err := a.log.Last(ctx)
	if err != nil {
		return nil, err
	}
	if err := a.set(ctx, "due-", n, time.Now().Add(lead)); err != nil {
		return nil, err
	}
	for r, err := range a.log.Follow(ctx, last) {
		if err != nil {
			return nil, err
		}
		var event alarm
		if err := r.Unmarshal(&event); err != nil {
			return nil, err
		}
		if event.Rang {
			lateness = append(lateness, time.Since(event.At))
		}
		if len(lateness) == n {
			return lateness, nil
		}
	}
	return nil, fmt.Errorf("only %d of %d deadlines fired: %w", len(lateness), n, context.Cause(ctx))
}

// runDeadlines has a single round, because a round takes about half a minute.
func runDeadlines(ctx context.Context, e *env) ([]Row, error) {
	s, err := measureDeadlines(ctx, e, e.scale(100_000), e.scale(5000))
	row := Row{Name: "entity-deadlines", Unit: "ms (p99)", Product: s.p99 / 1000, P50: s.p50, P99: s.p99}
	return []Row{row.withResult(row.Product, atMost(100))}, err
}

// measureDeadlines returns the lateness of the due deadlines.
func measureDeadlines(ctx context.Context, e *env, pending, due int) (sample, error) {
	return e.inNewDirectory(ctx, func(rt *runtime.Runtime) (sample, error) {
		log, err := storeAlarms(ctx, rt, pending)
		if err != nil {
			return sample{}, err
		}
		a, err := loadAlarms(ctx, log, pending)
		if err != nil {
			return sample{}, err
		}
		lateness, err := a.ring(ctx, due)
		return sample{}.withLatencies(lateness), err
	})
}

// storeAlarms returns a new stream in which n keys have a distant deadline.
func storeAlarms(ctx context.Context, rt *runtime.Runtime, n int) (*runtime.Stream, error) {
	log, err := rt.Open(ctx, runtime.StreamConfig{Name: streamOf("entities")})
	if err != nil {
		return nil, err
	}
	template, err := alarmRecord(ctx, rt)
	if err != nil {
		return nil, err
	}
	return log, copyToKeys(ctx, log, template, n)
}

// loadAlarms starts the entities, and waits until their scheduler has loaded n deadlines.
func loadAlarms(ctx context.Context, log *runtime.Stream, n int) (alarms, error) {
	a, err := startAlarms(ctx, log)
	if err != nil {
		return a, err
	}
	err = waitUntil(ctx, "the scheduler has loaded the deadlines", func() (bool, error) {
		stats, _ := log.Admin().Entities()
		return stats.Deadlines == n, nil
	})
	if err != nil {
		return a, err
	}
	_, err = a.ring(ctx, 1) // lets the scheduler finish its checkpoint
	return a, err
}

// alarmRecord returns the record with which an entity of another stream has set a distant deadline.
func alarmRecord(ctx context.Context, rt *runtime.Runtime) (evtlog.Record, error) {
	log, err := rt.Open(ctx, runtime.StreamConfig{Name: streamOf("template")})
	if err != nil {
		return evtlog.Record{}, err
	}
	a, err := startAlarms(ctx, log)
	if err != nil {
		return evtlog.Record{}, err
	}
	if err := a.set(ctx, "", 1, time.Now().Add(distant)); err != nil {
		return evtlog.Record{}, err
	}
	for r, err := range log.Read(ctx, evtlog.Window{}) {
		return r, err
	}
	return evtlog.Record{}, errors.New("the entity has written no record")
}

// copyToKeys appends a copy of r to each of n keys, which is much faster than activating n entities.
func copyToKeys(ctx context.Context, log *runtime.Stream, r evtlog.Record, n int) error {
	others := slices.DeleteFunc(slices.Clone(r.Fields), func(f evtlog.Field) bool { return f.Name == evtlog.KeyField })
	records := make([][]evtlog.Field, n)
	for i := range records {
		records[i] = append([]evtlog.Field{evtlog.F(evtlog.KeyField, matchKey(i))}, others...)
	}
	for batch := range slices.Chunk(records, 10*appendBatchSize) {
		if _, err := log.AppendBatch(ctx, batch...); err != nil {
			return err
		}
	}
	return log.ArchiveAndTrim(ctx)
}
