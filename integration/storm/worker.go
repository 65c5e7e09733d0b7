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
	"sync"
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
	// Writers is how many goroutines append. With Keep the worker trims to the newest Keep
	// records, and with Fold it archives once Fold records have gathered.
	Writers int
	Keep    int64
	Fold    int
	// Groups are the consumer groups it is a member of.
	Groups []string
	// Follow makes it follow the log behind After, and Read read windows.
	Follow bool
	After  id
	Read   bool
	// Plant names the deliberately broken behaviour.
	Plant string
}

// workerEnv holds the job of a process that the storm has started from its own binary.
const workerEnv = "EVTLOG_STORM_JOB"

// worker is a process that uses evtlog as any program would, and reports each reply.
type worker struct {
	job
	sys     *system
	writing sync.WaitGroup

	mu  sync.Mutex
	out *json.Encoder
}

// runWorker runs a worker until its standard input ends.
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
	w.say(entry{What: started})
	w.start(ctx, write)
	for {
		select {
		case <-ctx.Done():
			stop, cancel := context.WithTimeout(context.Background(), 10*time.Second)
			defer cancel()
			return w.sys.stop(stop)
		case command := <-commands:
			switch command {
			case quiet:
				stopWriting()
				w.writing.Wait()
				w.say(entry{What: quiet})
			case archived:
				w.sayArchived(ctx)
			case letters:
				w.sayLetters(ctx)
			}
		}
	}
}

// open tries to start evtlog until that succeeds: a part of the system may not reply yet.
func (w *worker) open(ctx context.Context) (io.Closer, error) {
	store, closer, err := openArchive(w.Archive)
	if err != nil {
		return nil, err
	}
	if w.Plant == "early-mark" && store != nil {
		store = &earlyArchive{Archive: store}
	}
	for {
		start, cancel := context.WithTimeout(ctx, 10*time.Second)
		w.sys, err = openSystem(start, w.job, store, w.plantHandler(w.handle), w.say)
		cancel()
		if err == nil || ctx.Err() != nil {
			return closer, err
		}
		w.say(entry{What: condition, Reply: "starting", Text: err.Error()})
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
	if w.Follow {
		go w.follow(ctx)
	}
	if w.Read {
		go w.readWindows(ctx)
		go w.readKeys(ctx)
		go w.watchArchive(ctx)
	}
	if w.Archive != "" {
		go w.watchMark(ctx)
	}
	go w.watchHealth(ctx)
	go w.plantTrim(ctx)
}

// say adds a line to the history.
func (w *worker) say(e entry) {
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
		if n%16 != 15 {
			w.append(calls, w.Stream, body)
		} else {
			w.appendAll(calls, body)
		}
		pause(ctx, time.Duration(rand.IntN(30))*time.Millisecond)
	}
}

