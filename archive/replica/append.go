package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/commit"
	"github.com/evtlog/evtlog/internal/floor"
	"github.com/evtlog/evtlog/internal/logfile"
	"github.com/evtlog/evtlog/internal/replica/api"
)

// enqueueTimeout limits how long a commit waits to be taken by raft.
const enqueueTimeout = 2 * time.Second

// append replicates the commits of one append and returns the new watermark. Each
// commit is an entry of raft's log; all are in flight together.
//
// *api.NotLeaderError and api.ErrNotReady say that nothing was done,
// *archive.ConflictError what the watermark is, and *api.UncertainError that the
// append has to be repeated to learn its outcome.
func (m *member) append(ctx context.Context, commits []commit.Commit) (evtid.ID, error) {
	first, last := commits[0], commits[len(commits)-1]
	if lead := m.notLeader(); lead != nil {
		return evtid.ID{}, lead
	}
	// If an append is repeated, its beginning may be archived by now. What is held
	// here is on a majority.
	for len(commits) > 0 {
		held, err := m.vol.Holds(commits[0])
		if err != nil {
			return evtid.ID{}, m.failOver(fmt.Errorf("replica: append to %s: %w: %w", first.Stream, api.ErrNotReady, err))
		}
		if !held {
			break
		}
		commits = commits[1:]
	}
	if len(commits) == 0 {
		return last.Last, nil
	}
	a := m.replicate(ctx, first.Stream, commit.Data(commits)...)
	switch {
	case a.err == nil && !a.result.Accepted:
		return evtid.ID{}, &archive.ConflictError{Stream: first.Stream, Prev: first.Prev, Watermark: a.result.Watermark}
	case a.err == nil:
		return a.result.Watermark, nil
	case a.done == 0 && (errors.Is(a.err, raft.ErrNotLeader) || errors.Is(a.err, raft.ErrLeadershipTransferInProgress)):
		return evtid.ID{}, cmp.Or(m.notLeader(), &api.NotLeaderError{})
	case a.done == 0 && errors.Is(a.err, raft.ErrEnqueueTimeout):
		return evtid.ID{}, fmt.Errorf("replica: the leader's queue is full: %w", api.ErrNotReady)
	}
	return evtid.ID{}, &api.UncertainError{Stream: first.Stream, Prev: first.Prev, Last: last.Last, Err: a.err}
}

// drop checks and replicates a drop. It is safe to repeat after any error.
func (m *member) drop(ctx context.Context, data []byte) error {
	d, err := commit.ParseDrop(data)
	if err != nil {
		return err
	}
	switch a := m.replicate(ctx, d.Stream, data); {
	case a.err != nil:
		return m.failOver(fmt.Errorf("replica: drop in %s: %w", d.Stream, a.err))
	case !a.result.Accepted:
		return floor.Conflict(d.Stream, d.Floor, a.result.Watermark)
	}
	return nil
}

// replicate proposes commits or a drop, and waits until they are applied.
func (m *member) replicate(ctx context.Context, stream evtlog.StreamName, commands ...[]byte) appendReply {
	m.waiting.Add(1)
	futures := m.propose(stream, commands)
	reply := make(chan appendReply, 1)
	go func() {
		defer m.waiting.Add(-1)
		reply <- awaitAll(futures)
	}()
	a := appendReply{}
	select {
	case a = <-reply:
	case <-ctx.Done():
		a.err = ctx.Err()
	case <-m.ctx.Done():
		a.err = context.Cause(m.ctx)
	}
	return a
}

// propose hands the commits to raft. The lock of the stream keeps them together,
// so that the commits of two appends cannot reject each other's.
func (m *member) propose(stream evtlog.StreamName, commands [][]byte) []raft.ApplyFuture {
	l, _ := m.streams.LoadOrStore(stream, new(sync.Mutex))
	lock := l.(*sync.Mutex)
	lock.Lock()
	defer lock.Unlock()
	futures := make([]raft.ApplyFuture, len(commands))
	for i, c := range commands {
		futures[i] = m.raft.Apply(c, enqueueTimeout)
	}
	return futures
}

type appendReply struct {
	// result is the result of the last commit, or of the first one that was rejected.
	result logfile.Result
	err    error
	// done counts the commits that were accepted before err.
	done int
}

func awaitAll(futures []raft.ApplyFuture) (a appendReply) {
	for _, f := range futures {
		if a.err = f.Error(); a.err != nil {
			return a
		}
		if a.result = f.Response().(logfile.Result); !a.result.Accepted {
			return a
		}
		a.done++
	}
	return a
}
