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

// embedded is the archive for the node's own process. It uses the node for everything that the
// node can do, and a client, which finds the leader, for the rest.
type embedded struct {
	n      *Node
	remote *client.Client
}

// Append implements archive.Archive; errors are those of client.Client.
func (a *embedded) Append(ctx context.Context, stream evtlog.StreamName, prev evtid.ID, records []evtlog.Record) (evtid.ID, error) {
	w, err := a.appendHere(ctx, stream, prev, records)
	if errors.Is(err, replicaapi.ErrNotLeader) || errors.Is(err, replicaapi.ErrNotReady) || errors.Is(err, replicaapi.ErrUncertain) {
		// Repeating an append is harmless, and resolves an uncertain one.
		var remoteErr error
		w, remoteErr = a.remote.Append(ctx, stream, prev, records)
		if !errors.Is(remoteErr, replicaapi.ErrNoLeader) || !errors.Is(err, replicaapi.ErrUncertain) {
			err = remoteErr
		}
	}
	if err == nil {
		a.n.seen.Raise(stream, w)
	}
	return w, err
}

func (a *embedded) appendHere(ctx context.Context, stream evtlog.StreamName, prev evtid.ID, records []evtlog.Record) (evtid.ID, error) {
	if err := ctx.Err(); err != nil {
		return evtid.ID{}, err
	}
	commits, err := block.Cut(stream, prev, records)
	if err != nil {
		return evtid.ID{}, err
	}
	m, err := a.n.member()
	if err != nil {
		return evtid.ID{}, err
	}
	return m.append(ctx, commits)
}

// Watermark implements archive.Archive; errors are those of client.Client.
func (a *embedded) Watermark(ctx context.Context, stream evtlog.StreamName) (evtid.ID, error) {
	if m, err := a.n.member(); err == nil {
		if b, err := m.bounds(ctx, stream); err == nil {
			return a.n.seen.Raise(stream, b.Watermark), nil
		}
	}
	w, err := a.remote.Watermark(ctx, stream)
	a.n.seen.Raise(stream, w)
	return w, err
}

// Drop implements archive.Archive. Reads use the node's own file, so it waits for that, too.
func (a *embedded) Drop(ctx context.Context, stream evtlog.StreamName, to archive.Floor, keys ...archive.KeySpan) error {
	if err := a.remote.Drop(ctx, stream, to, keys...); err != nil {
		return err
	}
	a.n.seen.Raise(stream, tier.FloorEnd(to))
	if m, err := a.n.member(); err == nil {
		m.awaitFloor(ctx, stream, to)
	}
	return nil
}

// awaitFloor waits until this node's file has a floor, unless the node is far behind.
func (m *member) awaitFloor(ctx context.Context, stream evtlog.StreamName, to archive.Floor) {
	ctx, cancel := context.WithTimeout(ctx, transportTimeout)
	defer cancel()
	for {
		moved := m.vol.Moved()
		f, err := m.vol.Floor(ctx, stream)
		reached := !f.Deleted.Less(to.Deleted) && !f.Dropped.Less(to.Dropped)
		if err != nil || reached {
			return
		}
		select {
		case <-moved:
		case <-ctx.Done():
		}
	}
}

// Count implements archive.Archive; errors are those of client.Client.
func (a *embedded) Count(ctx context.Context, stream evtlog.StreamName, cuts []evtid.ID) ([]archive.Count, error) {
	return a.remote.Count(ctx, stream, cuts)
}

// Floor implements archive.Archive; errors are those of client.Client.
func (a *embedded) Floor(ctx context.Context, stream evtlog.StreamName) (archive.Floor, error) {
	return a.remote.Floor(ctx, stream)
}

// Spans implements archive.Archive; errors are those of client.Client.
func (a *embedded) Spans(ctx context.Context, stream evtlog.StreamName, r archive.Range, limit int) ([]archive.Span, error) {
	r.AtLeast = evtid.Later(r.AtLeast, a.n.seen.Newest(stream))
	if m, err := a.n.member(); err == nil {
		if spans, err := m.spans(ctx, stream, r, limit); err == nil {
			return spans, nil
		}
	}
	return a.remote.Spans(ctx, stream, r, limit)
}

// Read implements archive.Archive. It reads the node's own file, once that has
// reached AtLeast and what this process has seen. If the file fails, another node
// serves the rest.
func (a *embedded) Read(ctx context.Context, stream evtlog.StreamName, r archive.Range) iter.Seq2[evtlog.Record, error] {
	return func(yield func(evtlog.Record, error) bool) {
		r.AtLeast = evtid.Later(r.AtLeast, a.n.seen.Newest(stream))
		if m, err := a.n.member(); err == nil && !m.readInto(ctx, stream, &r, yield) {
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
		if !yield(rec, err) || err != nil {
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
