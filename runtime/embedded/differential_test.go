package embedded_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

// Preconditions are checked in Go with the in-process Redis, and in Lua with any other Redis. This test gives a
// directory of each kind the same random appends, erasures, trims and restarts, and compares every result.
func TestArchiveFirstAndRedisFirstAgree(t *testing.T) {
	seed := rand.Uint64()
	t.Log("seed", seed)
	archiveFirst := newSubject(t, seed, nil)
	redisFirst := newSubject(t, seed, redistest.Start(t))
	outcomes := map[string]int{}
	for step := range 1500 {
		got, want := archiveFirst.step(), redisFirst.step()
		if got != want {
			t.Fatalf("step %d:\narchive first: %s\nRedis first:   %s", step, got, want)
		}
		outcomes[strings.Fields(got)[0]]++
	}
	for _, outcome := range []string{"written", "duplicate", "mismatch", "conflict", "erased", "restarted"} {
		if outcomes[outcome] == 0 {
			t.Errorf("no step had the outcome %q: %v", outcome, outcomes)
		}
	}
}

// subject is one side of the comparison. Its results name records by number, because the IDs of the sides differ.
type subject struct {
	t      *testing.T
	random *rand.Rand
	dir    string
	// redis is nil for the in-process Redis.
	redis  *redistest.Server
	rt     *runtime.Runtime
	stream *runtime.Stream
	steps  int
	// numbers contains the step that wrote each ID, and written the IDs that were returned for each key.
	numbers map[evtlog.ID]int
	written map[string][]evtlog.ID
}

func newSubject(t *testing.T, seed uint64, redis *redistest.Server) *subject {
	s := &subject{
		t: t, random: rand.New(rand.NewPCG(seed, 0)), dir: t.TempDir(), redis: redis,
		numbers: map[evtlog.ID]int{}, written: map[string][]evtlog.ID{},
	}
	s.start()
	return s
}

func (s *subject) start() {
	url := ""
	if s.redis != nil {
		s.redis.Do("FLUSHALL") // the in-process Redis starts empty too
		url = s.redis.URL()
	}
	s.rt, s.stream = start(s.t, s.dir, config(s.t, url))
}

// step performs a random operation, and describes its result. The first word is the outcome.
func (s *subject) step() string {
	s.steps++
	ctx := wait.Context(s.t)
	key := []string{"", "a", "b", "c", "d", "e"}[s.random.IntN(6)]
	switch choice := s.random.IntN(100); {
	case choice < 1:
		check(s.t, s.rt.Stop(ctx))
		s.start()
		return "restarted"
	case choice < 3 && key != "":
		erased, err := s.stream.Erase(ctx, key)
		check(s.t, err)
		return fmt.Sprint("erased ", erased)
	case choice < 6:
		_, err := s.stream.Trim(ctx, evtlog.KeepLast(1))
		check(s.t, err)
		return "trimmed"
	case choice < 10:
		return s.read(ctx, key)
	case choice < 25:
		id, err := s.log(key).Append(ctx, evtlog.F("step", fmt.Sprint(s.steps)))
		return s.describe(key, id, false, err)
	}
	return s.appendAtomic(ctx, key)
}

func (s *subject) log(key string) runtime.Log {
	if key == "" {
		return s.stream
	}
	return s.stream.Key(key)
}

func (s *subject) read(ctx context.Context, key string) string {
	var text strings.Builder
	for r, err := range s.log(key).Read(ctx, evtlog.Window{Reverse: s.random.IntN(2) == 0, Limit: 40}) {
		check(s.t, err)
		fmt.Fprint(&text, s.numbers[r.ID], r.Fields)
	}
	return "read " + text.String()
}

func (s *subject) appendAtomic(ctx context.Context, key string) string {
	var precondition evtlog.Precondition
	if s.random.IntN(2) == 0 {
		precondition.IdempotencyKey = fmt.Sprint(s.steps/50 + s.random.IntN(3))
	}
	if s.random.IntN(4) > 0 {
		candidates := append([]evtlog.ID{{}}, s.written[key]...)
		newest := len(candidates) - 1
		index := []int{0, max(newest-1, 0), newest, newest}[s.random.IntN(4)]
		precondition.IfLast = &candidates[index]
	}
	records := [][]evtlog.Field{{evtlog.F("part", "1")}, {evtlog.F("part", "2")}}[:1+s.random.IntN(2)]
	id, duplicate, err := s.log(key).AppendAtomic(ctx, precondition, records...)
	return s.describe(key, id, duplicate, err)
}

func (s *subject) describe(key string, id evtlog.ID, duplicate bool, err error) string {
	conflict, isConflict := errors.AsType[*evtlog.ConflictError](err)
	switch {
	case isConflict:
		return fmt.Sprintf("conflict on %q with %d", key, s.numbers[conflict.Last])
	case errors.Is(err, evtlog.ErrIdempotencyMismatch):
		return "mismatch"
	case errors.Is(err, evtlog.ErrNotArchived):
		return "duplicate of an erased record"
	case err != nil:
		s.t.Fatal(err)
	case duplicate:
		return fmt.Sprintf("duplicate on %q of %d", key, s.numbers[id])
	}
	s.numbers[id] = s.steps
	s.written[""] = append(s.written[""], id)
	if key != "" {
		s.written[key] = append(s.written[key], id)
	}
	return "written to " + key
}
