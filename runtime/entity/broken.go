package entity

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/engine/entitylog"
	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// A key or view is broken if this release cannot rebuild it from the stored records, so that a retry does
// not help. A process reports what its own calls have found, until a call succeeds or the record is gone.

const (
	// maxBrokenKeys limits the memory and the log lines after a release that breaks every key.
	maxBrokenKeys = 100
	// brokenCheckInterval is the time between two checks while anything is broken.
	brokenCheckInterval = time.Second
	// allViews takes the place of a key for the stream's views, which all fail at the same record.
	allViews = ""
)

// brokenError adds the place of the fault to the error of a rebuild.
type brokenError struct {
	key string
	// id is the unusable record, or the end of gap.
	id evtlog.ID
	// gap is nil unless the key's newest events were lost in that range.
	gap *evtlog.GapError
	err error
}

func (e *brokenError) Error() string { return e.err.Error() }

func (e *brokenError) Unwrap() error { return e.err }

func brokenBy(r evtlog.Record, err error) error {
	return &brokenError{key: strings.Clone(r.Key()), id: r.ID, err: err} // a substring would keep the whole record in memory
}

// persists reports whether the log still contains the cause of e.
func (e *brokenError) persists(ctx context.Context, log entitylog.Log) (bool, error) {
	if e.gap != nil {
		return log.HasLost(ctx, e.key, e.gap)
	}
	for _, err := range log.Read(ctx, e.key, evtlog.Window{After: e.id.Prev(), To: e.id}) {
		if tier.AsGap(err) != nil {
			return false, nil
		}
		return true, err
	}
	return false, nil
}

// brokenSet contains the broken keys and views of one stream. It is safe for concurrent use.
type brokenSet struct {
	log entitylog.Log
	// added wakes watch.
	added chan struct{}
	// size is len(byKey). It spares a successful call the lock.
	size     atomic.Int64
	failures atomic.Int64

	mu    sync.Mutex
	byKey map[string]*brokenError
}

func newBrokenSet(log entitylog.Log) *brokenSet {
	return &brokenSet{log: log, added: make(chan struct{}, 1), byKey: map[string]*brokenError{}}
}

// note records the outcome of using a key or allViews. It ignores errors such as outages.
func (b *brokenSet) note(key string, err error) {
	if err == nil {
		b.remove(key)
		return
	}
	fault, ok := errors.AsType[*brokenError](err)
	if !ok {
		return
	}
	b.failures.Add(1)
	isNew := b.add(key, fault)
	if !isNew {
		return
	}
	message := "entity cannot be rebuilt"
	if key == allViews {
		message = "view cannot be rebuilt"
	}
	b.log.Logger().Error(message, "stream", b.log.Name(), "key", fault.key, "id", fault.id, "err", fault.err)
	select {
	case b.added <- struct{}{}:
	default:
	}
}

func (b *brokenSet) add(key string, fault *brokenError) (isNew bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	known := b.byKey[key]
	isRepeated := known != nil && known.id == fault.id
	lacksRoom := known == nil && key != allViews && len(b.byKey) >= maxBrokenKeys
	if isRepeated || lacksRoom {
		return false
	}
	b.byKey[key] = fault
	b.size.Store(int64(len(b.byKey)))
	return true
}

func (b *brokenSet) remove(key string) {
	if b.size.Load() == 0 {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.byKey, key)
	b.size.Store(int64(len(b.byKey)))
}

// removeFault keeps a newer fault of the same key.
func (b *brokenSet) removeFault(fault *brokenError) {
	b.mu.Lock()
	defer b.mu.Unlock()
	maps.DeleteFunc(b.byKey, func(_ string, f *brokenError) bool { return f == fault })
	b.size.Store(int64(len(b.byKey)))
}

func (b *brokenSet) list() map[string]*brokenError {
	b.mu.Lock()
	defer b.mu.Unlock()
	return maps.Clone(b.byKey)
}

// health returns nil if nothing is broken, and otherwise describes one fault.
func (b *brokenSet) health() error {
	faults := b.list()
	if len(faults) == 0 {
		return nil
	}
	first := slices.Min(slices.Collect(maps.Keys(faults)))
	fault := faults[first]
	what := fmt.Sprintf("key %q cannot be rebuilt at record %s", fault.key, fault.id)
	if first == allViews {
		what = fmt.Sprintf("views cannot be rebuilt at record %s of key %q", fault.id, fault.key)
	}
	if len(faults) > 1 {
		what += fmt.Sprintf(" (the log names %d more)", len(faults)-1)
	}
	return fmt.Errorf("%s: %w", what, fault.err)
}

// watch keeps the reports current until ctx ends, and calls changed whenever the result of health may have
// changed. It performs no I/O while nothing is broken.
func (b *brokenSet) watch(ctx context.Context, changed func()) {
	var checked map[*brokenError]logStatus
	for ctx.Err() == nil {
		fault := b.health()
		changed()
		if fault == nil {
			select {
			case <-b.added:
			case <-ctx.Done():
			}
			continue
		}
		_ = b.log.ReportBroken(ctx, fault.Error()) // the stream's monitor reports the errors of Redis
		_ = supervise.Wait(ctx, brokenCheckInterval)
		checked = b.removeResolved(ctx, checked)
	}
}

// removeResolved removes the faults whose records have left the log, because an erased key may never be
// called again. The argument and the result say when each record last existed, so that a record is read
// again only if it may have been removed.
func (b *brokenSet) removeResolved(ctx context.Context, before map[*brokenError]logStatus) map[*brokenError]logStatus {
	now, err := readStatus(ctx, b.log)
	if err != nil {
		return before
	}
	checked := map[*brokenError]logStatus{}
	for _, fault := range b.list() {
		then, wasChecked := before[fault]
		if wasChecked && then.epoch == now.epoch && then.removals == now.removals && !now.end.Less(fault.id) {
			checked[fault] = now
			continue
		}
		persists, err := fault.persists(ctx, b.log)
		switch {
		case err != nil: // try again next time
		case persists:
			checked[fault] = now
		default:
			b.removeFault(fault)
		}
	}
	return checked
}
