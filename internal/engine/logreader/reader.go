// Package logreader reads a stream's archive and its records in Redis as one log.
//
// Records move from Redis to the archive while a read is running, and the reader takes no lock. It
// relies on one invariant instead: the archiver publishes its watermark, the ID of the newest
// archived record, in Redis before it trims, and never trims past it. The reader fetches that
// watermark after each page, and reads from the archive whenever a trim could have affected the
// page. A read therefore neither skips nor repeats a record.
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

// pageSize is the largest number of records that is requested from Redis at a time.
const pageSize = 1000

// Reader reads one stream from its archive and Redis, in ID order. Reuse a Reader, because it
// caches the archive's watermark. It is safe for concurrent use.
//
// A read returns the records that its window contained at a single moment: when the last page of a
// forward read, or the first page of a backward read, was fetched. Every read terminates, even
// while records are being appended.
//
// If the archive fails, a forward read continues from Redis as long as Redis still contains the
// records. However, only the archive can tell whether Redis has lost data. The archive is therefore
// required for the first read, for the first read after Redis restarts, and while no watermark is
// published.
//
// After replacing the archive with an older copy, create a new Reader.
type Reader struct {
	stream evtlog.StreamName
	live   Live
	arch   archive.Archive
	// cachedWatermark is the highest watermark that any read has seen.
	cachedWatermark monotonicID
	pageSize        int
	// restarts is the value of [Live.Restarts] when the archive was last asked for its watermark,
	// and watermarkAtRestart is the answer. Redis has lost no archived record above that watermark.
	restarts           atomic.Int64
	watermarkAtRestart monotonicID
}

// New returns a reader of stream. live must not be nil.
//
// If arch is nil, the reader uses only Redis. A read that needs trimmed records then ends with an
// [*evtlog.UnreachableError] if another process archived them, or with an [*evtlog.GapError] if
// they no longer exist.
func New(stream evtlog.StreamName, live Live, arch archive.Archive) *Reader {
	return &Reader{stream: stream, live: live, arch: arch, pageSize: pageSize}
}

// Read implements [evtlog.Reader]. If w.To is zero, the read ends at the record that is newest when
// iteration begins. Each iteration over the sequence starts a new read.
//
// An error ends the sequence. It is an [*evtlog.WindowError] for an invalid window, an
// [*evtlog.GapError] or [evtlog.ErrUnreachable] for missing records, or the error of Redis, the
// archive or ctx together with the position reached. If an archive node is lagging, the read waits
// for that node until ctx ends.
func (r *Reader) Read(ctx context.Context, w evtlog.Window) iter.Seq2[evtlog.Record, error] {
	return r.ReadKey(ctx, "", w)
}

// ReadKey is Read for the records of one key, or for all records if key is "".
func (r *Reader) ReadKey(ctx context.Context, key string, w evtlog.Window) iter.Seq2[evtlog.Record, error] {
	return func(yield func(evtlog.Record, error) bool) {
		if err := r.read(ctx, key, w, yield); err != nil && !errors.Is(err, errLoopExited) {
			yield(evtlog.Record{}, err)
		}
	}
}

// errLoopExited means that the caller broke out of the loop, so nothing may be yielded.
var errLoopExited = errors.New("the range loop has ended")

func (r *Reader) read(ctx context.Context, key string, w evtlog.Window, yield func(evtlog.Record, error) bool) error {
	if err := w.Check(); err != nil {
		return err
	}
	to, err := r.resolveEnd(ctx, w.To)
	if err != nil {
		return err
	}
	if !w.After.Less(to) {
		return nil
	}
	m := &merge{Reader: r, ctx: ctx, after: w.After, to: to, key: key, remaining: w.Limit, yield: yield, knownWatermark: r.cachedWatermark.load()}
	if m.remaining == 0 {
		m.remaining = math.MaxInt
	}
	if w.Reverse {
		return m.backward()
	}
	return m.forward()
}

// resolveEnd returns the inclusive end of the window.
func (r *Reader) resolveEnd(ctx context.Context, to evtid.ID) (evtid.ID, error) {
	if !to.IsZero() {
		return to, nil
	}
	return r.End(ctx)
}

// WholeAbove returns the ID above which the live stream has lost no archived record at a restart.
// It asks the archive once after each restart of Redis, and otherwise sends no request.
func (r *Reader) WholeAbove(ctx context.Context) (evtid.ID, error) {
	_, err := r.askAfterRestart(ctx)
	return r.watermarkAtRestart.load(), err
}

// End returns the ID of the newest record that was ever appended. If the stream does not exist in
// Redis, or Redis has restarted, End also asks the archive, which may contain newer records.
func (r *Reader) End(ctx context.Context) (evtid.ID, error) {
	last, err := r.live.Last(ctx)
	if err != nil {
		return evtid.ID{}, fmt.Errorf("cannot read the newest ID of %s: %w", r.stream, err)
	}
	asked, err := r.askAfterRestart(ctx)
	if r.arch != nil && last.IsZero() && !asked {
		_, err = r.Watermark(ctx)
	}
	return evtid.Later(last, r.cachedWatermark.load()), err
}

// CatchUp makes sure that later reads find the record with the given ID if it is archived. The
// published watermark can briefly be too low if Redis lost its data while a batch was being
// archived. The reader must have an archive.
func (r *Reader) CatchUp(ctx context.Context, id evtid.ID) error {
	if !r.cachedWatermark.load().Less(id) {
		return nil
	}
	_, err := r.Watermark(ctx)
	return err
}

