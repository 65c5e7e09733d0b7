package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/evtlog/evtlog/internal/testing/s3test"
)

// plan is the configuration of the system that a seed tests.
type plan struct {
	// persistence is a key of the variable persistence, or inProcess.
	persistence string
	// cluster is true if the archive has three nodes; else it is one file.
	cluster bool
	// commit is true if all archived streams have Commit durability.
	commit bool
	// lowMemory is true if the in-process Redis has so little memory that it evicts archived records.
	lowMemory bool
}

// plans take turns, seed by seed.
var plans = []plan{
	{persistence: "always", cluster: true}, {persistence: "snapshot"}, {persistence: "everysec", cluster: true}, {persistence: "memory"},
	{persistence: "snapshot", cluster: true}, {persistence: "always"}, {persistence: "memory", cluster: true}, {persistence: "everysec"},
}

// retentions are used in rotation, so that every plan is combined with each of them.
var retentions = []int64{20, 200, 200, 1000}

func (p plan) String() string {
	text := p.persistence + ", archive file"
	if p.cluster {
		text = p.persistence + ", archive cluster"
	}
	if p.commit {
		text += ", Commit"
	}
	if p.lowMemory {
		text += ", low memory"
	}
	return text
}

// runner runs one seed. It owns all processes of the tested system and injects the faults.
type runner struct {
	programs
	setup
	bugs     string
	schedule *schedule
	// keep is how many records stay in Redis.
	keep    int64
	random  *rand.Rand
	dir     string
	history *history
	cleanup []func()

	redis    *redisServer
	replicas int
	// data is the data directory of a directory plan.
	data     string
	nodes    []*node
	operator cluster
	archive  string
	bucket   *s3test.Server
	workers  []*member
	// disk is where a small disk for the archive is mounted, "" without one; clock is the
	// file that sets the clock of Redis.
	disk, clock string
	// long is true if there is time for a long outage.
	long bool
	// end ends the run early; the history says why.
	end context.CancelCauseFunc
}

// errBroken ends a run early: the checker finds the reason in the history.
var errBroken = errors.New("a part of the system has ended, or is stuck")

func (s *runner) abort(who, what string, err error) error {
	s.history.add(entry{Ended: now(), By: who, What: what, Text: fmt.Sprint(err)})
	s.end(errBroken)
	return errBroken
}

// process makes a process that is killed at the end.
func (s *runner) process(name string, command func(int) *exec.Cmd) *process {
	p := &process{runner: s, name: name, command: command}
	s.cleanup = append(s.cleanup, p.kill)
	return p
}

// jobs are the workers of the system. With Commit, only processes with the archive can append to the
// archived streams, and the others open them read-only. One worker has a stream without an archive.
// A directory plan has only one worker.
func (s *runner) jobs() []job {
	const fold = 100
	first := job{By: "member-1", Groups: groups, Writers: 1}
	second := job{By: "member-2", Groups: []string{"a", deadGroup}, Writers: 1}
	plain := job{By: "plain", Stream: plainStream, Groups: []string{"a"}, Writers: 1, Keep: s.keep}
	if s.commit {
		first.Writers, second.Writers = 0, 0
	}
	if s.plan.cluster {
		return []job{
			{By: "writer-1", Archive: s.archive, Writers: 2, Keep: s.keep, ArchiveBatch: fold, Commit: s.commit, Erase: true},
			{By: "writer-2", Archive: s.archive, Writers: 2, Keep: s.keep, ArchiveBatch: fold, Commit: s.commit},
			first, second, plain,
			{By: "reader", Archive: s.archive, Read: true},
		}
	}
	keeper := job{
		By: "keeper", Archive: "file:" + filepath.Join(s.dir, "archive", "archive.db"), Writers: 2, Keep: s.keep, ArchiveBatch: fold, Commit: s.commit,
		Read: true, Erase: true, Backup: filepath.Join(s.dir, "backup"),
	}
	if hasServer(s.setup) && s.commit {
		keeper.Writers = 4
		return []job{keeper, first, second, plain}
	}
	if hasServer(s.setup) {
		return []job{keeper, {By: "writer", Writers: 2}, first, second, plain}
	}
	keeper.Dir, keeper.Groups, keeper.Writers = s.data, groups, 4
	keeper.Archive = archiveOfDirectory(s.data)
	keeper.Large = s.lowMemory
	return []job{keeper}
}

