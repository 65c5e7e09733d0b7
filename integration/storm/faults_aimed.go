package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/evtlog/evtlog/internal/testing/s3test"
)

// aimed are the faults that no run may leave to chance. They take turns as every fourth fault.
var aimed = []fault{
	{arrivingLate, nil, lateCommands},
	{wiping, hasNodes, wipeNode},
	{forgetting, keepsFiles, forgetArchived},
	{"the bucket is away", nil, bucketAway},
}

const (
	arrivingLate = "commands of closed connections arrive late"
	wiping       = "wipe an archive node"
	forgetting   = "Redis forgets archived records, and the archiver is late"
	theBucket    = "bucket"
)

// nextFault chooses the nth fault of the run.
func (s *storm) nextFault(n int) (fault, error) {
	possible := func(list []fault) []fault {
		return slices.DeleteFunc(slices.Clone(list), func(f fault) bool {
			return f.needs != nil && !f.needs(s) || !strings.Contains(f.name, s.only)
		})
	}
	random, inTurn := possible(faults), possible(aimed)
	switch {
	case len(inTurn) > 0 && (n%4 == 1 || len(random) == 0):
		s.turn++
		return inTurn[s.turn%len(inTurn)], nil
	case len(random) == 0:
		return fault{}, fmt.Errorf("--fault %q names no fault that is possible now (%s); see faults.go, or use another seed", s.only, s.plan)
	}
	return random[s.random.IntN(len(random))], nil
}

// lateCommands lets atomic appends, and then reads of the ordered group, reach Redis just before
// the client repeats them on a new connection.
func lateCommands(ctx context.Context, s *storm, _ *entry) error {
	s.postpone(ctx, 3*round, ":void:", "body")
	s.postpone(ctx, 6*round, "XREADGROUP", "member-ordered") // until a later record of the same key has come
	return nil
}

// postpone delays the next request with both words, of each worker, four times at an interval.
func (s *storm) postpone(ctx context.Context, interval time.Duration, word, other string) {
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

// forgetArchived restarts Redis with older files, in which a dead process has the archiver's lease of
// keyedStream. So writers and groups meet the hole before an archiver marks it.
func forgetArchived(ctx context.Context, s *storm, e *entry) error {
	takeLease := func(ctx context.Context) error {
		_, err := redisDo(ctx, s.redis.url(), "SET", nameOf(keyedStream).Lease("archive"), "a dead process", "PX", 2000)
		return err
	}
	var errLease error
	err := s.setBack(e, func() {
		pause(ctx, 2*time.Second)
		errLease = takeLease(ctx)
		pause(ctx, 1200*time.Millisecond) // an archiver checks its lease once a second
	})
	return errors.Join(err, errLease, s.returned(ctx, e, func(ctx context.Context) error {
		return errors.Join(s.redis.up(ctx), takeLease(ctx))
	}))
}

// dropDerived deletes the index of keys and the cached scripts, which is always safe.
func dropDerived(ctx context.Context, s *storm, _ *entry) error {
	_, errIndex := redisDo(ctx, s.redis.url(), "DEL", nameOf(keyedStream).KeyIndex())
	_, errScripts := redisDo(ctx, s.redis.url(), "SCRIPT", "FLUSH")
	return errors.Join(errIndex, errScripts)
}

// wipeNode deletes the directory of a node of a complete cluster, but not of its founder. When the
// node has joined again it is asked to lead, so that reads and uploads depend on its copy.
func wipeNode(ctx context.Context, s *storm, e *entry) error {
	n := s.nodes[1+s.random.IntN(2)]
	e.Body = n.name
	pause(ctx, time.Until(time.UnixMicro(s.history.all()[0].Ended).Add(2*sweepAge))) // the first sweep
	if err := s.awaitVoters(ctx); err != nil {
		return err
	}
	n.kill()
	if err := errors.Join(os.RemoveAll(n.dir), n.start(), s.awaitVoters(ctx)); err != nil {
		return err
	}
	e.Text = text(s.cluster.promote(ctx, n))
	return nil
}

// awaitVoters waits until each node votes. One that does not is stuck.
func (s *storm) awaitVoters(ctx context.Context) error {
	for _, n := range s.nodes {
		if err := until(ctx, time.Minute, "it is one of three voters", func() bool { return s.cluster.votes(ctx, n) }); err != nil {
			return s.broken(n.name, stuck, err)
		}
	}
	return nil
}

func bucketAway(ctx context.Context, s *storm, e *entry) error {
	s.withoutBucket(ctx, e, s.moment(3*time.Second, 6*time.Second))
	return nil
}

func bucketAwayForLong(ctx context.Context, s *storm, e *entry) error {
	e.Group, s.hadOutage = oneKnow, true
	s.withoutBucket(ctx, e, 15*time.Second)
	return nil
}

func (s *storm) withoutBucket(ctx context.Context, e *entry, d time.Duration) {
	e.Body = theBucket
	s.bucket.Fail(s3test.Away)
	pause(ctx, d)
	s.bucket.Fail(nil)
}
