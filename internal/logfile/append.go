package logfile

import (
	"context"
	"fmt"
	"sync"
	"time"

	"go.etcd.io/bbolt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/commit"
)

// Append implements archive.Archive. Appends of several callers that wait at the
// same time share one transaction and its fsync.
//
// Besides the errors that archive.Archive names: ErrFull and ErrMember (nothing
// was written), ErrFailed and an ended context (the outcome is open), and
// evtlog.ErrStopped.
func (v *Volume) Append(ctx context.Context, stream evtlog.StreamName, prev evtid.ID, records []evtlog.Record) (evtid.ID, error) {
	if err := ctx.Err(); err != nil {
		return evtid.ID{}, fmt.Errorf("volume: append to %s: %w: nothing was written", stream, err)
	}
	commits, err := commit.Cut(stream, prev, records)
	if err != nil {
		return evtid.ID{}, err
	}
	r := &appendRequest{commits: commits, done: make(chan struct{})}
	v.appends.add(r)
	go v.writeAppends(r)
	select {
	case <-r.done:
	case <-ctx.Done():
		return evtid.ID{}, fmt.Errorf("volume: append to %s: %w while it was written; read the watermark, or repeat the append", stream, ctx.Err())
	}
	switch {
	case r.err != nil:
		return evtid.ID{}, r.err
	case !r.result.Accepted:
		return evtid.ID{}, &archive.ConflictError{Stream: stream, Prev: prev, Watermark: r.result.Watermark}
	}
	return r.result.Watermark, nil
}

// appendRequest is one call of Append.
type appendRequest struct {
	commits []commit.Commit
	result  Result
	err     error
	done    chan struct{}
}

// appendQueue has the requests for the next transaction.
type appendQueue struct {
	// writing is held by the goroutine that writes.
	writing sync.Mutex
	mu      sync.Mutex
	waiting []*appendRequest
}

func (q *appendQueue) add(r *appendRequest) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.waiting = append(q.waiting, r)
}

// maxTransaction limits the size of the commits in one transaction.
const maxTransaction = 8 << 20

func (q *appendQueue) take() []*appendRequest {
	q.mu.Lock()
	defer q.mu.Unlock()
	n, size := 0, 0
	for ; n < len(q.waiting) && size < maxTransaction; n++ {
		for _, c := range q.waiting[n].commits {
			size += len(c.Data)
		}
	}
	taken := q.waiting[:n]
	q.waiting = q.waiting[n:]
	return taken
}

// writeAppends returns once r is written. The first caller writes all waiting requests for
// the other callers, too.
func (v *Volume) writeAppends(r *appendRequest) {
	v.appends.writing.Lock()
	defer v.appends.writing.Unlock()
	for {
		select {
		case <-r.done:
			return
		default:
		}
		requests := v.appends.take()
		err := v.writeRequests(requests)
		for _, r := range requests {
			r.err = err
			close(r.done)
		}
	}
}

// writeRequests stores and applies the commits of all requests in one transaction.
func (v *Volume) writeRequests(requests []*appendRequest) error {
	v.mu.Lock()
	last, member := v.last, v.member
	v.mu.Unlock()
	if member != "" {
		return fmt.Errorf("volume: %s: %w (%s)", v.path, ErrMember, member)
	}
	now := time.Now()
	return v.update(func(tx *bbolt.Tx) error {
		a := v.newApplier(tx)
		for _, r := range requests {
			for _, c := range r.commits {
				e := Entry{Sequence: last + 1, Type: TypeCommit, Time: now, Data: c.Data}
				before := a.state
				result, added, err := a.apply(e)
				if err != nil {
					return err
				}
				r.result = result
				if !added {
					// The commit was refused, or is in the log already, so it gets no entry.
					if a.state = before; result.Accepted {
						continue
					}
					break
				}
				if err := putEntry(tx, e.Sequence, e.encode()); err != nil {
					return err
				}
				last++
			}
		}
		v.endAt(tx, last)
		return a.save()
	})
}
