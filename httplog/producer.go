package httplog

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"sync"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/codec/producer"
	"github.com/evtlog/evtlog/internal/engine/bridge"
	"github.com/evtlog/evtlog/runtime"
)

// This file serves the idempotent producers of the Durable Streams protocol. A producer identifies
// itself with Producer-Id and numbers its batches with Producer-Epoch and Producer-Seq. The server
// appends the batches in order and ignores duplicates. [producer.Decide] holds the rules, and this
// file turns its verdicts into retries and HTTP responses.

const (
	// maxProducerID is the length of the longest Producer-Id in bytes.
	maxProducerID = 256
	// producerBits limits epochs and sequence numbers to the integers that JavaScript represents
	// exactly.
	producerBits = 53
	// When a batch arrives before its predecessor, the handler retries it with a backoff that
	// doubles from minGapBackoff to maxGapBackoff, so that the client rarely has to resend it.
	minGapBackoff = 10 * time.Millisecond
	maxGapBackoff = 320 * time.Millisecond
	// maxDeferred is the maximum number of entries in deferredBatches.
	maxDeferred = 10_000
)

// producerBatch is the request of an idempotent producer.
type producerBatch struct {
	log producer.Log
	batchID
}

// batchID identifies a producer's batch across all streams of a handler.
type batchID struct {
	path, key, id string
	epoch, seq    uint64
	scope         idempotencyScope
}

// parseProducer reads the headers of an idempotent producer. It returns nil if the request has none of them.
func parseProducer(r *http.Request, log runtime.Log, scope idempotencyScope) (*producerBatch, error) {
	ids, epochs, seqs := r.Header["Producer-Id"], r.Header["Producer-Epoch"], r.Header["Producer-Seq"]
	if len(ids)+len(epochs)+len(seqs) == 0 {
		return nil, nil
	}
	if len(ids) != 1 || len(epochs) != 1 || len(seqs) != 1 {
		return nil, badRequest("headers Producer-Id, Producer-Epoch and Producer-Seq must each appear exactly once")
	}
	if ids[0] == "" || len(ids[0]) > maxProducerID {
		return nil, badRequest("invalid Producer-Id of %d bytes: must be 1 to %d bytes long", len(ids[0]), maxProducerID)
	}
	epoch, epochErr := strconv.ParseUint(epochs[0], 10, producerBits)
	seq, seqErr := strconv.ParseUint(seqs[0], 10, producerBits)
	if errors.Join(epochErr, seqErr) != nil {
		return nil, badRequest("invalid Producer-Epoch %.40q or Producer-Seq %.40q: both must be integers from 0 to 2^%d-1", epochs[0], seqs[0], producerBits)
	}
	return &producerBatch{bridge.ProducerLog(log), batchID{r.URL.Path, keyOf(log), ids[0], epoch, seq, scope}}, nil
}

// part describes part i of a batch that was split into n parts. It assumes the normal case, in
// which the part directly follows the producer's previous append.
func (b *producerBatch) part(i, n int) producer.Part {
	at := producer.Position{Epoch: b.epoch, Seq: b.seq, Part: uint64(i)}
	return producer.Part{Producer: b.scope.qualify(b.id), At: at, Last: i == n-1, Expected: &at}
}

// append appends one part of the batch, or reports that the part is a duplicate. If an earlier
// batch is missing, append waits briefly for that batch before it fails.
func (b *producerBatch) append(ctx context.Context, deferred *deferredBatches, part producer.Part, records, rest [][]evtlog.Field) (id evtlog.ID, duplicate bool, err error) {
	for delay := minGapBackoff; ; {
		id, duplicate, err = b.log.Append(ctx, part, records, rest)
		unexpected, ok := errors.AsType[*producer.StateError](err)
		if !ok {
			return id, duplicate, b.clientError(err)
		}
		state := unexpected.State
		verdict, missing := producer.Decide(state, part.At)
		if verdict == producer.Unsure {
			wasDeferred := deferred.take(b.batchID)
			if wasDeferred {
				verdict = producer.Accept
			}
		}
		switch {
		case verdict == producer.Accept:
			part.Expected = state.Next
		case verdict == producer.Behind:
			return id, false, b.staleError(state.Next.Epoch)
		case delay <= maxGapBackoff:
			sleep(ctx, delay) // the next attempt checks ctx
			delay *= 2
		case verdict == producer.Unsure:
			deferred.add(b.batchID)
			return id, false, b.gapError(missing)
		default:
			return id, false, b.gapError(missing)
		}
	}
}