// Watermark fetches and caches the archive's watermark, so that later reads up to that ID use the
// archive. The reader must have an archive.
func (r *Reader) Watermark(ctx context.Context) (evtid.ID, error) {
	w, err := r.arch.Watermark(ctx, r.stream)
	if err != nil {
		return evtid.ID{}, fmt.Errorf("cannot read the archive's watermark for %s: %w", r.stream, err)
	}
	r.cachedWatermark.raise(w)
	return w, nil
}

// merge is the state of one read.
type merge struct {
	*Reader
	ctx   context.Context
	yield func(evtlog.Record, error) bool
	// The window contains the IDs in (after, to], and remaining is how many more records may be
	// yielded.
	after, to      evtid.ID
	remaining      int
	key            string
	knownWatermark evtid.ID
}

// emit yields a record without its reserved fields. It returns errBroken if the caller broke out of the loop.
func (m *merge) emit(rec evtlog.Record) error {
	rec.Fields = wire.HideReserved(rec.Fields)
	if !m.yield(rec, nil) {
		return errLoopExited
	}
	m.remaining--
	return nil
}

// emitPage yields the records of a page, up to the limit.
func (m *merge) emitPage(page []evtlog.Record) error {
	for i := range page {
		if m.remaining == 0 {
			return nil
		}
		if err := m.emit(page[i]); err != nil {
			return err
		}
	}
	return nil
}

// raiseWatermark records that the archive has reached the given watermark.
func (m *merge) raiseWatermark(w evtid.ID) {
	m.knownWatermark = evtid.Later(m.knownWatermark, w)
	m.Reader.cachedWatermark.raise(w)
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
		r.watermarkAtRestart.raise(w)
		r.restarts.Store(n)
	}
	return true, err
}

// learnAfterRestart learns how far the archive reached after the last restart of Redis. Another read may
// have asked since this one began.
func (m *merge) learnAfterRestart() error {
	_, err := m.askAfterRestart(m.ctx)
	m.raiseWatermark(m.watermarkAtRestart.load())
	return err
}

// completeProof sets p.Watermark from the archive, or from [Live.Removed] if there is no archive.
func (m *merge) completeProof(p *Proof) (err error) {
	p.Asked = true
	if m.arch != nil {
		p.Watermark, err = m.Watermark(m.ctx)
		return err
	}
	p.Watermark, err = m.live.Removed(m.ctx)
	if err != nil {
		return m.wrap(m.after, err)
	}
	return nil
}

func (m *merge) nextPageSize() int { return min(m.pageSize, m.remaining) }

// checkContext returns an error with the context's cause if the context has ended.
func (m *merge) checkContext(at evtid.ID) error {
	err := m.ctx.Err()
	if err == nil {
		return nil
	}
	if cause := context.Cause(m.ctx); !errors.Is(err, cause) {
		err = fmt.Errorf("%w: %w", err, cause)
	}
	return m.wrap(at, err)
}

func (m *merge) wrap(at evtid.ID, err error) error {
	return fmt.Errorf("cannot read %s%s: %w", m.stream, atPosition(at), err)
}

// atPosition describes where a read failed. It returns "" for the beginning of the log.
func atPosition(id evtid.ID) string {
	if id.IsZero() {
		return ""
	}
	return " at " + id.String()
}

// monotonicID is an ID that can only increase. It is safe for concurrent use.
type monotonicID struct {
	mu sync.Mutex
	id evtid.ID
}

func (h *monotonicID) load() evtid.ID {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.id
}

func (h *monotonicID) raise(id evtid.ID) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.id = evtid.Later(h.id, id)
}

// Live is the part of the log that is in Redis. Package redislog implements it, and all methods are
// safe for concurrent use. Pages omit entries whose Redis ID is not a valid record ID.
type Live interface {
	// Last returns the stream's last-generated-id, the zero ID when the stream
	// does not exist. It is never below an appended record, trimmed or not.
	Last(ctx context.Context) (evtid.ID, error)

	// Restarts returns a number that changes with each restart or failover of the server, after
	// which records and the published watermark may be missing.
	Restarts() int64

	// Removed returns an ID above which no record has left the stream, the zero ID
	// if none ever has. It may be higher than the newest record that was removed.
	Removed(ctx context.Context) (evtid.ID, error)

	// Hole returns the newest archived record that the stream has lost while it kept older ones,
	// or the zero ID. Below it, a record that is there proves nothing about the next one.
	Hole(ctx context.Context) (evtid.ID, error)

	// WholeAbove is Hole for a reader with the archive. It may be higher, and covers a page that
	// was read before the call. known is false if no watermark is published.
	WholeAbove(ctx context.Context) (id evtid.ID, known bool, err error)

	// Page returns up to n records with IDs in (after, to], oldest first. published is the
	// watermark that is published in Redis, or the zero ID, and must be read after the records. The
	// page is the last of the range unless [wire.PageFull] is true. The caller owns the records.
	Page(ctx context.Context, after, to evtid.ID, n int) (page []evtlog.Record, published evtid.ID, err error)

	// PageBefore returns up to n records with after < id <= to, newest first. It may
	// end early like Page.
	PageBefore(ctx context.Context, after, to evtid.ID, n int) ([]evtlog.Record, error)

	// KeyPage is like Page or PageBefore, but returns only the records of one key. w.To and w.Limit
	// must be set. If skipArchived is true and published is above w.After, the page may be
	// incomplete, because the caller will read the archive anyway.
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