// start starts all processes.
func (s *runner) start(ctx context.Context) (err error) {
	if err := s.setClock(0); err != nil {
		return err
	}
	s.bucket = s3test.Start()
	s.cleanup = append(s.cleanup, s.bucket.Close)
	if hasServer(s.setup) {
		s.redis, err = s.newRedis(ctx, "redis-0")
	} else {
		err = s.prepareDirectory()
	}
	if err != nil {
		return err
	}
	if s.plan.cluster {
		err = s.startNodes()
	} else {
		err = s.smallDisk(filepath.Join(s.dir, "archive"))
	}
	if err != nil {
		return err
	}
	for _, j := range s.jobs() {
		if err := s.startWorker(j); err != nil {
			return err
		}
	}
	s.startBrowser(ctx)
	if err := until(ctx, 2*time.Minute, "the group is paused", func() bool {
		return s.history.find(func(e entry) bool { return e.What == paused }).What != ""
	}); err != nil {
		return s.abort("chaos", stuck, err)
	}
	if err := until(ctx, 2*time.Minute, "an entity has written an event", func() bool {
		return s.history.find(func(e entry) bool { return e.What == appended && e.Stream == ledgerStream && e.Reply == ok }).What != ""
	}); err != nil {
		return s.abort("chaos", stuck, err)
	}
	if s.commit { // a group is durable only once its first position is archived
		if err := s.awaitPositions(ctx); err != nil {
			return err
		}
	}
	if s.random.IntN(2) == 0 { // or else the first fault comes in the first second
		defer pause(ctx, s.randomDuration(0, 2*time.Second))
	}
	return s.awaitRecovery(ctx, 0)
}

// reader returns the worker that follows and reads.
func (s *runner) reader() *member {
	return s.workers[slices.IndexFunc(s.workers, func(w *member) bool { return w.job.Read })]
}

// startBrowser follows the main stream over HTTP, until the chaos test stops.
func (s *runner) startBrowser(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	var done sync.WaitGroup
	done.Go(func() {
		for r, err := range followOverHTTP(ctx, s.reader().job.HTTP) {
			e := followEntry(r, err)
			e.By, e.Ended = browser, now()
			s.history.add(e)
		}
	})
	s.cleanup = append(s.cleanup, done.Wait, cancel)
}

// stop kills all processes and removes the files.
func (s *runner) stop() {
	for i := len(s.cleanup) - 1; i >= 0; i-- {
		s.cleanup[i]()
	}
}

// injectFaults injects faults for the duration d, and waits for recovery after each fault or pair.
func (s *runner) injectFaults(ctx context.Context, d time.Duration) error {
	for end := time.Now().Add(d); (time.Now().Before(end) || len(s.schedule.due) > 0) && ctx.Err() == nil; {
		if err := s.injectNext(ctx); err != nil {
			return err
		}
		if err := s.awaitRecovery(ctx, now()); err != nil {
			return err
		}
		pause(ctx, s.randomDuration(0, time.Second))
	}
	return ctx.Err()
}

func (s *runner) injectNext(ctx context.Context) error {
	f := s.schedule.next()
	companion, overlaps := s.schedule.companionOf(f)
	if overlaps {
		return s.injectTogether(ctx, f, companion)
	}
	return s.injectAndRecord(ctx, f)
}

func (s *runner) injectAndRecord(ctx context.Context, f fault) error {
	e := entry{By: "chaos", What: faulted, Reply: f.name, Began: now()}
	err := s.inject(ctx, f, &e)
	e.Ended = now()
	s.history.add(e)
	if err != nil {
		return fmt.Errorf("%s: %w", f.name, err)
	}
	return nil
}

// awaitRecovery waits until each writer has had an append acknowledged that began after a
// moment.
func (s *runner) awaitRecovery(ctx context.Context, after int64) error {
	return s.awaitWorkers(ctx, "has an append acknowledged", func(w *member) bool {
		if w.job.Writers == 0 {
			return s.hasReported(w, started)
		}
		return s.history.last(w.name, appended, ok).Began > after
	})
}

// awaitWorkers waits until f is true for every worker. A worker that takes more than two minutes is
// reported as stuck.
func (s *runner) awaitWorkers(ctx context.Context, what string, f func(*member) bool) error {
	for _, w := range s.workers {
		if err := until(ctx, 2*time.Minute, "it "+what, func() bool { return f(w) }); err != nil {
			return s.abort(w.name, stuck, err)
		}
	}
	return nil
}

// finish stops the appends, reads the final log and checks the history. Groups may still be
// catching up, so it checks again as long as they make progress.
func (s *runner) finish(ctx context.Context) (verdict, error) {
	for _, w := range s.workers {
		w.tell(quiet)
	}
	if err := s.awaitWorkers(ctx, "knows all replies", func(w *member) bool { return s.hasReported(w, quiet) }); err != nil {
		return verdict{}, err
	}
	for _, stream := range archivedStreams {
		if err := s.readBucket(ctx, stream); err != nil {
			return verdict{}, err
		}
	}
	for _, stream := range allStreams {
		if err := s.readRedis(ctx, stream); err != nil {
			return verdict{}, err
		}
	}
	s.reader().tell(reread)
	if err := s.awaitWorkers(ctx, "has made its last reads", func(w *member) bool { return !w.job.Read || s.hasReported(w, reread) }); err != nil {
		return verdict{}, err
	}
	found := s.checkHistory()
	for progress := time.Now(); len(found.violations) > 0 && time.Since(progress) < 20*time.Second; pause(ctx, 500*time.Millisecond) {
		s.reader().tell(letters) // a group that is behind still adds some
		before := found
		found = s.checkHistory()
		if len(found.violations) < len(before.violations) || found.Repeats > before.Repeats+batch {
			progress = time.Now()
		}
	}
	return found, nil
}

