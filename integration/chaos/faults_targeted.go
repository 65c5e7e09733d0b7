package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/s3test"
)

// targetedFaults create situations that random faults would rarely reach.
var targetedFaults = []fault{
	{arrivingLate, hasServer, lateCommands},
	{killingMember, hasServer, killMember},
	{wiping, hasNodes, wipeNode},
	{stopping, nil, stopWorker},
	{forgetting, keepsFiles, forgetArchived},
	{killingArchiver, hasServer, killArchiver},
	{losingAll, nil, loseWithAll},
	{losingUnseen, hasServer, loseWithoutArchive},
	{"the bucket is down briefly", nil, shortBucketOutage},
}

const (
	arrivingLate    = "commands of closed connections arrive late"
	killingMember   = "kill a member of the groups"
	wiping          = "wipe an archive node"
	forgetting      = "Redis forgets archived records, and recovery is late"
	killingArchiver = "kill the process that archives"
	losingAll       = "Redis is lost with all workers"
	losingUnseen    = "Redis is lost while the archive is down"
	theBucket       = "bucket"
)

// killMember kills a process whose groups have another member, which takes over its pending records.
func killMember(ctx context.Context, s *runner, e *entry) error {
	return s.killAndStart(ctx, s.oneOf(e, job.consumesLog).process)
}

// killArchiver kills the process that has archived last.
func killArchiver(ctx context.Context, s *runner, e *entry) error {
	w := s.lastArchiver()
	e.Body, e.Target = w.name, w.name
	return s.killAndStart(ctx, w.process)
}

func (s *runner) lastArchiver() *member {
	return slices.MaxFunc(s.workers, func(a, b *member) int {
		return cmp.Compare(s.history.last(a.name, archivedBatch, "").Ended, s.history.last(b.name, archivedBatch, "").Ended)
	})
}

// stopWorker stops a process that archives or a member of the groups, in the middle of its work.
func stopWorker(ctx context.Context, s *runner, e *entry) error {
	w := s.oneOf(e, func(j job) bool { return j.ArchiveBatch > 0 || j.consumesLog() })
	if err := w.stop(ctx); err != nil {
		return err
	}
	return w.start()
}

// oneOf chooses among the workers with a certain job.
func (s *runner) oneOf(e *entry, fits func(job) bool) *member {
	for {
		if w := s.anyWorker(e); fits(w.job) {
			return w
		}
	}
}

// lateCommands lets atomic appends, and then reads of the ordered group, reach Redis just before
// the client repeats them on a new connection.
func lateCommands(ctx context.Context, s *runner, _ *entry) error {
	s.postpone(ctx, 3*round, ":void:", "body")
	s.postpone(ctx, 6*round, "XREADGROUP", "member-ordered") // until a later record of the same key has come
	return nil
}

// postpone delays the next request with both words, of each worker, four times at an interval.
func (s *runner) postpone(ctx context.Context, interval time.Duration, word, other string) {
	for range 4 {
		for _, w := range s.workers {
			w.proxy.Postpone(func(request []byte) bool {
				return bytes.Contains(request, []byte(word)) && bytes.Contains(request, []byte(other))
			})
		}
		pause(ctx, interval)
	}
	for _, w := range s.workers {
		w.proxy.Heal()
	}
}

// forgetArchived restarts Redis with older files while the processes with the archive are frozen.
// The other processes therefore find the older data before it is recovered. For keyedStream, all
// processes do, because a dead process holds its recovery lease.
func forgetArchived(ctx context.Context, s *runner, e *entry) error {
	if err := s.rollBackRedis(e, func() { pause(ctx, 4*time.Second) }); err != nil {
		return err
	}
	var frozen sync.WaitGroup
	defer frozen.Wait()
	for _, w := range s.workers {
		if w.job.Archive != "" {
			frozen.Go(func() { w.freeze(ctx, 2*time.Second) })
		}
	}
	return s.restartRedis(ctx, func(ctx context.Context) error {
		if err := s.redis.up(ctx); err != nil {
			return err
		}
		_, err := redisDo(ctx, s.redis.url(), "SET", redislog.LeaseKey(nameOf(keyedStream), redislog.RecoveryLease), "a dead process", "PX", 3000)
		return err
	})
}