func (w *worker) append(ctx context.Context, stream, body string) (reply string) {
	began := now()
	call, cancel := context.WithTimeout(ctx, 3*time.Second)
	reply, at, err := w.sys.append(call, stream, body)
	cancel()
	w.replied(ctx, entry{Stream: stream, Began: began, Body: body, Reply: reply, ID: at, Text: text(err)})
	return reply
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

// replied records a reply. It resolves an uncertain one at once.
func (w *worker) replied(ctx context.Context, e entry) {
	e.What = appended
	w.say(e)
	if e.Reply == uncertain && !w.plantRetry(ctx, e) {
		w.say(w.resolved(ctx, e))
	}
}

// resolved returns an append with its outcome, if that was uncertain.
func (w *worker) resolved(ctx context.Context, e entry) entry {
	if e.Reply == uncertain {
		call, cancel := context.WithTimeout(ctx, 30*time.Second)
		defer cancel()
		reply, err := w.sys.resolve(call, e.Stream, e.ID)
		e.Reply, e.Text = reply, "resolved: "+text(err)
	}
	return e
}

// handle handles a record of a group. For some records it fails at first.
func (w *worker) handle(ctx context.Context, stream, group string, r record, attempts int) error {
	if group == orderedGroup {
		return w.handleInOrder(ctx, r, attempts)
	}
	began := now()
	if attempts == 1 {
		switch crc32.ChecksumIEEE([]byte(r.Body)) % 1000 {
		case 1, 2, 3, 4, 5, 6:
			return errors.New("this handler fails at first")
		case 7, 8:
			panic("this handler panics at first")
		case 9:
			pause(ctx, 3*time.Second)
			return errors.New("this handler hangs at first")
		}
	}
	w.say(entry{What: handled, Stream: stream, Began: began, Group: group, ID: r.ID, Body: r.Body})
	if group == deadGroup && isPoison(r.Body) {
		return errPoison
	}
	return nil
}

// isPoison reports whether deadGroup dead-letters a record.
func isPoison(body string) bool { return crc32.ChecksumIEEE([]byte(body))%100 == 50 }

func (w *worker) follow(ctx context.Context) {
	for r, err := range w.sys.follow(ctx, w.After) {
		if err != nil {
			w.say(entry{What: noted, Text: "follow: " + err.Error()})
			continue
		}
		w.say(entry{What: followed, ID: r.ID, Body: r.Body})
	}
}

// readWindows reads a part of the last 20 seconds, again and again, and now and then an older one.
func (w *worker) readWindows(ctx context.Context) {
	for ; ctx.Err() == nil; pause(ctx, 300*time.Millisecond) {
		from := time.Now().Add(-time.Duration(rand.Int64N(int64(20 * time.Second))))
		if rand.IntN(6) == 0 {
			from = from.Add(-25 * time.Second) // around the end of the records that only the bucket has
		}
		w.readWindow(ctx, from, from.Add(2*time.Second))
	}
}

func (w *worker) readWindow(ctx context.Context, from, to time.Time) {
	e := entry{What: windowed, Began: now()}
	call, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	records, err := w.plantReader(w.sys.window)(call, from, to)
	e.Records = records
	e.After, e.To = bounds(from, to)
	if e.Reply = ok; err != nil {
		e.Reply, e.Text = rejected, err.Error()
	}
	w.say(e)
}

// watchMark reports the archive's watermark, and the published one from just before.
func (w *worker) watchMark(ctx context.Context) {
	for ; ctx.Err() == nil; pause(ctx, 250*time.Millisecond) {
		began := now()
		call, cancel := context.WithTimeout(ctx, 3*time.Second)
		published, errRedis := publishedMark(call, w.Redis)
		mark, err := w.sys.watermark(call)
		cancel()
		if errRedis == nil && err == nil {
			w.say(entry{What: marked, Began: began, ID: mark, To: published})
		}
	}
}

// watchHealth reports the health of the runtime, on each change and once a second.
func (w *worker) watchHealth(ctx context.Context) {
	var last string
	for said := (time.Time{}); ctx.Err() == nil; pause(ctx, 100*time.Millisecond) {
		if reply, why := w.sys.health(); reply != last || time.Since(said) > time.Second {
			w.say(entry{What: condition, Reply: reply, Text: why})
			last, said = reply, time.Now()
		}
	}
}

func (w *worker) sayArchived(ctx context.Context) {
	call, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	for _, stream := range archivedStreams {
		records, err := w.sys.archived(call, stream)
		deleted, dropped, errFloor := w.sys.floor(call, stream)
		w.say(entry{What: archived, Stream: stream, Records: records, After: deleted, To: dropped, Text: text(errors.Join(err, errFloor))})
	}
}

// sayLetters reports the dead letters. It reads Redis first: a letter that is trimmed meanwhile is
// in the archive.
func (w *worker) sayLetters(ctx context.Context) {
	call, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	live, errLive := entries(call, w.Redis, "XRANGE", keyOf(deadStream), "-", "+")
	stored, err := w.sys.archived(call, deadStream)
	w.say(entry{What: letters, Records: append(stored, live...), Text: text(errors.Join(errLive, err))})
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