// clientError converts an append error to a status that producer clients handle correctly. It
// returns nil if err is nil.
func (b *producerBatch) clientError(err error) error {
	if errors.Is(err, evtlog.ErrIdempotencyMismatch) {
		return b.staleError(b.epoch)
	}
	if status, _ := statusOf(err); status == http.StatusConflict { // clients treat every 409 as a sequence gap, and wait
		return &statusError{http.StatusUnprocessableEntity, err}
	}
	return err
}

// staleError returns the 403 error for a batch whose number has already been used, after which the
// client can claim the next epoch. The protocol specifies 204 within the same epoch, but that would
// silently drop the records of a program that restarted from sequence number 0.
func (b *producerBatch) staleError(epoch uint64) error {
	err := fmt.Errorf("nothing was appended: producer %q is in epoch %d and has already passed batch %d of epoch %d; continue with a higher epoch or a different Producer-Id", b.id, epoch, b.seq, b.epoch)
	return &headerError{&statusError{http.StatusForbidden, err}, map[string]uint64{"Producer-Epoch": epoch}}
}

// gapError returns the 409 error that tells the client to resend this batch after the batch with
// sequence number missing has been confirmed.
func (b *producerBatch) gapError(missing uint64) error {
	err := fmt.Errorf("nothing was appended: batch %d of producer %q is missing; retry batch %d after the missing batch is acknowledged", missing, b.id, b.seq)
	return &headerError{&statusError{http.StatusConflict, err}, map[string]uint64{"Producer-Expected-Seq": missing, "Producer-Received-Seq": b.seq}}
}

// confirm responds with 200 for a new batch. For a duplicate it responds with 204 and the highest
// confirmed sequence number.
func (b *producerBatch) confirm(w http.ResponseWriter, r *http.Request, done appendResult) error {
	status, highest := http.StatusOK, b.seq
	if done.newRecords == 0 {
		state, err := b.log.State(r.Context(), b.scope.qualify(b.id))
		if err != nil {
			return err
		}
		status = http.StatusNoContent
		if next := state.Next; next != nil && next.Epoch == b.epoch && next.Seq > b.seq {
			highest = next.Seq - 1
		}
	}
	w.Header().Set("Producer-Epoch", strconv.FormatUint(b.epoch, 10))
	w.Header().Set("Producer-Seq", strconv.FormatUint(highest, 10))
	w.WriteHeader(status)
	return nil
}

// deferredBatches remembers the batches that were rejected with 409 after the verdict
// [producer.Unsure], which means that the previous batch is either still in flight or forgotten by
// Redis.
//
// A client resends a rejected batch only after the previous batch was confirmed. If the verdict is
// then still Unsure, Redis must have forgotten the previous batch, and the resent batch is
// accepted. Evicting an entry is safe, and only causes another 409.
type deferredBatches struct {
	mu    sync.Mutex
	names map[batchID]bool
}

func (d *deferredBatches) add(name batchID) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.names == nil || len(d.names) >= maxDeferred {
		d.names = map[batchID]bool{}
	}
	d.names[name] = true
}

// take removes a batch, and reports whether it was deferred.
func (d *deferredBatches) take(name batchID) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	found := d.names[name]
	delete(d.names, name)
	return found
}
