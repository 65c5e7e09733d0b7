// Package logreader reads an archive and the live stream in Redis as one log. reader.go begins a
// read, forward.go and backward.go are its loops, and decide.go has their decisions.
package logreader

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"math"
	"sync"
	"sync/atomic"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
)

var _ evtlog.Reader = (*Reader)(nil)

// pageSize is how many records are asked of the live stream at once. A window
// with a smaller Limit asks for no more than that.
const pageSize = 1000

// Reader joins the archive and the live stream of one stream into one sequence
// in mint order, with no gap and no overlap, without a lock, while records are
// appended, archived and trimmed. Make one with New and keep it: it
// remembers how far the archive reaches and so saves later reads a round trip.
// It is safe for concurrent use.
//
// A read returns exactly the records that the window held at one moment: the last live
// page of a forward read, or the first live page of a backward read. (If the live stream
// has no record of the window, it is the moment of the read from the archive.) Every read
// ends, also while records are appended and archived.
//
// If the archive fails, a forward read takes archived records from the live stream, provided that
// none above its position has left it. The first read, the first after each restart of Redis, and
// each read while no watermark is published need the archive: only it knows whether Redis has lost records.
//
// If you replace the archive by an older copy, make a new Reader: this one would wait for
// the watermark that it knows.
type Reader struct {
	stream evtlog.StreamName
	live   Live
	arch   archive.Archive
	// mark is the highest watermark that any read has learned.
	mark highWater
	page int
	// restarts is the result of the live stream's Restarts when the archive was last asked for
	// its watermark. whole is that watermark: above it the live stream lacks nothing.
	restarts atomic.Int64
	whole    highWater
}

// New returns a reader of stream. live must not be nil.
//
// With a nil arch only the live stream is read. Such a read begins at the first
// record that is still there. If records of the window were archived elsewhere and trimmed, it
// ends with an *evtlog.UnreachableError. If they were trimmed without an archive, it ends with
// a *evtlog.GapError. Both name the range.
func New(stream evtlog.StreamName, live Live, arch archive.Archive) *Reader {
	return &Reader{stream: stream, live: live, arch: arch, page: pageSize}
}

// Read implements evtlog.Reader. An open To is pinned to the newest record at
// the moment the sequence is ranged over.
//
// The errors that end a sequence: *evtlog.WindowError, before anything was read; an error of
// the live stream or of the archive, wrapped with the position that was reached, after which
// the caller may continue; *evtlog.GapError; one that wraps evtlog.ErrUnreachable or the context's
// error. If a node of the archive is behind, the read waits for it until the context ends, unless
// the archive as a whole lacks the records. Each loop over the sequence begins again.
func (r *Reader) Read(ctx context.Context, w evtlog.Window) iter.Seq2[evtlog.Record, error] {
	return r.ReadKey(ctx, "", w)
}

// ReadKey is Read for the records of one key, or for all records if key is "".
func (r *Reader) ReadKey(ctx context.Context, key string, w evtlog.Window) iter.Seq2[evtlog.Record, error] {
	return func(yield func(evtlog.Record, error) bool) {
		if err := r.read(ctx, key, w, yield); err != nil && !errors.Is(err, errBroken) {
			yield(evtlog.Record{}, err)
		}
	}
}

// errBroken means that the caller broke out of the loop, so nothing may be yielded.
var errBroken = errors.New("the range loop has ended")

func (r *Reader) read(ctx context.Context, key string, w evtlog.Window, yield func(evtlog.Record, error) bool) error {
	if err := w.Check(); err != nil {
		return err
	}
	to, err := r.pin(ctx, w.To)
	if err != nil || !w.After.Less(to) {
		return err
	}
	m := &merge{Reader: r, ctx: ctx, after: w.After, to: to, key: key, left: w.Limit, yield: yield, known: r.mark.load()}
	if m.left == 0 {
		m.left = math.MaxInt
	}
	if w.Reverse {
		return m.backward()
	}
	return m.forward()
}

