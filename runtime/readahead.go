package runtime

import (
	"context"
	"iter"
	"slices"
	"sync"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/staleness"
	"github.com/evtlog/evtlog/internal/engine/supervise"
)

// maxReadAheads limits the read-aheads of a runtime. Each holds one page in memory.
const maxReadAheads = 4

// readPageAndAhead is ReadPage for a caller that will probably request the next page soon, such as
// an HTTP client that is catching up. The next page is read while the caller sends this page. That
// read stays open for further pages, so a block that spans two pages is decompressed only once.
func readPageAndAhead(ctx context.Context, log Log, after evtid.ID) (Page, error) {
	s, key, err := log.scope()
	if err != nil {
		return Page{}, err
	}
	page, ok := s.rt.readAheads.take(ctx, readPosition{s, key, after})
	if ok {
		return page, nil
	}
	began := time.Now()
	page, err = ReadPage(ctx, log, after)
	if err != nil {
		return page, err
	}
	wouldFinish := time.Since(began) < staleness.ReadAheadAge/2
	if wouldFinish && isArchivedBacklog(page) {
		next := page.lastID()
		s.rt.readAheads.start(s.ended, readPosition{s, key, next}, s.rt.copies.Token(), func(ctx context.Context) iter.Seq2[Page, error] {
			return s.pages(ctx, key, next)
		})
	}
	return page, nil
}

// isArchivedBacklog reports whether a page stays valid when records are appended or Redis loses data.
func isArchivedBacklog(page Page) bool {
	return !page.UpToDate && page.Records[len(page.Records)-1].Source == evtlog.Archived
}

func (p Page) lastID() evtid.ID { return p.Records[len(p.Records)-1].ID }

// readPosition identifies the page that follows an ID.
type readPosition struct {
	stream *Stream
	key    string
	after  evtid.ID
}

// readAheads contains the running read-aheads. The zero value is ready, and is safe for concurrent use.
type readAheads struct {
	mu      sync.Mutex
	running []*readAhead
}

// A readAhead is a read that stays one page ahead of its callers, for up to staleness.ReadAheadAge.
type readAhead struct {
	// next is the position of the next page, or zero while a caller waits for that page.
	// readAheads.mu guards it.
	next readPosition
	// pages is closed when the read ends.
	pages chan Page
	token staleness.Token
	// ctx ends when the pages may no longer be used.
	ctx context.Context
}

// start calls read in the background, unless too many read-aheads are running.
func (a *readAheads) start(ctx context.Context, at readPosition, token staleness.Token, read func(context.Context) iter.Seq2[Page, error]) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.running) == maxReadAheads {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, staleness.ReadAheadAge)
	r := &readAhead{next: at, pages: make(chan Page), token: token, ctx: ctx}
	a.running = append(a.running, r)
	go func() {
		defer cancel()
		defer close(r.pages)
		defer a.remove(r)
		// After a failure, the next caller reads the log itself and reports its own error.
		_ = supervise.Catch(func() error { return r.offer(read(ctx)) })
	}()
}

func (r *readAhead) offer(pages iter.Seq2[Page, error]) error {
	for page, err := range pages {
		if err != nil {
			return err
		}
		if !isArchivedBacklog(page) {
			return nil
		}
		select {
		case r.pages <- page:
		case <-r.ctx.Done():
			return r.ctx.Err()
		}
	}
	return nil
}

func (a *readAheads) remove(r *readAhead) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.running = slices.DeleteFunc(a.running, func(other *readAhead) bool { return other == r })
}

// take waits for the page at a position. If ok is false, the caller must read the log.
func (a *readAheads) take(ctx context.Context, at readPosition) (page Page, ok bool) {
	r := a.claim(at)
	if r == nil {
		return Page{}, false
	}
	select {
	case page, ok = <-r.pages:
	case <-ctx.Done():
	}
	if !ok || !r.token.Fresh() {
		return Page{}, false
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	r.next = readPosition{at.stream, at.key, page.lastID()}
	return page, true
}

// claim reserves the read-ahead at a position for one caller. It returns nil if there is none.
func (a *readAheads) claim(at readPosition) *readAhead {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, r := range a.running {
		if r.next == at && r.ctx.Err() == nil {
			r.next = readPosition{}
			return r
		}
	}
	return nil
}
