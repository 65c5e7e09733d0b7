package deadlines

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/engine/entitylog"
	"github.com/evtlog/evtlog/internal/engine/supervise"
)

const (
	// wakeTimeout limits one wake-up. An entity resumes an interrupted rebuild at the next attempt.
	wakeTimeout = 30 * time.Second
	// maxRecent limits the concurrent wake-ups that started recently. An older wake-up is presumed to hang,
	// and counts only towards slots.limit, so that it does not hold up the others. slowAfter is the
	// minimum age at which a wake-up is presumed to hang (see slots.patience).
	maxRecent = 256
	slowAfter = 250 * time.Millisecond
)

var errStateBehind = errors.New("the entity's state does not include the record yet")

// wakeUp is one attempt to fire a timer. It is sent to the actor when it has ended.
type wakeUp struct {
	// index is the index that contained the timer, which may have been replaced since.
	index *index
	id    evtlog.ID
	began time.Time

	woken entitylog.Woken
	err   error
}

// slots limits the concurrency of wake-ups.
type slots struct {
	limit   int
	running []*wakeUp // oldest first
	// latency is the duration of the latest successful wake-up.
	latency time.Duration
}

func (s *slots) hasRoom(now time.Time) bool {
	n := len(s.running)
	if n >= s.limit {
		return false
	}
	return n < maxRecent || now.Sub(s.running[n-maxRecent].began) >= s.patience()
}

// patience returns the age at which a wake-up is presumed to hang. In an overloaded process all
// wake-ups are slow, and starting more would only make them time out. The patience therefore grows
// with the latency, and doubles with each further maxRecent wake-ups.
func (s *slots) patience() time.Duration {
	doubled := supervise.Backoff{Min: slowAfter, Max: wakeTimeout}.Delay(len(s.running)/maxRecent-1, 1)
	return max(doubled, 4*s.latency)
}

func (s *slots) add(u *wakeUp) { s.running = append(s.running, u) }

func (s *slots) remove(u *wakeUp, now time.Time) {
	if u.err == nil {
		s.latency = now.Sub(u.began)
	}
	i := slices.Index(s.running, u)
	s.running = slices.Delete(s.running, i, i+1)
}

// wake calls the entity of a target. The result is zero if the target's record no longer exists.
func (s *Scheduler) wake(ctx context.Context, t target, background bool) (entitylog.Woken, error) {
	ctx, cancel := context.WithTimeout(ctx, wakeTimeout)
	defer cancel()
	key, err := s.keyOf(ctx, t)
	if err != nil {
		return entitylog.Woken{}, err
	}
	if evtlog.CheckKey(key) != nil {
		return entitylog.Woken{}, nil
	}
	woken, err := s.cfg.Wake(ctx, key, background)
	if err != nil {
		return woken, err
	}
	if woken.Last.Less(t.id) { // for example, because the key has just been erased
		return entitylog.Woken{}, fmt.Errorf("cannot fire the deadline of record %s: %w", t.id, errStateBehind)
	}
	return woken, nil
}

// keyOf returns the key of a target, or "" if the target is zero or its record has been removed.
func (s *Scheduler) keyOf(ctx context.Context, t target) (string, error) {
	if t.key != "" || t.id.IsZero() {
		return t.key, nil
	}
	for r, err := range s.read(ctx, t.id.Prev(), t.id) {
		if err != nil {
			return "", fmt.Errorf("cannot read record %s: %w", t.id, err)
		}
		return r.Key(), nil
	}
	return "", nil
}