// loseWithAll kills all workers and wipes Redis. The workers restart in random order, so a consumer
// may find an empty Redis. It first waits for the groups' positions to be archived, so that there
// is something to restore.
func loseWithAll(ctx context.Context, s *runner, e *entry) error {
	if err := s.awaitPositions(ctx); err != nil {
		return err
	}
	e.Began = now()
	for _, w := range s.workers {
		w.kill()
	}
	if hasServer(s.setup) {
		if err := flushAll(ctx, s, e); err != nil {
			return err
		}
	}
	for _, i := range s.random.Perm(len(s.workers)) {
		if err := s.workers[i].start(); err != nil {
			return err
		}
		pause(ctx, s.randomDuration(0, time.Second))
	}
	return nil
}

// awaitPositions waits until the archived position of every group of the main stream has passed the
// current watermark.
func (s *runner) awaitPositions(ctx context.Context) error {
	mark := s.history.last(s.reader().name, marked, "").ID
	for _, group := range groups {
		if err := until(ctx, 2*time.Minute, "the archive has the position of group "+group, func() bool {
			position := s.history.find(func(e entry) bool { return e.What == positioned && e.Stream == "" && e.Group == group })
			return mark.Less(position.ID)
		}); err != nil {
			return s.abort("chaos", stuck, err)
		}
	}
	return nil
}

// loseWithoutArchive makes Redis lose some or all of its data while the archive is down and the
// other processes keep running.
func loseWithoutArchive(ctx context.Context, s *runner, e *entry) error {
	away := []*process{s.workers[0].process}
	if s.cluster {
		away = []*process{s.nodes[0].process, s.nodes[1].process, s.nodes[2].process}
	}
	for _, p := range away {
		p.kill()
	}
	pause(ctx, s.randomDuration(0, time.Second))
	lose := flushAll
	if s.random.IntN(3) == 0 {
		lose = failOver
	}
	errs := []error{lose(ctx, s, e)}
	pause(ctx, s.randomDuration(time.Second, 4*time.Second))
	for _, p := range away {
		errs = append(errs, p.start())
	}
	return errors.Join(errs...)
}

// dropDerived deletes the index of keys and the cached scripts, which is always safe.
func dropDerived(ctx context.Context, s *runner, _ *entry) error {
	_, errIndex := redisDo(ctx, s.redis.url(), "DEL", redislog.IndexKey(nameOf(keyedStream)))
	_, errScripts := redisDo(ctx, s.redis.url(), "SCRIPT", "FLUSH")
	return errors.Join(errIndex, errScripts)
}

// wipeNode deletes the directory of a node of a complete cluster, but not of its founder. When the
// node has joined again it is asked to lead, so that reads and uploads depend on its copy.
func wipeNode(ctx context.Context, s *runner, e *entry) error {
	n := s.nodes[1+s.random.IntN(2)]
	e.Body, e.Target = n.name, theArchive
	pause(ctx, time.Until(time.UnixMicro(s.history.all()[0].Ended).Add(2*gcAge))) // the first sweep
	if err := s.awaitVoters(ctx); err != nil {
		return err
	}
	n.kill()
	if err := errors.Join(os.RemoveAll(n.dir), n.start(), s.awaitVoters(ctx)); err != nil {
		return err
	}
	e.Text = text(s.operator.promote(ctx, n))
	return nil
}

// awaitVoters waits until each node votes. One that does not is stuck.
func (s *runner) awaitVoters(ctx context.Context) error {
	for _, n := range s.nodes {
		if err := until(ctx, time.Minute, "it is one of three voters", func() bool { return s.operator.votes(ctx, n) }); err != nil {
			return s.abort(n.name, stuck, err)
		}
	}
	return nil
}

func shortBucketOutage(ctx context.Context, s *runner, e *entry) error {
	s.withoutBucket(e, func() { pause(ctx, s.randomDuration(3*time.Second, 6*time.Second)) })
	return nil
}

func longBucketOutage(ctx context.Context, s *runner, e *entry) error {
	e.Group = oneKnow
	s.withoutBucket(e, func() { s.awaitNotice(ctx, e) })
	return nil
}

func (s *runner) withoutBucket(e *entry, meanwhile func()) {
	e.Body, e.Target = theBucket, theArchive
	s.bucket.Fail(s3test.Unavailable)
	meanwhile()
	s.bucket.Fail(nil)
}
