package replica

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/block"
	"github.com/evtlog/evtlog/internal/storage/filestore"
	"github.com/evtlog/evtlog/internal/storage/replicaapi"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// enqueueTimeout limits how long a block waits to be taken by Raft.
const enqueueTimeout = 2 * time.Second

// append replicates the blocks of one append, one Raft entry each, and returns the new watermark.
//
// After a *replicaapi.NotLeaderError or replicaapi.ErrNotReady, nothing was written. After a
// *replicaapi.UncertainError, retry the append to learn its outcome.
func (m *member) append(ctx context.Context, blocks []block.Block) (evtid.ID, error) {
	first, last := blocks[0], blocks[len(blocks)-1]
	if lead := m.notLeader(); lead != nil {
		return evtid.ID{}, lead
	}
	// Skip the blocks that an earlier attempt has stored. A block that is applied locally is
	// already on a majority of the nodes.
	for len(blocks) > 0 {
		held, err := m.store.HasBlock(blocks[0])
		if err != nil {
			return evtid.ID{}, m.failOver(fmt.Errorf("cannot append to %s: %w: %w", first.Stream, replicaapi.ErrNotReady, err))
		}
		if !held {
			break
		}
		blocks = blocks[1:]
	}
	if len(blocks) == 0 {
		return last.Last, nil
	}
	a := m.replicate(ctx, first.Stream, block.Data(blocks)...)
	switch {
	case a.err == nil && !a.result.Accepted:
		return evtid.ID{}, &archive.ConflictError{Stream: first.Stream, Prev: first.Prev, Watermark: a.result.Watermark}
	case a.err == nil:
		return a.result.Watermark, nil
	case a.done == 0 && (errors.Is(a.err, raft.ErrNotLeader) || errors.Is(a.err, raft.ErrLeadershipTransferInProgress)):
		if lead := m.notLeader(); lead != nil {
			return evtid.ID{}, lead
		}
		return evtid.ID{}, &replicaapi.NotLeaderError{}
	case a.done == 0 && errors.Is(a.err, raft.ErrEnqueueTimeout):
		return evtid.ID{}, fmt.Errorf("%w: the leader's queue is full", replicaapi.ErrNotReady)
	}
	return evtid.ID{}, &replicaapi.UncertainError{Stream: first.Stream, Prev: first.Prev, Last: last.Last, Err: a.err}
}

// drop validates and replicates a command that raises a stream's floor. It is safe to retry.
func (m *member) drop(ctx context.Context, data []byte) error {
	d, err := block.ParseDrop(data)
	if err != nil {
		return err
	}
	switch a := m.replicate(ctx, d.Stream, data); {
	case a.err != nil:
		return m.failOver(fmt.Errorf("cannot drop records of %s: %w", d.Stream, a.err))
	case !a.result.Accepted:
		return tier.FloorConflict(d.Stream, d.Floor, a.result.Watermark)
	}
	return nil
}

