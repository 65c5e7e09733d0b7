package entity

import "sync"

const (
	// maxIdleWorkers limits the goroutines that wait for work.
	maxIdleWorkers = 256
	// throughput is how many messages an actor gets before it yields. It is protoactor's default.
	throughput = 300
)

// workers is the dispatcher of the entities. protoactor's own starts a goroutine each time that an idle actor gets
// a message, and the growth of its stack costs a fifth of a call. workers uses the goroutines again.
// The zero value is ready, and it is safe for concurrent use.
type workers struct {
	mu     sync.Mutex
	idle   []chan func()
	closed bool
}

// Throughput implements actor.Dispatcher.
func (w *workers) Throughput() int { return throughput }

// Schedule implements actor.Dispatcher. It never blocks.
func (w *workers) Schedule(job func()) {
	if jobs := w.takeIdle(); jobs != nil {
		jobs <- job
		return
	}
	go w.run(job)
}

// run does jobs until it is dismissed. A job empties a mailbox, which gets no other job meanwhile. So after
// runtime.Goexit, another worker continues it.
func (w *workers) run(job func()) {
	defer func() {
		if job != nil {
			w.Schedule(job)
		}
	}()
	jobs := make(chan func(), 1)
	for job != nil {
		job()
		job = nil
		if !w.addIdle(jobs) {
			return
		}
		job = <-jobs
	}
}

// takeIdle returns the channel of an idle worker, or nil.
func (w *workers) takeIdle() chan func() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.idle) == 0 {
		return nil
	}
	last := len(w.idle) - 1
	jobs := w.idle[last]
	w.idle = w.idle[:last]
	return jobs
}

// addIdle returns false if the worker is to end.
func (w *workers) addIdle(jobs chan func()) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.closed || len(w.idle) == maxIdleWorkers {
		return false
	}
	w.idle = append(w.idle, jobs)
	return true
}

// dismiss ends the idle workers.
func (w *workers) dismiss() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, jobs := range w.idle {
		close(jobs)
	}
	w.idle = nil
}

// close ends each worker as soon as it is idle. Schedule still works.
func (w *workers) close() {
	w.mu.Lock()
	w.closed = true
	w.mu.Unlock()
	w.dismiss()
}
