package replica

import (
	"context"
	"errors"
	"iter"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/replica/client"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/block"
	"github.com/evtlog/evtlog/internal/storage/replicaapi"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// localArchive is the archive that [Node.Archive] returns. It calls the local node directly when
// possible, and otherwise uses a network client to reach the leader.
type localArchive struct {
	node   *Node
	remote *client.Client
}

// Append implements archive.Archive; errors are those of client.Client.
func (a *localArchive) Append(ctx context.Context, stream evtlog.StreamName, prev evtid.ID, records []evtlog.Record) (evtid.ID, error) {
	w, err := a.appendLocally(ctx, stream, prev, records)
	if errors.Is(err, replicaapi.ErrNotLeader) || errors.Is(err, replicaapi.ErrNotReady) || errors.Is(err, replicaapi.ErrUncertain) {
		// Retrying an append is safe, and resolves an uncertain outcome.
		var remoteErr error
		w, remoteErr = a.remote.Append(ctx, stream, prev, records)
		if !errors.Is(remoteErr, replicaapi.ErrNoLeader) || !errors.Is(err, replicaapi.ErrUncertain) {
			err = remoteErr
		}
	}
	if err == nil {
		a.node.seenWatermarks.Raise(stream, w)
	}
	return w, err
}

func (a *localArchive) appendLocally(ctx context.Context, stream evtlog.StreamName, prev evtid.ID, records []evtlog.Record) (evtid.ID, error) {
	if err := ctx.Err(); err != nil {
		return evtid.ID{}, err
	}
	blocks, err := block.Encode(stream, prev, records)
	if err != nil {
		return evtid.ID{}, err
	}
	m, err := a.node.member()
	if err != nil {
		return evtid.ID{}, err
	}
	return m.append(ctx, blocks)
}

// Watermark implements archive.Archive; errors are those of client.Client.
func (a *localArchive) Watermark(ctx context.Context, stream evtlog.StreamName) (evtid.ID, error) {
	if m, err := a.node.member(); err == nil {
		if b, err := m.bounds(ctx, stream); err == nil {
			return a.node.seenWatermarks.Raise(stream, b.Watermark), nil
		}
	}
	w, err := a.remote.Watermark(ctx, stream)
	a.node.seenWatermarks.Raise(stream, w)
	return w, err
}

// Drop implements archive.Archive. It also waits for the local node to apply the change, because
// later reads use the local file.
func (a *localArchive) Drop(ctx context.Context, stream evtlog.StreamName, to archive.Floor, keys ...archive.KeySpan) error {
	if err := a.remote.Drop(ctx, stream, to, keys...); err != nil {
		return err
	}
	a.node.seenWatermarks.Raise(stream, tier.FloorEnd(to))
	if m, err := a.node.member(); err == nil {
		m.awaitFloor(ctx, stream, to)
	}
	return nil
}

// awaitFloor waits until this node has applied the given floor, or transportTimeout has passed.
func (m *member) awaitFloor(ctx context.Context, stream evtlog.StreamName, to archive.Floor) {
	ctx, cancel := context.WithTimeout(ctx, transportTimeout)
	defer cancel()
	for {
		moved := m.store.Changed()
		f, err := m.store.Floor(ctx, stream)
		reached := !f.Deleted.Less(to.Deleted) && !f.Dropped.Less(to.Dropped)
		if err != nil {
			return
		}
		if reached {
			return
		}
		select {
		case <-moved:
		case <-ctx.Done():
		}
	}
}

// Count implements archive.Archive; errors are those of client.Client.
func (a *localArchive) Count(ctx context.Context, stream evtlog.StreamName, cuts []evtid.ID) ([]archive.Count, error) {
	return a.remote.Count(ctx, stream, cuts)
}

// Floor implements archive.Archive; errors are those of client.Client.
func (a *localArchive) Floor(ctx context.Context, stream evtlog.StreamName) (archive.Floor, error) {
	return a.remote.Floor(ctx, stream)
}

// Spans implements archive.Archive; errors are those of client.Client.
func (a *localArchive) Spans(ctx context.Context, stream evtlog.StreamName, r archive.Range, limit int) ([]archive.Span, error) {
	r.AtLeast = evtid.Later(r.AtLeast, a.node.seenWatermarks.Newest(stream))
	if m, err := a.node.member(); err == nil {
		if spans, err := m.spans(ctx, stream, r, limit); err == nil {
			return spans, nil
		}
	}
	return a.remote.Spans(ctx, stream, r, limit)
}

// Keys implements archive.Archive; errors are those of client.Client.
func (a *localArchive) Keys(ctx context.Context, stream evtlog.StreamName, prefix, after string, limit int) ([]string, error) {
	return a.remote.Keys(ctx, stream, prefix, after, limit)
}

// Forget implements archive.Archive; errors are those of client.Client.
func (a *localArchive) Forget(ctx context.Context, stream evtlog.StreamName, through map[string]evtid.ID) error {
	return a.remote.Forget(ctx, stream, through)
}

// Read implements archive.Archive. It reads the local file, once that file has reached both
// r.AtLeast and the newest watermark that this process has seen. If the file fails, the read
// continues on another node.
func (a *localArchive) Read(ctx context.Context, stream evtlog.StreamName, r archive.Range) iter.Seq2[evtlog.Record, error] {
	return func(yield func(evtlog.Record, error) bool) {
		r.AtLeast = evtid.Later(r.AtLeast, a.node.seenWatermarks.Newest(stream))
		if m, err := a.node.member(); err == nil && !m.readInto(ctx, stream, &r, yield) {
			return
		}
		for rec, err := range a.remote.Read(ctx, stream, r) {
			if !yield(rec, err) {
				return
			}
		}
	}
}

// readInto yields the records of r from this node's file, and reduces r to the part that is left.
// It returns true if the file has failed and another node can serve that part.
func (m *member) readInto(ctx context.Context, stream evtlog.StreamName, r *archive.Range, yield func(evtlog.Record, error) bool) (rest bool) {
	for rec, err := range block.Records(m.read(ctx, stream, *r), r.Reverse) {
		failed := errors.Is(err, archive.ErrCorrupt) || errors.Is(err, evtlog.ErrStopped)
		if failed && len(m.peers()) > 0 {
			return true
		}
		if err != nil {
			yield(rec, err)
			return false
		}
		if !yield(rec, nil) {
			return false
		}
		var done bool
		*r, done = r.Rest(rec.ID.Prev(), rec.ID)
		if done {
			return false
		}
	}
	return false
}