// replicate proposes blocks or a drop, and waits until they are applied.
func (m *member) replicate(ctx context.Context, stream evtlog.StreamName, commands ...[]byte) appendReply {
	m.pendingProposals.Add(1)
	reply := make(chan appendReply, 1)
	go func() {
		defer m.pendingProposals.Add(-1)
		reply <- m.propose(ctx, stream, commands)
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

// propose passes the blocks of one append to Raft, and waits until they are applied or one is rejected.
//
// A block identifies its predecessor only by ID, and after Redis has lost data, two different
// histories can end at the same ID. A block that followed a rejected block into Raft's log could
// therefore extend the wrong history. To prevent that, propose sends one block at a time until a
// block moves the watermark. From then on the stream's lock keeps other appends out, so the
// remaining blocks can only extend each other, and they are sent together.
func (m *member) propose(ctx context.Context, stream evtlog.StreamName, commands [][]byte) appendReply {
	l, _ := m.streamLocks.LoadOrStore(stream, new(sync.Mutex))
	lock := l.(*sync.Mutex)
	lock.Lock()
	defer lock.Unlock()
	if err := ctx.Err(); err != nil {
		return appendReply{err: err}
	}

	var reply appendReply
	var futures []raft.ApplyFuture
	for i := range commands {
		sendUpTo := i + 1
		movedWatermark := reply.result.Accepted && !reply.result.Duplicate
		if movedWatermark {
			sendUpTo = len(commands)
		}
		for next := len(futures); next < sendUpTo; next++ {
			futures = append(futures, m.raft.Apply(commands[next], enqueueTimeout))
		}
		reply.err = futures[i].Error()
		if reply.err != nil {
			return reply
		}
		reply.result = futures[i].Response().(filestore.Result)
		if !reply.result.Accepted {
			return reply
		}
		reply.done++
	}
	return reply
}

// appendReply is the outcome of replicate.
type appendReply struct {
	// result is the result of the last block, or of the first one that was rejected.
	result filestore.Result
	err    error
	// done counts the blocks that were accepted before err.
	done int
}

// bounds is a linearizable read of a stream's watermark and floor. It verifies that this member is
// still the leader, and then waits until all blocks in its log are applied.
func (m *member) bounds(ctx context.Context, stream evtlog.StreamName) (archive.Stream, error) {
	if lead := m.notLeader(); lead != nil {
		return archive.Stream{}, lead
	}
	switch err := await(ctx, m.raft.VerifyLeader); {
	case ctx.Err() != nil:
		return archive.Stream{}, fmt.Errorf("cannot read the watermark of %s: %w", stream, ctx.Err())
	case err != nil:
		return archive.Stream{}, &replicaapi.NotLeaderError{}
	}
	last, err := m.store.LastCommand()
	if err != nil {
		return archive.Stream{}, m.failOver(err)
	}
	for {
		moved := m.store.Changed()
		if m.store.State().Sequence >= last {
			b, err := m.store.WaitForWatermark(ctx, stream, evtid.ID{})
			return b, m.failOver(err)
		}
		if lead := m.notLeader(); lead != nil {
			return archive.Stream{}, lead
		}
		select {
		case <-moved:
		case <-time.After(watchInterval): // it may have lost the leadership
		case <-m.ctx.Done():
			return archive.Stream{}, fmt.Errorf("cannot read the watermark of %s: %w", stream, replicaapi.ErrNotReady)
		case <-ctx.Done():
			return archive.Stream{}, fmt.Errorf("cannot read the watermark of %s: %w", stream, ctx.Err())
		}
	}
}

// read returns the blocks of a range from the local file, once the file has reached r.AtLeast.
// Corruption that no other node can repair stops the member.
func (m *member) read(ctx context.Context, stream evtlog.StreamName, r archive.Range) iter.Seq2[block.Block, error] {
	return func(yield func(block.Block, error) bool) {
		for c, err := range m.store.Blocks(ctx, stream, r) {
			m.stopIfCorrupt(err)
			if !yield(c, err) {
				return
			}
		}
	}
}

// spans returns the spans of a key from this node's file, if that reaches r.AtLeast within catchUpTimeout.
func (m *member) spans(ctx context.Context, stream evtlog.StreamName, r archive.Range, limit int) ([]archive.Span, error) {
	ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	spans, err := m.store.Spans(ctx, stream, r, limit)
	return spans, m.failOver(err)
}

// keys is a linearizable read of a page of a stream's keys.
func (m *member) keys(ctx context.Context, stream evtlog.StreamName, prefix, after string, limit int) ([]string, error) {
	if _, err := m.bounds(ctx, stream); err != nil {
		return nil, err
	}
	keys, err := m.store.Keys(ctx, stream, prefix, after, limit)
	return keys, m.failOver(err)
}

// count returns counts from this node's file, if that reaches the last cut within catchUpTimeout.
func (m *member) count(ctx context.Context, stream evtlog.StreamName, cuts []evtid.ID) ([]archive.Count, error) {
	if err := tier.CheckCuts(cuts); err != nil {
		return nil, err
	}
	limited, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	if _, err := m.store.WaitForWatermark(limited, stream, cuts[len(cuts)-1]); err != nil {
		return nil, m.failOver(err)
	}
	counts, err := m.store.Count(ctx, stream, cuts)
	return counts, m.failOver(err)
}

// entry returns the stored bytes of a log entry, for another node whose copy is corrupt.
func (m *member) entry(sequence uint64) ([]byte, error) {
	if applied := m.store.State().Sequence; sequence > applied {
		return nil, fmt.Errorf("cannot read entry %d: %w: only %d entries have been applied", sequence, replicaapi.ErrNotReady, applied)
	}
	return m.store.RawEntry(sequence)
}

// verify checks everything that the node keeps.
func (m *member) verify(ctx context.Context) (archive.Report, error) {
	found, err := m.store.Verify(ctx)
	m.stopIfCorrupt(err)
	return found, err
}

// stopIfCorrupt stops the member if err reports corruption and other members can take over. A
// single-node cluster continues to serve its intact entries.
func (m *member) stopIfCorrupt(err error) {
	if errors.Is(err, archive.ErrCorrupt) && len(m.servers()) > 1 {
		m.stop(err)
	}
}

// failOver calls stopIfCorrupt. If the member has stopped, it replaces err with
// replicaapi.ErrNotReady, which makes the client retry on another node. A client would not retry
// after a corruption error.
func (m *member) failOver(err error) error {
	m.stopIfCorrupt(err)
	if err != nil && m.ctx.Err() != nil {
		return fmt.Errorf("%w: %s", replicaapi.ErrNotReady, err.Error())
	}
	return err
}