// readRedis records a stream in Redis. Its retention gets half a minute to trim it.
func (s *runner) readRedis(ctx context.Context, stream string) (err error) {
	e := entry{Began: now(), By: "chaos", What: inRedisAtEnd, Stream: stream}
	_ = until(ctx, 30*time.Second, "it is trimmed", func() bool { // redisIsBounded checks it
		e.Records, err = entries(ctx, s.redis.url(), "XRANGE", keyOf(stream), "-", "+")
		return err == nil && len(e.Records) <= maxInRedis(s.workers[0].job, stream)
	})
	e.Ended = now()
	s.history.add(e)
	return err
}

// readBucket records a stream in the bucket. The bucket gets half a minute to receive
// the newest record, and to lose the expired ones.
func (s *runner) readBucket(ctx context.Context, stream string) error {
	e := entry{Began: now(), By: "chaos", What: uploaded, Stream: stream, Reply: ok}
	newest, err := entries(ctx, s.redis.url(), "XREVRANGE", keyOf(stream), "+", "-", "COUNT", 1)
	if err != nil {
		return err
	}
	for end := time.Now().Add(30 * time.Second); time.Now().Before(end) && ctx.Err() == nil; pause(ctx, time.Second) {
		e.Records, err = bucketRecords(ctx, s.bucket.URL, stream)
		level := len(newest) == 0 || slices.Contains(e.Records, newest[0])
		overdue := stream == briefStream && len(e.Records) > 0 && expiredAt(e.Records[0].ID, e.Began)
		if err == nil && level && !overdue {
			break
		}
	}
	e.Ended = now()
	s.history.add(e)
	return err
}

// hasReported reports whether the current incarnation of a worker has added an entry of this kind.
func (s *runner) hasReported(w *member, what string) bool {
	return s.history.last(w.name, what, "").By == w.incarnation()
}

// run is one seed from start to end.
func (s *runner) run(ctx context.Context, d time.Duration) (verdict, error) {
	defer s.stop() // runs after the history is closed, so that these kills do not count as faults
	h, closer, err := newHistory(s.dir)
	if err != nil {
		return verdict{}, err
	}
	defer closer.Close()
	s.history = h
	ctx, s.end = context.WithCancelCause(ctx)
	defer s.end(nil)
	go watchStalls(ctx, func(e entry) {
		e.By = "chaos"
		h.add(e)
	})
	var found verdict
	err = s.start(ctx)
	if err == nil {
		err = s.injectFaults(ctx, d)
	}
	if err == nil {
		found, err = s.finish(ctx)
	}
	if errors.Is(context.Cause(ctx), errBroken) {
		return s.checkHistory(), nil
	}
	return found, err
}

// watchStalls notes when the machine did not run this process in time.
func watchStalls(ctx context.Context, note func(entry)) {
	const tick = 100 * time.Millisecond
	for ctx.Err() == nil {
		began := now()
		pause(ctx, tick)
		if late := now() - began - tick.Microseconds(); late > tick.Microseconds() {
			note(entry{Began: now() - late, Ended: now(), What: stalled})
		}
	}
}

func newRunner(seed uint64, dir string, built programs, o options) (*runner, error) {
	order, err := o.scheduleOf(seed, built.machine)
	if err != nil {
		return nil, err
	}
	s := &runner{
		programs: built, setup: built.machine, bugs: o.bugs, schedule: order, long: o.long(),
		random: rand.New(rand.NewPCG(seed, 0)), dir: dir, clock: filepath.Join(dir, "clock"),
	}
	s.plan = o.planOf(seed)
	s.keep = retentions[(seed+seed/uint64(len(plans)))%uint64(len(retentions))]
	if o.inProcess {
		s.keep = inProcessKeep
	}
	return s, nil
}

// checkHistory applies every rule to the history so far.
func (s *runner) checkHistory() verdict {
	v := checkHistory(s.history.all())
	v.Coverage["snapshots"] = s.snapshots()
	return v
}

// planOf returns the plan of a seed. With a redis-server, two of three seeds have Commit.
func (o options) planOf(seed uint64) plan {
	if o.inProcess {
		return directoryPlans[seed%uint64(len(directoryPlans))]
	}
	p := plans[seed%uint64(len(plans))]
	p.commit = seed%3 != 2
	return p
}
