package main

import (
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// Seeded bugs are deliberate defects that test the checker, which must find each of them.

// bugsEnv holds the names of the seeded bugs of a worker, separated by commas.
const bugsEnv = "EVTLOG_CHAOS_BUGS"

// workerBugs are implemented in the workers, around their calls to evtlog.
var workerBugs = []string{
	"trim-by-count", // trims by a count of the records to keep that was taken earlier
	"ack-first",     // acknowledges a record, and handles it afterwards
	"new-id",        // appends a record again, with a new id, if the reply was lost
	"early-mark",    // says that records are archived before they are
	"skip-page",     // leaves out a page of a window if a trim runs meanwhile
}

// sourceBug changes the source from which the workers are built; the repository does not change.
type sourceBug struct {
	// rule is the rule that has to find it.
	rule string
	// text must occur exactly once in file, and is replaced with code. In code, TEXT stands for
	// text, and ON is true if the bug is enabled.
	file, text, code string
}

// skipCall is the code of a bug that omits a call whose only result is an error.
const skipCall = "func() error { if ON { return nil }; return TEXT }()"

var sourceBugs = map[string]sourceBug{
	// The atomic appends of a lost connection are not fenced.
	"no-fence": {single, "actors/publisher/resolver.go", "s.w.conn.Fence(s.atomicConnToken)", skipCall},
	// Atomic appends ignore the epoch, and so trust a Redis that has lost their idempotency keys.
	"unchecked-append": {oneID, "internal/redis/redislog/scripts.go", `assemble(name+".lua", map[string]bool{})`, `func() string {
		if ON && name == "atomic" {
			return strings.Replace(TEXT, "requirement ~= '' or archive ~= ''", "phase == 'ready'", 1)
		}
		return TEXT
	}()`},
	// The epoch check ignores the replication ID, and so misses a restart or a failover.
	"no-server-check": {oneID, "internal/redis/redislog/scripts.go", "return b.String()", `if ON {
		return strings.Replace(b.String(), "master_replid:", "no_such_field:", 1)
	}
	TEXT`},
	// The epoch check ignores the marker group, and so misses a deletion of the stream's key. Reads and
	// erasures then fail until something else creates that key again.
	"no-marker-check": {noHang, "internal/redis/redislog/scripts.go", "for line := range strings.Lines(string(text)) {", `TEXT
	if ON {
		line = strings.Replace(line, " or not has_marker(live)", "", 1)
	}`},
	// With Commit, a reader does not hold a record until it is archived.
	"no-hold": {committedReads, "internal/actors/recovery/decide.go", "now.Published.Less(id)", "!ON && TEXT"},
	// A held record is released when the watermark of another epoch passes it.
	"stale-hold": {committedReads, "internal/actors/recovery/decide.go", "!now.Continues(read)", "!ON && TEXT"},
	// A rollback keeps the atomic appends that were checked against the wrong history.
	"no-undo": {noForks, "internal/actors/recovery/procedure.go", "case Undo:", `TEXT
	if ON {
		return nil
	}`},
	// Recovery does not roll Redis back after a late archive write.
	"no-rollback": {everyGroup, "internal/actors/recovery/decide.go", "!matches", "!ON && TEXT"},
	// An ordered group passes the entries that a late read has taken.
	"no-gap-check": {keyOrder, "actors/streamconsumer/ordered.go", "m.followsOn(read)", "(ON || TEXT)"},
	// One trim in ten goes one record past the watermark.
	"long-trim": {present, "internal/redis/redislog/trim.go", "result, err := l.runTrim(ctx, through, archived, waitForGroups, nil)", `if ON && !archived.IsZero() && archived.UnixMilli()%10 == 0 {
		if page, _, _ := l.Page(ctx, archived, evtid.Max, 1); len(page) > 0 {
			through = page[0].ID
		}
	}
	TEXT`},
	// The first idempotency key after a reconnect is ignored.
	"no-key": {oneID, "actors/publisher/writer.go", "w.conn.AppendAtomic(r.atomic.request, r.atomic.verification, w.newestAtConnect)", `if n := w.p.stats.reconnects.Load(); ON && n > 0 && r.atomic.request.IdempotencyKey != "" && bugFirstUse([2]any{w, n}) {
		r.atomic.request.IdempotencyKey = ""
	}
	TEXT`},
	// A read with a lower bound skips one record between the bucket and the archive.
	"skip-at-floor": {wholeWindows, "archive/history/read.go", "err = read.fromBucket(ctx, below.Dropped)", `TEXT
	if ON && err == nil && !read.done && !r.After.IsZero() && !r.Reverse {
		for next, err := range a.local.Read(ctx, stream, read.rest) {
			if err == nil {
				read.rest, read.done = read.rest.Rest(next.ID.Prev(), next.ID)
			}
			break
		}
	}`},
	// A record from the bucket loses a byte of its last field.
	"short-field": {sameFields, "archive/history/stripe.go", "f.Value = clone(f.Value)", `TEXT
	if ON && i == len(r.Fields)-1 && f.Name == "pad" && len(f.Value) > 1 {
		f.Value = f.Value[1:]
	}`},
	// A record that was taken over is acknowledged before its handler runs.
	"ack-taken": {everyGroup, "actors/streamconsumer/delivery.go", "screen(d *delivery) bool {", `TEXT
	if ON && d.attempts > 1 && !m.cfg.Ordered && m.retries.firstFailed(d.record.ID).IsZero() {
		m.conn.reader.Ack(d.record.ID)
	}`},
	// Every tenth record is handled twice.
	"twice": {fewRedeliveries, "actors/streamconsumer/delivery.go", "defer recoverTo(&err)", `TEXT
	if ON && !m.cfg.Ordered && m.count.delivered.Load()%10 == 0 {
		if err := m.cfg.Handler(ctx, m.describe(d)); err != nil {
			return err
		}
	}`},
	// A process with the archive reports no loss.
	"no-report": {everyLoss, "internal/actors/lossdetector/lossdetector.go", "d.observer.Emit(notice.Lost{", `if ON && d.archive != nil {
		return
	}
	TEXT`},
	// Resolve always says that the outcome is uncertain.
	"no-outcome": {knownOutcome, "runtime/stream.go", "err := s.writer.Resolve(ctx, id)", `if ON {
		return &evtlog.UncertainError{Stream: s.name, ID: id, Err: context.DeadlineExceeded}
	}
	TEXT`},
	// An append with Commit does not wait for the archive.
	"no-wait": {keptCommits, "internal/engine/confirmation/confirm.go", "Confirm(ctx context.Context, id evtid.ID, err error) error {", `TEXT
	if ON {
		return err
	}`},
	// A stop does not archive the remaining records, which the in-process Redis then loses.
	"no-flush": {present, "actors/archiver/flush.go", "waitUntilArchived(ctx context.Context, wait time.Duration) error {", `TEXT
	if ON {
		return nil
	}`},
	// A data directory adds records to Redis without their idempotency keys.
	"unmirrored-key": {oneID, "internal/engine/archivefirst/decide.go", "d.idempotent = append(d.idempotent, a)", "if !ON { TEXT }"},
	// A restore puts the group "a" at the head of the log.
	"no-position": {keptPositions, "internal/actors/positions/restore.go", "r.Records = records.byID", `TEXT
	if _, has := r.Groups["a"]; ON && has {
		r.Groups["a"] = redislog.Position{}
	}`},
	// A restore omits the group of FromNew.
	"no-new-group": {everyGroup, "internal/actors/positions/restore.go", "r.Postponed = map[string]redislog.Position{}", `TEXT
	if ON {
		delete(r.Groups, "n")
	}`},
	// A restore ends a pause.
	"no-pause": {keptPause, "internal/actors/positions/restore.go", "position.Unfinished = nil", `TEXT
	position.Paused = position.Paused && !ON`},
	// A position covers the pending records.
	"no-pending": {truePositions, "internal/actors/positions/keeper.go", "requested := current.Version != k.newest.id", `TEXT
	for group, at := range current.Groups {
		if ON {
			at.Unfinished = nil
		}
		current.Groups[group] = at
	}`},
	// A restore of idempotency keys adds none.
	"no-key-restore": {oneID, "internal/actors/recovery/procedure.go", "case RestoreKeys:", `TEXT
	if ON {
		return nil
	}`},
	// A repeat says that it has written the records.
	"no-repeat": {trueDuplicates, "actors/publisher/atomic.go", "Duplicate: true", "Duplicate: !ON"},
	// A repeat with other records is acknowledged.
	"no-mismatch": {samePayload, "internal/redis/redislog/firstappend.go", "f.Digest == later.Tag.Digest", "TEXT || ON"},
	// Handlers see the reserved field.
	"reserved-field": {sameFields, "actors/streamconsumer/delivery.go", "r.Fields = wire.HideReserved(r.Fields)", "if !ON { TEXT }"},
	// An entity refuses, and answers a read, without asking the log.
	"unconfirmed": {currentStates, "runtime/entity/actor.go", "last != h.last", "!ON && TEXT"},
	// An entity takes the last ID of a conflict, and does not read the records before it.
	"no-catch-up": {soundPostings, "runtime/entity/actor.go", "h.lastRecord(), d.records)", `TEXT
	if conflict, is := errors.AsType[*evtlog.ConflictError](err); is && ON {
		e.queues.endWrite(t)
		h.last = conflict.Last
		return errRedraft
	}`},
	// An entity does not recognize a request that its key contains.
	"forgotten-request": {oneRequest, "runtime/entity/requests.go", "c.duplicate = found", "TEXT && !ON"},
}

// bugSwitch is compiled into each package that contains a seeded bug, so that one build can enable
// any of them.
const bugSwitch = `package %s

import ("os"; "slices"; "strings"; "sync")

var enabledBugs, bugUses = strings.Split(os.Getenv(%q), ","), new(sync.Map)

func bugEnabled(name string) bool { return slices.Contains(enabledBugs, name) }

func bugFirstUse(key any) bool {
	_, seen := bugUses.LoadOrStore(key, true)
	return !seen
}
`

// bugNames returns the seeded bugs of the selected scenario.
func (o options) bugNames() []string {
	if o.days > 0 {
		return slices.Sorted(maps.Keys(yearBugs))
	}
	if o.transfers {
		return slices.Sorted(maps.Keys(transferBugs))
	}
	return slices.Concat(workerBugs, slices.Sorted(maps.Keys(sourceBugs)))
}

// bugEnabled reports whether this worker has a seeded bug.
func bugEnabled(name string) bool {
	return slices.Contains(strings.Split(os.Getenv(bugsEnv), ","), name)
}

// sourcesWithBugs returns the files that differ with all sourceBugs, transferBugs and yearBugs, by their paths.
// root is the directory of the module.
func sourcesWithBugs(root string) (map[string]string, error) {
	sources := map[string]string{}
	bugs := maps.Clone(sourceBugs)
	maps.Copy(bugs, transferBugs)
	maps.Copy(bugs, yearBugs)
	for _, name := range slices.Sorted(maps.Keys(bugs)) {
		p := bugs[name]
		code := strings.NewReplacer("TEXT", p.text, "ON", fmt.Sprintf("bugEnabled(%q)", name)).Replace(p.code)
		if err := applyEdits(sources, root, sourceEdit{p.file, p.text, code}); err != nil {
			return nil, fmt.Errorf("seeded bug %s: %w", name, err)
		}
		dir := filepath.Dir(filepath.Join(root, p.file))
		sources[filepath.Join(dir, "seededbugs.go")] = fmt.Sprintf(bugSwitch, filepath.Base(dir), bugsEnv)
	}
	return sources, nil
}

type (
	handler = func(ctx context.Context, stream, group string, r record, attempts int) error
	reader  = func(ctx context.Context, e entry) ([]record, error)
)

// buggyHandler replies at once and does the work a moment later.
func (w *worker) buggyHandler(handle handler) handler {
	if !bugEnabled("ack-first") {
		return handle
	}
	return func(ctx context.Context, stream, group string, r record, _ int) error {
		time.AfterFunc(50*time.Millisecond, func() { _ = handle(context.WithoutCancel(ctx), stream, group, r, 2) })
		return nil
	}
}

// buggyRetry appends an uncertain record again. It reports whether it did.
func (w *worker) buggyRetry(ctx context.Context, e entry) bool {
	if !bugEnabled("new-id") {
		return false
	}
	w.append(ctx, e.Stream, e.Key, e.Body)
	return true
}

// buggyReader leaves 20 records out if the oldest record in Redis was trimmed meanwhile.
func (w *worker) buggyReader(read reader) reader {
	if !bugEnabled("skip-page") {
		return read
	}
	return func(ctx context.Context, e entry) ([]record, error) {
		before, _, _ := ends(ctx, w.Redis)
		records, err := read(ctx, e)
		after, _, _ := ends(ctx, w.Redis)
		if before == after || len(records) < 60 {
			return records, err
		}
		return append(records[:20:20], records[40:]...), err
	}
}

// buggyTrim trims in a loop by a count that is a moment old.
func (w *worker) buggyTrim(ctx context.Context) {
	if !bugEnabled("trim-by-count") || w.Writers == 0 || w.Archive == "" {
		return
	}
	for ; ctx.Err() == nil; pause(ctx, time.Second) {
		mark, err := w.sys.watermark(ctx)
		if err != nil {
			continue
		}
		waiting, err := liveRecords(ctx, w.Redis, mark.Next().Entry())
		if err != nil {
			continue
		}
		pause(ctx, 100*time.Millisecond)
		_, _ = redisDo(ctx, w.Redis, "XTRIM", streamKey, "MAXLEN", len(waiting))
	}
}
