package main

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// batch is the most records that a group member reads at once.
const batch = 50

// job is the configuration of a worker process.
type job struct {
	By    string // how it names itself in the history
	Redis string
	// Stream is plainStream, or "" for the archived streams.
	Stream string
	// Archive is "file:PATH", the addresses of the nodes, or "" for none.
	Archive string
	Bucket  string
	// Dir is the directory for embedded.Start, in a directory plan.
	Dir string
	// Writers is the number of goroutines that append. Keep is the retention in records. If
	// ArchiveBatch is set, the worker archives in batches of that size, or immediately with Commit
	// durability.
	Writers      int
	Keep         int64
	ArchiveBatch int
	Commit       bool
	// Large adds about 40 kB to some records of the main stream.
	Large bool
	// Groups are the consumer groups it is a member of.
	Groups []string
	// Read makes it follow the log behind After, and read windows.
	Read  bool
	After id `json:",omitzero"`
	// HTTP is the address at which it serves its streams, if it has the archive.
	HTTP string
	// Erase makes it erase keys, and pause pausedGroup. With Backup it also backs up, and restores into that directory.
	Erase  bool
	Backup string
}

// consumesLog reports whether the worker is a member of the groups of the archived streams.
func (j job) consumesLog() bool { return j.Stream == "" && len(j.Groups) > 0 }

// hasEntities reports whether the worker runs the entities of ledgerStream. They need the archive.
func (j job) hasEntities() bool { return j.ArchiveBatch > 0 }

// streams returns the streams that the worker opens.
func (j job) streams() []string {
	switch {
	case j.Stream != "":
		return []string{j.Stream}
	case j.Archive == "":
		return []string{ledgerStream, briefStream, keyedStream, ""}
	}
	return archivedStreams
}

// keep returns the retention of a stream, in records.
func (j job) keep(stream string) int64 {
	if stream == keyedStream {
		return 100 // two seconds: the index decides for some keys, and the archive for others
	}
	return j.Keep
}

// workerEnv holds the job of a process that the chaos test has started from its own binary.
const workerEnv = "EVTLOG_CHAOS_JOB"

// worker is a process that uses evtlog as any program would, and reports each reply.
type worker struct {
	job
	sys     *system
	writing sync.WaitGroup
	// private is the ID behind which recent records of privateStream begin.
	private atomic.Pointer[id]

	mu  sync.Mutex
	out *json.Encoder
	// unresolved are the appends that were still uncertain after Resolve.
	unresolved []entry
}

// runWorker runs a worker until it is asked to stop, or its standard input ends.
func runWorker(text string) error {
	w := &worker{out: json.NewEncoder(os.Stdout)}
	if err := json.Unmarshal([]byte(text), &w.job); err != nil {
		return err
	}
	ctx, end := context.WithCancel(context.Background())
	defer end()
	write, stopWriting := context.WithCancel(ctx)
	defer stopWriting()
	commands := make(chan string)
	go func() {
		defer end()
		for in := bufio.NewScanner(os.Stdin); in.Scan(); {
			commands <- in.Text()
		}
	}()
	closer, err := w.open(ctx)
	if err != nil {
		return err
	}
	defer closer.Close()
	if w.HTTP != "" {
		if err := w.sys.serve(); err != nil {
			return err
		}
	}
	w.report(entry{What: started})
	w.start(ctx, write)
	for {
		select {
		case <-ctx.Done():
			return nil
		case command := <-commands:
			switch command {
			case quiet:
				stopWriting()
				w.writing.Wait()
				w.resolveAgain(ctx)
				w.resumeGroup(ctx)
				w.report(entry{What: quiet})
			case stopped:
				w.stop(ctx)
				return nil
			case reread:
				w.readLast(ctx)
				w.reportDeadLetters(ctx)
				w.reportArchived(ctx)
				w.report(entry{What: reread})
			case writeHeld:
				w.sys.slow.hold()
			case writeReleased:
				w.sys.slow.release()
			case letters:
				w.reportDeadLetters(ctx)
			}
		}
	}
}

// stop stops the runtime while appends and handlers run, and reports how far the archive then reaches.
func (w *worker) stop(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	began := now()
	err := w.sys.stop(ctx)
	w.report(outcome(entry{What: stopped, Began: began}, err))
	store := w.sys.store
	if w.Dir != "" { // Stop has closed the archive
		reopened, closer, err := openArchive(w.Archive)
		if err != nil {
			w.report(entry{What: died, Text: "reopen the archive after Stop: " + err.Error()})
			return
		}
		defer closer.Close()
		store = reopened
	}
	if store != nil {
		w.reportWatermarks(ctx, &system{store: store})
	}
}

