package archivefirst

import (
	"context"
	"errors"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// committer runs the first three steps of a flush.
type committer struct {
	Config
	stream evtlog.StreamName
	mirror *redislog.Mirror
	// inSync is false if Redis may differ from the archive, so that the next flush must call Sync.
	inSync bool
	// mayHaveFailed is true after an uncertain flush. The next flush then probes the archive first, so that a lasting
	// failure rejects appends instead of leaving each of them uncertain.
	mayHaveFailed bool
}

func newCommitter(cfg Config) committer {
	return committer{Config: cfg, stream: cfg.Log.Stream(), mirror: cfg.Log.Mirror(cfg.Directory.redis)}
}

// maxAttempts limits how often one flush recovers the stream and starts again.
const maxAttempts = 5

// uncertainError is an error of the archive after which the records may or may not be stored.
type uncertainError struct{ error }

// commit stores the appends, and sets their replies.
func (c *committer) commit(ctx context.Context, appends []pendingAppend) {
	var err error
	for range maxAttempts {
		err = c.attempt(ctx, appends)
		if err == nil {
			return
		}
		c.inSync = false
		isOutdated := errors.Is(err, evtlog.ErrRecovering) || errors.Is(err, archive.ErrConflict)
		if !isOutdated {
			break
		}
	}
	for i := range appends {
		appends[i].err = c.appendError(appends[i].record.ID, err)
	}
}

func (c *committer) appendError(id evtid.ID, err error) error {
	if uncertain, ok := errors.AsType[uncertainError](err); ok {
		return &evtlog.UncertainError{Stream: c.stream, ID: id, Err: uncertain.error}
	}
	return &evtlog.RejectedError{Stream: c.stream, ID: id, Err: err}
}

func (c *committer) attempt(ctx context.Context, appends []pendingAppend) error {
	if c.mayHaveFailed {
		if err := c.Directory.probe(ctx); err != nil {
			return err
		}
		c.mayHaveFailed = false
	}
	if !c.inSync {
		if err := c.Sync(ctx); err != nil {
			return err
		}
		c.inSync = true
	}
	unlock, err := c.Directory.Lock(ctx, c.stream)
	if err != nil {
		return err
	}
	defer unlock()
	d, err := c.newDecision(ctx, appends)
	if err != nil {
		return err
	}
	for i := range appends {
		if a := &appends[i]; a.request == nil {
			a.err = d.accept(a.record)
		} else {
			a.reply, a.err = d.acceptAtomic(a.request, a.verification)
		}
	}
	if len(d.accepted) == 0 {
		return nil
	}
	return c.store(ctx, d)
}

// newDecision gathers the facts on which the preconditions of the appends depend.
func (c *committer) newDecision(ctx context.Context, appends []pendingAppend) (*decision, error) {
	var hashes []string
	for i := range appends {
		if a := appends[i].request; a != nil && a.IdempotencyKey != "" {
			hashes = append(hashes, a.Tag.Hash)
		}
	}
	state, used, err := c.mirror.Read(hashes)
	if err != nil {
		return nil, err
	}
	floor, err := c.Archive.Floor(ctx, c.stream)
	if err != nil {
		return nil, err
	}
	return &decision{
		stream: c.stream, state: state, dropped: floor.Dropped, lastIDs: &c.Directory.lastIDs, used: used,
		accepted: make([]evtlog.Record, 0, len(appends)), acceptedLast: make(map[string]evtid.ID, len(appends)),
	}, nil
}

// store appends the accepted records to the archive, and then adds them to Redis.
func (c *committer) store(ctx context.Context, d *decision) error {
	if err := c.NoteArchiving(ctx, d.state, d.accepted); err != nil {
		return err
	}
	prev, began := d.state.Published, time.Now()
	c.Horizon.hideAfter(prev)
	defer c.Horizon.reveal()
	// A cancelled write would continue in the background, without the lock.
	_, err := c.Archive.Append(context.WithoutCancel(ctx), c.stream, prev, d.accepted)
	if storedNothing(err) {
		return err
	}
	if err != nil {
		c.mayHaveFailed = true
		return uncertainError{err}
	}
	took := time.Since(began)
	// The records are durable, so the appends succeed whatever follows.
	_ = c.NoteArchiving(ctx, d.state, d.accepted)
	c.Directory.lastIDs.add(c.stream, prev, d.accepted)
	if err := c.mirror.Add(d.state, d.accepted, d.idempotent, c.Horizon.reveal); err != nil {
		c.inSync = false
	}
	c.OnStored(prev, d.accepted, took)
	return nil
}

// storedNothing reports whether err proves that an archive file has not changed.
func storedNothing(err error) bool {
	return errors.Is(err, archive.ErrConflict) || errors.Is(err, archive.ErrRejected) || errors.Is(err, evtlog.ErrNoSpace)
}
