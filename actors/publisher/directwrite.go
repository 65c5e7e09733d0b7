package publisher

import (
	"context"
	"fmt"
	"runtime/debug"
	"time"
)

// If nothing is queued and nothing is in flight, the writer sleeps. Two switches between
// goroutines take longer than all other work of the client for a record. So a lone caller
// writes to the connection itself and reads its own reply. On loopback, that saves a third of
// the time of an append.
//
// It does only the plain case. If the reply is late, a rejection or a lost connection,
// the caller leaves the record in flight and notifies the writer, as if the writer had
// sent it. queue.writing admits one of them at a time.

const (
	// directTimeout is how long a caller waits for the reply. It does not check
	// its context meanwhile.
	directTimeout = time.Millisecond
	// maxDirectBytes is the largest charge of a record that is written directly. It
	// fits into the empty buffer of the socket, so that writing never blocks.
	maxDirectBytes = 4 << 10
)

// writeDirectly sends a record in its caller's goroutine, which holds queue.writing.
func (w *writer) writeDirectly(r *record) {
	defer w.endDirect()
	number, ms, ok := w.p.cfg.Number.Reserve(w.clock.Now().UnixMilli())
	if !ok {
		w.requeued = append(w.requeued, r)
		return
	}
	w.mintAt = mintTime{ms: ms, number: number}
	f := w.newFlush()
	f.records = append(f.records, r)
	if w.mint(f) == 0 {
		return
	}
	w.p.stats.flushes.Add(1)
	f.sent = time.Now()
	if w.lost = w.conn.Flush(); w.lost == nil && w.conn.Await(directTimeout) {
		w.lost = w.receive()
	}
}

// endDirect leaves unfinished work to the writer.
func (w *writer) endDirect() {
	if v := recover(); v != nil {
		w.panicked = fmt.Sprintf("%v, in a direct write:\n%s", v, debug.Stack())
	}
	if len(w.inFlight) > 0 || len(w.requeued) > 0 || w.lost != nil || w.panicked != nil || w.clockDue() {
		w.p.queue.notify()
	}
	w.p.queue.writing.Unlock()
}

// allowsDirect reports whether callers may write while the writer sleeps. After a
// flush of several records they come in numbers: the first would write its record
// alone while the others wait.
func (w *writer) allowsDirect() bool {
	return w.largest <= 1 && w.reported == nil && w.overtakes == 0 && w.p.cfg.Replicas == 0
}

// sleep releases the connection until there is work or the queue is closed. It returns
// the loss of the connection that a direct write met.
func (w *writer) sleep(ctx context.Context) error {
	w.largest = 0
	w.p.queue.writing.Unlock()
	select {
	case <-w.p.queue.notified:
	case <-ctx.Done():
		w.p.queue.notify() // ends the direct writes
		<-w.p.queue.notified
	}
	w.p.queue.writing.Lock()
	panicked, lost := w.panicked, w.lost
	w.panicked, w.lost = nil, nil
	if panicked != nil {
		panic(panicked)
	}
	return lost
}