// outcome returns an entry with the result of its call.
func outcome(e entry, err error) entry {
	e.Reply, e.Text = ok, text(err)
	if err != nil {
		e.Reply = rejected
	}
	return e
}

// open tries to start evtlog until that succeeds: a part of the system may not reply yet.
func (w *worker) open(ctx context.Context) (io.Closer, error) {
	where := w.Archive
	if w.Dir != "" { // embedded.Start opens the archive
		where = ""
	}
	store, closer, err := openArchive(where)
	if err != nil {
		return nil, err
	}
	for {
		start, cancel := context.WithTimeout(ctx, time.Minute)
		w.sys, err = openSystem(start, w.job, store, w.buggyHandler(w.handle), w.report)
		cancel()
		if err == nil || ctx.Err() != nil {
			return closer, err
		}
		w.report(entry{What: condition, Reply: unhealthy, Text: "starting: " + err.Error()})
		pause(ctx, 100*time.Millisecond)
	}
}

// start starts everything that the job asks for.
func (w *worker) start(ctx, write context.Context) {
	for n := range w.Writers {
		w.writing.Go(func() { w.write(write, n) })
		if w.Stream == "" {
			w.writing.Go(func() { w.race(write, w.Writers+n) })
		}
	}
	if w.Stream == "" && w.Writers > 0 {
		w.writing.Go(func() { w.writeBursts(write) })
	}
	if w.hasEntities() {
		w.writing.Go(func() { w.runLedger(write) })
	}
	if w.Erase {
		w.writing.Go(func() { w.eraseKeys(write) })
		w.writing.Go(func() { w.eraseAccounts(write) })
		go w.pauseGroup(ctx)
	}
	if w.Erase || w.Read {
		go w.followPrivate(ctx)
	}
	if w.Read {
		go w.follow(ctx)
		go w.readFloor(write)
		go w.readPrivate(write)
		go w.readWindows(write)
		go w.readKeys(write)
		go w.watchArchive(ctx)
	}
	if w.Archive != "" {
		go w.watchMark(ctx)
	}
	if w.Archive == "" && w.consumesLog() {
		go w.readRecent(write)
	}
	go w.watchHealth(ctx)
	go watchStalls(ctx, w.report)
	go w.buggyTrim(ctx)
}

// report adds a line to the history.
func (w *worker) report(e entry) {
	e.By, e.Stream = w.By, cmp.Or(e.Stream, w.Stream)
	w.mu.Lock()
	defer w.mu.Unlock()
	e.Ended = now()
	_ = w.out.Encode(e)
}

// write appends records until ctx ends, mostly one at a time.
func (w *worker) write(ctx context.Context, caller int) {
	// The worker finishes a running append, and resolves its outcome, before it reports that
	// it is quiet.
	calls := context.WithoutCancel(ctx)
	for n := 0; ctx.Err() == nil; n++ {
		body := fmt.Sprintf("%s/%d/%d", w.By, caller, n)
		if w.Large && n%16 == 0 {
			body += largeSuffix
		}
		if n%16 != 15 {
			w.append(calls, w.Stream, "", body)
		} else {
			w.appendAll(calls, body)
		}
		pause(ctx, time.Duration(rand.IntN(30))*time.Millisecond)
	}
}

// append appends one record and returns the outcome. One call in fifty has a deadline that may end
// before the reply.
func (w *worker) append(ctx context.Context, stream, key, body string) entry {
	timeout := 3 * time.Second
	if rand.IntN(50) == 0 {
		timeout = rand.N(2 * time.Millisecond)
	}
	began := now()
	call, cancel := context.WithTimeout(ctx, timeout)
	reply, at, err := w.sys.append(call, stream, key, body)
	cancel()
	return w.replied(ctx, entry{Stream: stream, Key: key, Began: began, Body: body, Reply: reply, ID: at, Text: text(err)})
}

func (w *worker) appendAll(ctx context.Context, body string) {
	bodies := make([]string, 1+rand.IntN(20))
	for i := range bodies {
		bodies[i] = fmt.Sprintf("%s+%d", body, i)
	}
	began := now()
	call, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	w.sys.appendAll(call, bodies, func(body, reply string, at id, err error) {
		w.replied(ctx, entry{Stream: w.Stream, Began: began, Body: body, Reply: reply, ID: at, Text: text(err)})
	})
}

