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
	"github.com/evtlog/evtlog/runtime"
)

const (
	// maxProducerID is the length of the longest Producer-Id in bytes.
	maxProducerID = 256
	// producerBits is the size of an epoch and of a sequence number, which JavaScript has to count exactly.
	producerBits = 53
	// A batch that has overtaken an earlier one is tried again after pauses that double from firstGapPause
	// to lastGapPause. So a client rarely has to send it twice.
	firstGapPause = 10 * time.Millisecond
	lastGapPause  = 320 * time.Millisecond
	// maxDeferred limits the memory of deferredBatches.
	maxDeferred = 10_000
)

// producerBatch is the request of an idempotent producer.
type producerBatch struct {
	log producer.Log
	batchName
}

// batchName identifies a batch among all those of a handler.
type batchName struct {
	path, key, id string
	epoch, seq    uint64
	scope         scope
}

// parseProducer reads the headers of an idempotent producer. It returns nil if the request has none of them.
func parseProducer(r *http.Request, log runtime.Log, scope scope) (*producerBatch, error) {
	ids, epochs, seqs := r.Header["Producer-Id"], r.Header["Producer-Epoch"], r.Header["Producer-Seq"]
	if len(ids)+len(epochs)+len(seqs) == 0 {
		return nil, nil
	}
	if len(ids) != 1 || len(epochs) != 1 || len(seqs) != 1 {
		return nil, badRequest("one of Producer-Id, Producer-Epoch and Producer-Seq is missing or repeated; send each once")
	}
	if ids[0] == "" || len(ids[0]) > maxProducerID {
		return nil, badRequest("Producer-Id has %d bytes; send 1 to %d", len(ids[0]), maxProducerID)
	}
	epoch, epochErr := strconv.ParseUint(epochs[0], 10, producerBits)
	seq, seqErr := strconv.ParseUint(seqs[0], 10, producerBits)
	if epochErr != nil || seqErr != nil {
		return nil, badRequest("Producer-Epoch is %.40q and Producer-Seq %.40q; send whole numbers from 0 to 2^%d-1", epochs[0], seqs[0], producerBits)
	}
	return &producerBatch{runtime.ProducerLog(log), batchName{r.URL.Path, keyOf(log), ids[0], epoch, seq, scope}}, nil
}

// part returns part i of a batch that has n. It expects to be the producer's next one.
func (b *producerBatch) part(i, n int) producer.Part {
	at := producer.Position{Epoch: b.epoch, Seq: b.seq, Part: uint64(i)}
	return producer.Part{Producer: b.scope.qualify(b.id), At: at, Last: i == n-1, Expected: &at}
}

// append appends one part if it is the producer's next one, or finds that it is a repeat.
func (b *producerBatch) append(ctx context.Context, deferred *deferredBatches, part producer.Part, records, rest [][]evtlog.Field) (id evtlog.ID, repeated bool, err error) {
	for pause := firstGapPause; ; {
		id, repeated, err = b.log.Append(ctx, part, records, rest)
		unexpected, ok := errors.AsType[*producer.StateError](err)
		if !ok {
			return id, repeated, b.explain(err)
		}
		state := unexpected.State
		verdict, missing := producer.Decide(state, part.At)
		if verdict == producer.Unsure {
			wasDeferred := deferred.take(b.batchName)
			if wasDeferred {
				verdict = producer.Accept
			}
		}
		switch {
		case verdict == producer.Accept:
			part.Expected = state.Next
		case verdict == producer.Behind:
			return id, false, b.behind(state.Next.Epoch)
		case pause <= lastGapPause:
			sleep(ctx, pause) // the next attempt checks ctx
			pause *= 2
		case verdict == producer.Unsure:
			deferred.add(b.batchName)
			return id, false, b.gap(missing)
		default:
			return id, false, b.gap(missing)
		}
	}
}

// explain returns the error of an append as the client has to see it. It returns nil for nil.
func (b *producerBatch) explain(err error) error {
	if errors.Is(err, evtlog.ErrIdempotencyMismatch) {
		return b.behind(b.epoch)
	}
	if status, _ := statusOf(err); status == http.StatusConflict { // the client takes each 409 for a gap, and waits
		return &rejection{http.StatusUnprocessableEntity, err}
	}
	return err
}

// behind rejects a batch whose number is used up. The protocol would reply 204 within the same epoch,
// and so drop the records of a program that has started again from 0. After a 403 a client can claim the next epoch.
func (b *producerBatch) behind(epoch uint64) error {
	err := fmt.Errorf("nothing was appended: the producer %q is in epoch %d, and past batch %d of epoch %d; continue with a higher epoch, or with another Producer-Id", b.id, epoch, b.seq, b.epoch)
	return &withHeaders{&rejection{http.StatusForbidden, err}, map[string]uint64{"Producer-Epoch": epoch}}
}

// gap rejects a batch that the client is to repeat once the batch missing is confirmed.
func (b *producerBatch) gap(missing uint64) error {
	err := fmt.Errorf("nothing was appended: batch %d of the producer %q is missing; repeat batch %d once that one is confirmed", missing, b.id, b.seq)
	return &withHeaders{&rejection{http.StatusConflict, err}, map[string]uint64{"Producer-Expected-Seq": missing, "Producer-Received-Seq": b.seq}}
}

// reply confirms a batch: with 200 if it is new, and with 204 and the highest confirmed number if it is a repeat.
func (b *producerBatch) reply(w http.ResponseWriter, r *http.Request, done appended) error {
	status, highest := http.StatusOK, b.seq
	if done.written == 0 {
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

// deferredBatches has the batches that got 409 after the verdict Unsure. A client repeats such a batch
// only after the one before it was confirmed. If the verdict is then still Unsure, Redis has forgotten
// that one, and the batch is accepted. A batch that is dropped from here only gets another 409.
type deferredBatches struct {
	mu    sync.Mutex
	names map[batchName]bool
}

func (d *deferredBatches) add(name batchName) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.names == nil || len(d.names) >= maxDeferred {
		d.names = map[batchName]bool{}
	}
	d.names[name] = true
}

// take removes a batch, and reports whether it was deferred.
func (d *deferredBatches) take(name batchName) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	found := d.names[name]
	delete(d.names, name)
	return found
}