// pin returns the inclusive end of the window.
func (r *Reader) pin(ctx context.Context, to evtid.ID) (evtid.ID, error) {
	if !to.IsZero() {
		return to, nil
	}
	return r.End(ctx)
}

// WholeAbove returns the id above which the live stream has lost no archived record at a restart.
// It asks the archive once after each restart of Redis, and otherwise sends no request.
func (r *Reader) WholeAbove(ctx context.Context) (evtid.ID, error) {
	_, err := r.askAfterRestart(ctx)
	return r.whole.load(), err
}

// End returns the id of the newest record that was ever appended. If the live stream does not exist,
// or Redis has restarted, the archive may have newer records, and only the archive knows the end.
func (r *Reader) End(ctx context.Context) (evtid.ID, error) {
	last, err := r.live.Last(ctx)
	if err != nil {
		return evtid.ID{}, fmt.Errorf("archive: read %s: newest id: %w", r.stream, err)
	}
	asked, err := r.askAfterRestart(ctx)
	if r.arch != nil && last.IsZero() && !asked {
		_, err = r.Watermark(ctx)
	}
	return evtid.Later(last, r.mark.load()), err
}

// CatchUp lets later reads find the record id if the archive has it now. Otherwise they rely on the
// published watermark, which is too low for a moment if Redis was lost during a run of the archiver.
// CatchUp needs an archive. It asks for its watermark, unless that is known to have reached id.
func (r *Reader) CatchUp(ctx context.Context, id evtid.ID) error {
	if !r.mark.load().Less(id) {
		return nil
	}
	_, err := r.Watermark(ctx)
	return err
}

// Watermark asks the archive for its watermark, and needs an archive. Later reads whose window ends at or
// below the result take their records from the archive.
func (r *Reader) Watermark(ctx context.Context) (evtid.ID, error) {
	w, err := r.arch.Watermark(ctx, r.stream)
	if err != nil {
		return evtid.ID{}, fmt.Errorf("archive: read %s: watermark: %w", r.stream, err)
	}
	r.mark.raise(w)
	return w, nil
}

// merge is one running read.
type merge struct {
	*Reader
	ctx   context.Context
	yield func(evtlog.Record, error) bool
	// The window is after < id <= to; left counts down its limit.
	after, to evtid.ID
	left      int
	key       string
	// known is the highest watermark that the archive is known to have reached.
	known evtid.ID
}

// emit yields a record without its reserved fields. It returns errBroken if the caller broke out of the loop.
func (m *merge) emit(rec evtlog.Record) error {
	rec.Fields = wire.HideReserved(rec.Fields)
	if !m.yield(rec, nil) {
		return errBroken
	}
	m.left--
	return nil
}

// emitPage yields the records of a page, up to the limit.
func (m *merge) emitPage(page []evtlog.Record) error {
	for i := range page {
		if m.left == 0 {
			return nil
		}
		if err := m.emit(page[i]); err != nil {
			return err
		}
	}
	return nil
}

// learn remembers that the archive has reached w.
func (m *merge) learn(w evtid.ID) {
	m.known = evtid.Later(m.known, w)
	m.Reader.mark.raise(w)
}

// askAfterRestart asks the archive for its watermark once after each restart or failover of Redis,
// which may then lack records and the published watermark.
func (r *Reader) askAfterRestart(ctx context.Context) (asked bool, err error) {
	n := r.live.Restarts()
	if r.arch == nil || n == r.restarts.Load() {
		return false, nil
	}
	w, err := r.Watermark(ctx)
	if err == nil {
		r.whole.raise(w)
		r.restarts.Store(n)
	}
	return true, err
}

// learnAfterRestart learns how far the archive reached after the last restart of Redis. Another read may
// have asked since this one began.
func (m *merge) learnAfterRestart() error {
	_, err := m.askAfterRestart(m.ctx)
	m.learn(m.whole.load())
	return err
}

// ask completes a proof with the archive's watermark, or without an archive with the result
// of Live.Removed.
func (m *merge) ask(p *Proof) (err error) {
	p.Asked = true
	if m.arch != nil {
		p.Watermark, err = m.Watermark(m.ctx)
		return err
	}
	p.Watermark, err = m.live.Removed(m.ctx)
	if err != nil {
		return m.wrap("what left the live stream", m.after, err)
	}
	return nil
}