// replied records a reply, and returns the outcome. It resolves an uncertain one at once.
func (w *worker) replied(ctx context.Context, e entry) entry {
	e.What = appended
	w.report(e)
	if e.Reply == uncertain && !w.buggyRetry(ctx, e) {
		e = w.resolved(ctx, e)
		w.reportOutcome(e)
	}
	return e
}

// reportOutcome records the outcome of an append, and remembers one that is still uncertain.
func (w *worker) reportOutcome(e entry) {
	e.What = appended
	if e.IdempotencyKey != "" && e.Reply == ok {
		e.What = accepted
	}
	w.report(e)
	if e.Reply == uncertain && w.Archive != "" {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.unresolved = append(w.unresolved, e)
	}
}

// resolveAgain asks once more for the uncertain appends, after the last repair and the last append.
func (w *worker) resolveAgain(ctx context.Context) {
	for _, e := range slices.Clone(w.unresolved) {
		w.reportOutcome(w.resolved(ctx, e))
	}
}

// resolved returns an append with its outcome, if that was uncertain.
func (w *worker) resolved(ctx context.Context, e entry) entry {
	if e.Reply == uncertain {
		call, cancel := context.WithTimeout(ctx, 30*time.Second)
		defer cancel()
		reply, err := w.sys.resolve(call, e.Stream, e.ID)
		e.Reply, e.Resolved, e.Text = reply, true, "resolved: "+text(err)
	}
	return e
}

// handle is the handler of the groups. It fails the first attempt for some records, and randomly
// fails later attempts.
func (w *worker) handle(ctx context.Context, stream, group string, r record, attempts int) error {
	if group == orderedGroup {
		return w.handleInOrder(ctx, r, attempts)
	}
	began := now()
	switch n := crc32.ChecksumIEEE([]byte(r.Body)) % 1000; {
	case attempts == 1 && n < 6:
		return errors.New("this handler fails at first")
	case attempts == 1 && n < 8:
		panic("this handler panics at first")
	case attempts == 1 && n == 8:
		pause(ctx, 3*time.Second)
		return errors.New("this handler hangs at first")
	case attempts == 2 && n == 8, attempts > 1 && rand.IntN(3) == 0:
		return errors.New("this handler fails again")
	}
	w.report(entry{What: handled, Stream: stream, Began: began, Group: group, ID: r.ID, Body: r.Body, Altered: r.Altered})
	if group == deadGroup && isPoison(r.Body) {
		return errPoison
	}
	return nil
}

// isPoison reports whether deadGroup dead-letters a record.
func isPoison(body string) bool { return crc32.ChecksumIEEE([]byte(body))%100 == 50 }

func (w *worker) follow(ctx context.Context) {
	for r, err := range w.sys.follow(ctx, "", w.After) {
		w.report(followEntry(r, err))
	}
}

func followEntry(r record, err error) entry {
	if err != nil {
		return entry{What: noted, Text: "follow: " + err.Error()}
	}
	return entry{What: followed, ID: r.ID, Body: r.Body, Altered: r.Altered}
}

// readWindows reads a part of the last 20 seconds, again and again, and now and then an older one.
func (w *worker) readWindows(ctx context.Context) {
	for ; ctx.Err() == nil; pause(ctx, 300*time.Millisecond) {
		from := time.Now().Add(-time.Duration(rand.Int64N(int64(20 * time.Second))))
		if rand.IntN(6) == 0 {
			from = from.Add(-25 * time.Second) // around the end of the records that only the bucket has
		}
		after, to := bounds(from, from.Add(2*time.Second))
		w.read(ctx, entry{Way: anyWholeWay(), After: after, To: to})
	}
}

// readRecent reads and follows the newest records, which is possible without the archive.
func (w *worker) readRecent(ctx context.Context) {
	for ; ctx.Err() == nil; pause(ctx, 400*time.Millisecond) {
		after, _ := bounds(time.Now().Add(-rand.N(time.Second)), time.Now())
		stream, way := []string{"", keyedStream}[rand.IntN(2)], []string{byRead, byReverse, byFollow}[rand.IntN(3)]
		w.read(ctx, entry{Stream: stream, Way: way, After: after, To: lastID})
	}
}

// anyWholeWay returns one of the ways that read a whole window.
func anyWholeWay() string { return []string{byRead, byRead, byReverse, byGet}[rand.IntN(4)] }

