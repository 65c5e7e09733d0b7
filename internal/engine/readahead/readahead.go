// Package readahead speeds up callers that read a backlog one page at a time, such as an HTTP client that
// is catching up.
//
// The next page is read in the background while the caller sends the current page. That read stays open
// for further pages, so a block that spans two pages is decompressed only once. Only full pages of archived
// records are read ahead, because neither an append nor a data loss in Redis can change them.
package readahead

import (
	"context"
	"iter"
	"slices"
	"sync"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/logreader"
	"github.com/evtlog/evtlog/internal/engine/staleness"
	"github.com/evtlog/evtlog/internal/engine/supervise"
)

// maxReadAheads limits the read-aheads of a runtime. Each holds one page in memory.
const maxReadAheads = 4

// Log is a stream whose pages can be read ahead.
type Log struct {
	Reader *logreader.Reader
	// Copies reports when records in memory may have been erased.
	Copies *staleness.Source
	// Open ends when the stream closes, which ends its read-aheads.
	Open context.Context
}

// NextPage is like [logreader.Reader.NextPage], but may start reading the following page. A page that is
// not up to date may be as old as [staleness.ReadAheadAge].
func (a *Pool) NextPage(ctx context.Context, log Log, key string, after evtid.ID) (logreader.Page, error) {
	page, ok := a.take(ctx, readPosition{log.Reader, key, after})
	if ok {
		return page, nil
	}
	began := time.Now()
	page, err := log.Reader.NextPage(ctx, key, after)
	if err != nil {
		return page, err
	}
	wouldFinish := time.Since(began) < staleness.ReadAheadAge/2
	if wouldFinish && isArchivedBacklog(page) {
		next := lastID(page)
		a.start(log.Open, readPosition{log.Reader, key, next}, log.Copies.Token(), func(ctx context.Context) iter.Seq2[logreader.Page, error] {
			return log.Reader.Pages(ctx, key, next)
		})
	}
	return page, nil
}

// isArchivedBacklog reports whether a page stays valid when records are appended or Redis loses data.
func isArchivedBacklog(page logreader.Page) bool {
	return !page.UpToDate && page.Records[len(page.Records)-1].Source == evtlog.Archived
}

func lastID(p logreader.Page) evtid.ID { return p.Records[len(p.Records)-1].ID }

// readPosition identifies the page that follows an ID.
type readPosition struct {
	stream *logreader.Reader
	key    string
	after  evtid.ID
}

// Pool contains the running read-aheads. The zero value is ready, and is safe for concurrent use.
type Pool struct {
	mu      sync.Mutex
	running []*readAhead
}

// A readAhead is a read that stays one page ahead of its callers, for up to staleness.ReadAheadAge.
type readAhead struct {
	// next is the position of the next page, or zero while a caller waits for that page.
	// Pool.mu guards it.
	next readPosition
	// pages is closed when the read ends.
	pages chan logreader.Page
	token staleness.Token
	// ctx ends when the pages may no longer be used.
	ctx context.Context
}

// start calls read in the background, unless too many read-aheads are running.
func (a *Pool) start(ctx context.Context, at readPosition, token staleness.Token, read func(context.Context) iter.Seq2[logreader.Page, error]) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.running) == maxReadAheads {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, staleness.ReadAheadAge)
	r := &readAhead{next: at, pages: make(chan logreader.Page), token: token, ctx: ctx}
	a.running = append(a.running, r)
	go func() {
		defer cancel()
		defer close(r.pages)
		defer a.remove(r)
		// After a failure, the next caller reads the log itself and reports its own error.
		_ = supervise.Catch(func() error { return r.offer(read(ctx)) })
	}()
}

func (r *readAhead) offer(pages iter.Seq2[logreader.Page, error]) error {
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

func (a *Pool) remove(r *readAhead) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.running = slices.DeleteFunc(a.running, func(other *readAhead) bool { return other == r })
}

// take waits for the page at a position. If ok is false, the caller must read the log.
func (a *Pool) take(ctx context.Context, at readPosition) (page logreader.Page, ok bool) {
	r := a.claim(at)
	if r == nil {
		return logreader.Page{}, false
	}
	select {
	case page, ok = <-r.pages:
	case <-ctx.Done():
	}
	if !ok || !r.token.Fresh() {
		return logreader.Page{}, false
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	r.next = readPosition{at.stream, at.key, lastID(page)}
	return page, true
}

// claim reserves the read-ahead at a position for one caller. It returns nil if there is none.
func (a *Pool) claim(at readPosition) *readAhead {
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
