package runtime

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/internal/engine/supervise"
)

// tailTimeout limits one wait for the archive. Redis may have lost the record that the wait is for.
const tailTimeout = time.Second

// archiveTail reads the newly archived records of a stream with Commit durability, once for all
// followers of the process. Because the records come from the archive, followers neither see a
// record that Redis loses nor miss a record that is archived after the loss.
//
// Redis only signals when to read. Archive nodes serve a limited number of reads, so an idle stream
// must not keep one open. The zero value is ready, and is safe for concurrent use.
type archiveTail struct {
	mu         sync.Mutex
	live       *liveStream // nil unless a tailReader runs
	followers  int
	lastLeftAt time.Time // when the last follower left
}

// join adds a follower of s. The caller runs leave when it is done.
func (t *archiveTail) join(s *Stream) (live *liveStream, leave func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.live == nil {
		t.live = newLiveStream(&s.live.budget)
		inRedis, leaveRedis := s.live.join(s.redis, readEnd)
		r := tailReader{stream: s, live: t.live, inRedis: inRedis}
		go func() {
			defer leaveRedis()
			defer r.live.evict()
			r.run(s.ended)
		}()
	}
	t.followers++
	return t.live, func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.followers--
		t.lastLeftAt = time.Now()
	}
}

// endIfUnused reports whether the tailReader must end. The next follower then starts another.
func (t *archiveTail) endIfUnused() (ended bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.followers == 0 && time.Since(t.lastLeftAt) > liveLinger {
		t.live = nil
	}
	return t.live == nil
}

// tailReader is the goroutine of an archiveTail. It copies archived records into live, and watches
// inRedis to learn where the stream ends in Redis.
type tailReader struct {
	stream        *Stream
	live, inRedis *liveStream
}

func (r tailReader) run(ctx context.Context) {
	err := r.skipToWatermark(ctx)
	for failures := 0; ctx.Err() == nil; {
		ended := r.stream.tail.endIfUnused()
		if ended {
			return
		}
		if err == nil {
			failures = 0
			err = r.advance(ctx)
			continue
		}
		r.live.fail(err)
		_ = supervise.Wait(ctx, reconnect.Delay(failures, rand.Float64())) // the loop ends with ctx
		failures++
		err = r.skipToWatermark(ctx)
	}
}

// advance reads the archive if Redis has newer records, and otherwise waits for an append.
func (r tailReader) advance(ctx context.Context) error {
	view := r.inRedis.viewAfter(evtid.Max)
	if view.err != nil {
		r.live.fail(view.err)
	} else if r.live.err != nil {
		r.live.resume()
	}
	if top := r.live.top; top.Less(view.top) {
		r.read(ctx)
		if top.Less(r.live.top) {
			return nil
		}
		r.stream.requestArchiving(ctx) // a writer without Commit does not request it
		return r.skipToWatermark(ctx)
	}
	select {
	case <-view.changed:
	case <-ctx.Done():
	case <-time.After(liveBlock): // a record can reach the archive after Redis has lost it
		return r.skipToWatermark(ctx)
	}
	return nil
}

// read waits until the archive has new records, and adds them to live. It ignores errors, because
// followers encounter them in their own reads once the tail has skipped the records.
func (r tailReader) read(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, tailTimeout)
	defer cancel()
	s := r.stream
	token := s.rt.copies.Token()
	var page []evtlog.Record
	size := 0
	for rec, err := range s.archive.Read(ctx, s.name, archive.Range{After: r.live.top, AtLeast: r.live.top.Next()}) {
		if err != nil {
			_ = supervise.Wait(ctx, reconnect.Min) // an archive that fails immediately must not be flooded
			break
		}
		rec.Fields = wire.HideReserved(rec.Fields)
		page = append(page, rec)
		size += footprint(rec)
		if pageFull(len(page), size) {
			r.live.add(page, token)
			page, size = page[:0], 0
		}
	}
	if len(page) > 0 {
		r.live.add(page, token)
	}
}

// skipToWatermark continues at the end of the archive. Followers read the skipped records from the log.
func (r tailReader) skipToWatermark(ctx context.Context) error {
	s := r.stream
	w, err := s.archive.Watermark(ctx, s.name)
	if err != nil {
		return fmt.Errorf("cannot follow %s: reading the archive's watermark: %w", s.name, err)
	}
	if r.live.top.Less(w) {
		r.live.reset(w)
	}
	return nil
}