// pageLen is the length of the next page.
func (m *merge) pageLen() int { return min(m.page, m.left) }

// stopped returns the context's error once it has ended, with its cause.
func (m *merge) stopped(at evtid.ID) error {
	err := m.ctx.Err()
	if err == nil {
		return nil
	}
	if cause := context.Cause(m.ctx); !errors.Is(err, cause) {
		err = fmt.Errorf("%w: %w", err, cause)
	}
	return m.wrap("stopped", at, err)
}

func (m *merge) wrap(what string, at evtid.ID, err error) error {
	return fmt.Errorf("archive: read %s at %q: %s: %w", m.stream, at, what, err)
}

// highWater is an id that only rises.
type highWater struct {
	mu sync.Mutex
	id evtid.ID
}

func (h *highWater) load() evtid.ID {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.id
}

func (h *highWater) raise(id evtid.ID) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.id = evtid.Later(h.id, id)
}

// Live is the half of the log that is still in Redis, as the merged reader
// needs it. redislog implements it. All methods are safe for concurrent use.
//
// Pages leave out records whose position is no EVT id.
type Live interface {
	// Last returns the stream's last-generated-id, the zero ID when the stream
	// does not exist. It is never below an appended record, trimmed or not.
	Last(ctx context.Context) (evtid.ID, error)

	// Restarts returns a number that changes with each start and failover of the server. Then it
	// may lack records and the published watermark.
	Restarts() int64

	// Removed returns an id above which no record has left the stream, the zero ID
	// if none ever has. It may be higher than the newest record that was removed.
	Removed(ctx context.Context) (evtid.ID, error)

	// Hole returns the newest archived record that the stream has lost while it kept older ones,
	// or the zero ID. Below it, a record that is there proves nothing about the next one.
	Hole(ctx context.Context) (evtid.ID, error)

	// WholeAbove is Hole for a reader with the archive. It may be higher, and covers a page that
	// was read before the call. known is false if no watermark is published.
	WholeAbove(ctx context.Context) (id evtid.ID, known bool, err error)

	// Page returns up to n records with after < id <= to in mint order. published is
	// the archive's watermark as published in Redis, or the zero ID if none is. It is
	// read after the records in the same pipeline, never before. A page of two or more
	// records may end at 2 MiB of names and values. Any other page with fewer than n
	// records is the last of the range. The records belong to the caller.
	Page(ctx context.Context, after, to evtid.ID, n int) (page []evtlog.Record, published evtid.ID, err error)

	// PageBefore returns up to n records with after < id <= to, newest first. It may
	// end early like Page.
	PageBefore(ctx context.Context, after, to evtid.ID, n int) ([]evtlog.Record, error)

	// KeyPage is Page or PageBefore for the records of a key. w.To and w.Limit are set. With
	// skipArchived the page may lack any record if published is above w.After.
	KeyPage(ctx context.Context, key string, w evtlog.Window, skipArchived bool) (page []evtlog.Record, published evtid.ID, err error)
}

// pageAfter is [Live.Page] for the key of the read, if it has one. skipArchived is that of [Live.KeyPage].
func (m *merge) pageAfter(after, to evtid.ID, n int, skipArchived bool) (page []evtlog.Record, published evtid.ID, err error) {
	if m.key == "" {
		return m.live.Page(m.ctx, after, to, n)
	}
	return m.live.KeyPage(m.ctx, m.key, evtlog.Window{After: after, To: to, Limit: n}, skipArchived)
}

// pageBefore is [Live.PageBefore] for the key of the read, if it has one.
func (m *merge) pageBefore(to evtid.ID, n int) ([]evtlog.Record, error) {
	if m.key == "" {
		return m.live.PageBefore(m.ctx, m.after, to, n)
	}
	page, _, err := m.live.KeyPage(m.ctx, m.key, evtlog.Window{After: m.after, To: to, Limit: n, Reverse: true}, false)
	return page, err
}