// readFloor reads across the place where the bucket ends and the archive begins.
func (w *worker) readFloor(ctx context.Context) {
	for ; ctx.Err() == nil; pause(ctx, 500*time.Millisecond) {
		stream := []string{"", keyedStream}[rand.IntN(2)]
		_, dropped, err := w.sys.floor(ctx, stream)
		if err != nil {
			continue
		}
		if dropped.IsZero() {
			continue
		}
		at := time.UnixMilli(dropped.UnixMilli())
		after, to := bounds(at.Add(-rand.N(time.Second)), at.Add(rand.N(time.Second)))
		w.read(ctx, entry{Stream: stream, Way: anyWholeWay(), After: after, To: to})
	}
}

// read makes the read that an entry describes, records it, and reports whether it has succeeded. A read
// that has begun is finished, even if ctx ends.
func (w *worker) read(ctx context.Context, e entry) bool {
	paged, timeout := e.Way == byFollow || e.Way == byLongPoll, 30*time.Second
	if paged && !e.Final {
		timeout = time.Second // it waits if no record follows
	}
	call, cancel := context.WithTimeout(context.WithoutCancel(ctx), timeout)
	defer cancel()
	e.What, e.Began = windowed, now()
	records, err := w.buggyReader(w.sys.read)(call, e)
	e.Records, e.ID = records, gapEnd(err)
	if paged {
		e.To = e.After
		if len(records) > 0 {
			e.To = records[len(records)-1].ID
		}
		if call.Err() != nil && !e.Final {
			err = nil
		}
	}
	w.report(outcome(e, err))
	return err == nil
}

// lastReads returns the reads that have to succeed after the last repair.
func lastReads() []entry {
	reads := []entry{
		{Way: byRead},
		{Stream: briefStream, Way: byRead},
		{Stream: keyedStream, Way: byRead},
		{Stream: keyedStream, Way: byReverse},
		{Stream: keyedStream, Way: byGet},
		{Stream: privateStream, Way: byRead, Key: keptKey},
	}
	for _, way := range ways {
		reads = append(reads, entry{Stream: privateStream, Way: way})
	}
	for i := range reads {
		reads[i].To, reads[i].Final = lastID, true
	}
	return reads
}

// readLast makes the final reads. It retries them for up to 30 seconds in total, while the system
// recovers from the last fault.
func (w *worker) readLast(ctx context.Context) {
	repeats, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	for _, e := range lastReads() {
		for !w.read(ctx, e) && repeats.Err() == nil {
			pause(repeats, 500*time.Millisecond)
		}
	}
}

// watchMark reports the archive's watermark, and the published one from just before.
func (w *worker) watchMark(ctx context.Context) {
	for ; ctx.Err() == nil; pause(ctx, 250*time.Millisecond) {
		began := now()
		call, cancel := context.WithTimeout(ctx, 3*time.Second)
		published, errRedis := publishedMark(call, w.Redis, "")
		mark, err := w.sys.mark(call, "")
		cancel()
		if errRedis == nil && err == nil {
			mark.Began, mark.To = began, published
			w.report(mark)
		}
	}
}

// watchHealth reports the health of the runtime, on each change and once a second.
func (w *worker) watchHealth(ctx context.Context) {
	var last string
	for said := (time.Time{}); ctx.Err() == nil; pause(ctx, 100*time.Millisecond) {
		if reply, why := w.sys.health(); reply != last || time.Since(said) > time.Second {
			w.report(entry{What: condition, Reply: reply, Text: why})
			last, said = reply, time.Now()
		}
	}
}

func (w *worker) reportArchived(ctx context.Context) {
	call, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	for _, stream := range archivedStreams {
		began := now()
		records, err := w.sys.archived(call, stream)
		deleted, dropped, errFloor := w.sys.floor(call, stream)
		w.report(outcome(entry{What: archived, Began: began, Stream: stream, Records: records, After: deleted, To: dropped}, errors.Join(err, errFloor)))
	}
}

// reportDeadLetters reports the dead letters. It reads Redis first: a letter that is trimmed meanwhile is
// in the archive.
func (w *worker) reportDeadLetters(ctx context.Context) {
	call, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	for _, stream := range []string{keyedStream, ""} {
		live, errLive := entries(call, w.Redis, "XRANGE", keyOf(deadOf(stream)), "-", "+")
		stored, err := w.sys.archived(call, deadOf(stream))
		w.report(outcome(entry{What: letters, Stream: stream, Records: append(stored, live...)}, errors.Join(errLive, err)))
	}
}

func text(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

// pause waits for d, or until ctx ends.
func pause(ctx context.Context, d time.Duration) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-ctx.Done():
	case <-timer.C:
	}
}
