package main

import (
	"context"
	"fmt"

	"github.com/evtlog/evtlog/integration/chaos/internal/transfers"
)

// yearEdits make the evtlog command use the simulated time. They change none of evtlog's other packages.
var yearEdits = []sourceEdit{
	{"cmd/evtlog/main.go", "import (", `import ( "` + module + `/internal/testing/sharedclock"`},
	{"cmd/evtlog/main.go", "context.AfterFunc(ctx, stop)", "context.AfterFunc(ctx, stop); ctx, err := sharedclock.Join(ctx); if err != nil { panic(err) }"},
}

// yearBugs are the seeded bugs that a simulated year must find.
var yearBugs = map[string]sourceBug{
	// Recovery accepts a copy of Redis from before an erasure.
	"missed-erasure": {transfers.ErasedStays, "internal/actors/recovery/tombstones.go", "p.state.Purged.Less(p.tombstones.Settled)", "TEXT && !ON"},
	// A tombstone omits the key's request IDs and causes.
	"empty-tombstone": {transfers.ErasedStays, "internal/engine/lifecycle/erase.go", "t.AddCommand(r)", "if !ON { TEXT }"},
	// DoFor ignores tombstones.
	"effect-after-erasure": {transfers.ErasedStays, "runtime/entity/erased.go", "case c.duplicate:", "case c.duplicate, ON && c.isEffect():"},
	// A restore ignores the tombstones that only the bucket contains.
	"no-tombstone-restore": {transfers.RestoreWorks, "archive/history/tombstones.go", "a.appendSegment(ctx, name, s)", skipCall},
	// An entity forgets its request IDs when it loads a snapshot.
	"no-snapshot-requests": {transfers.RequestsOnce, "runtime/entity/snapshot.go", "clipSlices(&s.State)", "TEXT; if ON { requests = nil }"},
	// An entity remembers request IDs only for the idempotency window.
	"short-memory": {transfers.RequestsOnce, "runtime/entity/requestindex.go", "x.entries[i].hash == hash", "TEXT && !(ON && precedesWindow(x.entries[i].id, x.entries[len(x.entries)-1].id, 5*time.Minute))"},
	// A finished key counts as having no deadline.
	"remove-with-deadline": {transfers.FinishedKept, "runtime/entity/deadline.go", "d.deadline = d.cfg.Deadline(*d.state)", "TEXT; if ON && d.cfg.Finished(*d.state) { d.deadline = time.Time{} }"},
	// A removal ignores a group that is behind.
	"remove-unread": {transfers.FinishedKept, "internal/actors/removal/needs.go", "group.Read.Less(c.last)", "TEXT && !ON"},
	// A removal ignores open dead letters.
	"remove-dead-letter": {transfers.FinishedKept, "internal/actors/removal/needs.go", "letters[l.Key] = l", "if !ON { TEXT }"},
	// A finished key never becomes a candidate for removal.
	"no-removal": {transfers.FinishedRemoved, "internal/actors/removal/remover.go", "due = append(due, c)", "if !ON { TEXT }"},
	// Every release accepts the snapshots of the others.
	"one-version": {transfers.StatesCurrent, "runtime/entity/entities.go", "cfg = cfg.withDefaults()", `if ON && cfg.Deadline == nil { cfg.Version = "1" }; TEXT`},
	// A new release does not evaluate the deadlines of existing keys.
	"no-evaluation": {transfers.DeadlinesFire, "runtime/entity/entities.go", "cfg = cfg.withDefaults()", `if ON && cfg.Deadline != nil { cfg.Version = "1" }; TEXT`},
}

func buildForYear(ctx context.Context, dir string, withBugs bool) (programs, error) {
	p, err := buildForTransfers(ctx, dir, yearEdits, withBugs)
	if err != nil {
		return p, err
	}
	if err := p.buildClock(ctx); err != nil {
		return p, fmt.Errorf("cannot build the library that moves the clock of Redis: %w; use Linux with a C compiler", err)
	}
	return p, nil
}

func runYear(ctx context.Context, cfg transfers.Config) (verdict, error) {
	result, err := transfers.RunYear(ctx, cfg)
	v := verdict{totals: totals{Seeds: 1, Faults: result.Incidents, Coverage: result.Counts}, costs: result.Costs}
	return v.withOutcome(err)
}
