package publisher

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
)

// resolveTimeout limits each wait of [Publisher.Resolve] for the archive.
const resolveTimeout = 10 * time.Second

// Resolve determines the outcome of an append that returned an [*evtlog.UncertainError] with the
// given ID. It returns nil if the record was written, an [*evtlog.RejectedError] if it was not, and
// another UncertainError if the outcome is still unknown.
//
// If this publisher is still working on the append, Resolve waits for the result. Any other ID,
// such as one that an earlier process logged, is looked up in Redis and the archive without
// comparing fields. The lookup works even while the publisher is stopped.
func (p *Publisher) Resolve(ctx context.Context, id evtid.ID) error {
	if id.IsZero() {
		return fmt.Errorf("cannot resolve an append to %s: %w", p.name, &evtid.ParseError{Reason: "must not be zero; pass the ID from the *evtlog.UncertainError", Err: evtid.ErrMalformed})
	}
	if o := p.outcomes.get(id); o != nil {
		select {
		case <-o.done:
		case <-ctx.Done():
			return &evtlog.UncertainError{Stream: p.name, ID: id, Err: context.Cause(ctx)}
		}
		if o.known {
			return p.resolveResult(id, o.err)
		}
	}
	v, err := p.lookUp(ctx, id)
	switch {
	case err != nil:
		return &evtlog.UncertainError{Stream: p.name, ID: id, Err: err}
	case v == committed:
		return nil
	case v == resend:
		return &evtlog.UncertainError{Stream: p.name, ID: id, Err: errNotYet}
	}
	return &evtlog.RejectedError{Stream: p.name, ID: id, Err: errAbsent}
}

// lookUp returns the verdict for an ID whose fields and epoch are unknown. It uses a separate connection.
func (p *Publisher) lookUp(ctx context.Context, id evtid.ID) (verdict, error) {
	c, err := p.dial(ctx)
	if err != nil {
		return 0, err
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { _ = c.Close() })()
	sent := sentAppend{id: id, matches: func(stored evtlog.Record) bool { return !stored.Unbranded }}
	q := inquiry{p: p, appends: []sentAppend{sent}, lookUp: c.Lookup, timeout: resolveTimeout}
	if err := q.gather(ctx); err != nil {
		if ctx.Err() != nil {
			return 0, context.Cause(ctx)
		}
		return 0, err
	}
	return q.verdict(ctx, 0)
}

// resolveResult converts a remembered outcome into the result of Resolve.
func (p *Publisher) resolveResult(id evtid.ID, err error) error {
	var rejected *evtlog.RejectedError
	switch {
	case err == nil:
		return nil
	case errors.As(err, &rejected):
		return err
	}
	return &evtlog.RejectedError{Stream: p.name, ID: id, Err: err}
}

// maxOutcomes is the number of outcomes that are remembered for Resolve, which looks up older IDs
// instead.
const maxOutcomes = 4096

// outcomes tracks, for Resolve, the appends whose callers stopped waiting before the outcome was
// known.
type outcomes struct {
	mu   sync.Mutex
	byID map[evtid.ID]*outcome
	// known lists the IDs whose outcomes are known, oldest first.
	known []evtid.ID
}

// outcome is the eventual result of an uncertain append. known and err are valid once done is
// closed. known is false if the writer gave up without learning the result.
type outcome struct {
	done  chan struct{}
	known bool
	err   error
}

func (o *outcomes) expect(id evtid.ID) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.byID == nil {
		o.byID = map[evtid.ID]*outcome{}
	}
	o.byID[id] = &outcome{done: make(chan struct{})}
}

func (o *outcomes) report(id evtid.ID, err error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	found := o.byID[id]
	if found == nil {
		return
	}
	defer close(found.done)
	var uncertain *evtlog.UncertainError
	if errors.As(err, &uncertain) {
		delete(o.byID, id)
		return
	}
	found.known, found.err = true, err
	o.known = append(o.known, id)
	if len(o.known) > maxOutcomes {
		delete(o.byID, o.known[0])
		o.known = o.known[1:]
	}
}

// get returns the tracked outcome of an ID, or nil if there is none.
func (o *outcomes) get(id evtid.ID) *outcome {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.byID[id]
}
