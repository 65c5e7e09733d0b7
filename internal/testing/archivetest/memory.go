// Package archivetest provides test support for archives. [Conformance] is the suite that every
// implementation of archive.Archive must pass. [Memory] and [MemoryLive] are in-memory fakes of an
// archive and a Redis stream, with hooks that let a test inject faults between their steps.
package archivetest

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"maps"
	"slices"
	"sort"
	"strings"
	"sync"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/internal/storage/block"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// Step is a moment inside a method of Memory or MemoryLive at which the hook is
// called.
type Step string

// The steps of Memory.
const (
	// BeforeAppend: nothing has changed. An error fails the append.
	BeforeAppend Step = "before append"
	// AfterAppend: the append is done. An error hides that from the caller, as a lost
	// reply does.
	AfterAppend Step = "after append"
	// BeforeDrop: nothing has changed. An error fails Drop.
	BeforeDrop Step = "before drop"
	// BeforeWatermark: an error fails Watermark.
	BeforeWatermark Step = "before watermark"
	// BeforeRead: no record was read. An error ends the sequence.
	BeforeRead Step = "before read"
	// BeforeRecord comes before each record. An error ends the sequence there.
	BeforeRecord Step = "before record"
)

// Hook is called at each step, in the goroutine of the caller and with no lock
// held: it may block to delay the step, and use the object it is called from. A
// non-nil error fails the step.
type Hook func(ctx context.Context, step Step) error

// hooked calls a hook that may be exchanged at any time.
type hooked struct {
	mu   sync.Mutex
	hook Hook
}

// SetHook installs h in place of the former hook; nil removes it.
func (h *hooked) SetHook(hook Hook) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.hook = hook
}

func (h *hooked) at(ctx context.Context, step Step) error {
	if err := ctx.Err(); err != nil {
		return fmt.Errorf("archivetest: %s: %w", step, err)
	}
	h.mu.Lock()
	hook := h.hook
	h.mu.Unlock()
	if hook == nil {
		return nil
	}
	return hook(ctx, step)
}

var _ archive.Archive = (*Memory)(nil)

// Memory is an archive.Archive in memory. The zero value is not usable; make
// one with NewMemory. It is safe for concurrent use.
type Memory struct {
	hooked
	mu      sync.Mutex
	streams map[evtlog.StreamName]memoryStream
	// moved is closed and replaced at each append.
	moved chan struct{}
}

// memoryStream holds one stream. Its slices are append-only, so a copy remains a consistent
// snapshot.
type memoryStream struct {
	records []evtlog.Record
	// appends holds how many records there were after each append.
	appends []int
	floor   archive.Floor
	// keys are those that Drop was given.
	keys []archive.KeySpan
	// forgotten holds the IDs that Forget was given. The map is replaced instead of modified.
	forgotten map[string]evtid.ID
}

// NewMemory returns an empty archive.
func NewMemory() *Memory {
	return &Memory{streams: map[evtlog.StreamName]memoryStream{}, moved: make(chan struct{})}
}

// Append implements archive.Archive.
func (m *Memory) Append(ctx context.Context, stream evtlog.StreamName, prev evtid.ID, records []evtlog.Record) (evtid.ID, error) {
	if err := block.CheckAppend(stream, prev, records); err != nil {
		return evtid.ID{}, err
	}
	if err := m.at(ctx, BeforeAppend); err != nil {
		return evtid.ID{}, err
	}
	w, err := m.append(stream, prev, records)
	if err != nil {
		return evtid.ID{}, err
	}
	if err := m.at(ctx, AfterAppend); err != nil {
		return evtid.ID{}, err
	}
	return w, nil
}

func (m *Memory) append(stream evtlog.StreamName, prev evtid.ID, records []evtlog.Record) (evtid.ID, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	v := m.streams[stream]
	last := records[len(records)-1].ID
	switch w := v.watermark(); {
	case v.isDuplicate(prev, records):
		return last, nil
	case w != prev:
		return evtid.ID{}, &archive.ConflictError{Stream: stream, Prev: prev, Watermark: w}
	}
	for _, r := range records {
		v.records = append(v.records, clone(r))
	}
	v.appends = append(v.appends, len(v.records))
	m.store(stream, v)
	return last, nil
}

func (m *Memory) store(stream evtlog.StreamName, v memoryStream) {
	m.streams[stream] = v
	close(m.moved)
	m.moved = make(chan struct{})
}

// Drop implements archive.Archive. It hides the records and frees no memory.
func (m *Memory) Drop(ctx context.Context, stream evtlog.StreamName, to archive.Floor, keys ...archive.KeySpan) error {
	if _, err := block.EncodeDrops(stream, to, keys); err != nil {
		return err
	}
	if err := m.at(ctx, BeforeDrop); err != nil {
		return err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	v := m.streams[stream]
	raised, ok := tier.RaiseFloor(v.floor, to, v.watermark())
	if !ok {
		return tier.FloorConflict(stream, to, v.watermark())
	}
	v.floor = raised
	v.keys = append(v.keys, keys...)
	m.store(stream, v)
	return nil
}

// Count implements archive.Archive.
func (m *Memory) Count(ctx context.Context, stream evtlog.StreamName, cuts []evtid.ID) ([]archive.Count, error) {
	if err := tier.CheckCuts(cuts); err != nil {
		return nil, err
	}
	v, err := await(ctx, stream, cuts[len(cuts)-1], m.state)
	if err != nil {
		return nil, err
	}
	counts, err := tier.PlanCount(stream, v.floor, cuts)
	if err != nil {
		return nil, err
	}
	return counts, tier.FillCounts(counts, func(id evtid.ID) (int64, error) {
		id = evtid.Later(id, v.floor.Dropped)
		return int64(sort.Search(len(v.records), func(i int) bool { return id.Less(v.records[i].ID) })), nil
	})
}

// Floor implements archive.Archive.
func (m *Memory) Floor(ctx context.Context, stream evtlog.StreamName) (archive.Floor, error) {
	v, _ := m.state(stream)
	v.floor.Lost = slices.Clone(v.floor.Lost)
	return v.floor, ctx.Err()
}

// Spans implements archive.Archive.
func (m *Memory) Spans(ctx context.Context, stream evtlog.StreamName, r archive.Range, limit int) ([]archive.Span, error) {
	if err := tier.CheckLimit(limit); err != nil {
		return nil, err
	}
	v, err := await(ctx, stream, r.AtLeast, m.state)
	r.To = cmp.Or(r.To, v.watermark())
	parts := tier.Narrow(r, v.spans(r.Key))
	return spansOf(parts[:min(limit, len(parts))]), err
}

// Keys implements archive.Archive.
func (m *Memory) Keys(ctx context.Context, stream evtlog.StreamName, prefix, after string, limit int) ([]string, error) {
	if err := tier.CheckLimit(limit); err != nil {
		return nil, err
	}
	v, _ := m.state(stream)
	found := map[string]bool{}
	add := func(key string, id evtid.ID) {
		if key > after && strings.HasPrefix(key, prefix) && v.removedThrough(key).Less(id) {
			found[key] = true
		}
	}
	for _, k := range v.keys {
		add(k.Key, k.Last)
	}
	for _, r := range v.records {
		for key := range wire.ErasableKeys(r) {
			add(key, r.ID)
		}
	}
	return slices.Sorted(maps.Keys(found))[:min(limit, len(found))], ctx.Err()
}

// Forget implements archive.Archive.
func (m *Memory) Forget(ctx context.Context, stream evtlog.StreamName, through map[string]evtid.ID) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	v := m.streams[stream]
	forgotten := map[string]evtid.ID{}
	maps.Copy(forgotten, v.forgotten)
	for key, id := range through {
		forgotten[key] = evtid.Later(forgotten[key], evtid.Earlier(id, v.watermark()))
	}
	v.forgotten = forgotten
	m.store(stream, v)
	return ctx.Err()
}

// removedThrough returns the ID up to which a key's records are not indexed.
func (v memoryStream) removedThrough(key string) evtid.ID {
	return evtid.Later(v.floor.Deleted, v.forgotten[key])
}

func spansOf(parts []archive.Range) (spans []archive.Span) {
	for _, part := range parts {
		spans = append(spans, archive.Span{First: part.After.Next(), Last: part.To})
	}
	return spans
}

func (v memoryStream) spans(key string) []archive.Span {
	if key == "" {
		return nil
	}
	var spans []archive.Span
	for _, k := range v.keys {
		if k.Key == key {
			spans = append(spans, k.Span)
		}
	}
	wanted := map[string]bool{key: true}
	for _, r := range v.records {
		if wire.IsErasedWith(r, wanted) {
			spans = append(spans, archive.Span{First: r.ID, Last: r.ID})
		}
	}
	return spansOf(tier.Narrow(archive.Range{After: v.removedThrough(key), To: evtid.Max}, tier.Union(spans)))
}

// isDuplicate reports whether exactly this append has been applied before.
func (v memoryStream) isDuplicate(prev evtid.ID, records []evtlog.Record) bool {
	from := v.above(prev)
	i := sort.SearchInts(v.appends, from+1)
	if i == len(v.appends) || v.appends[i] != from+len(records) {
		return false
	}
	if prev != tier.FloorEnd(v.floor) && (from > 0 && v.records[from-1].ID != prev || from == 0 && !prev.IsZero()) {
		return false
	}
	return slices.EqualFunc(v.records[from:v.appends[i]], records, equal)
}

func (v memoryStream) watermark() evtid.ID {
	if len(v.records) == 0 {
		return tier.FloorEnd(v.floor)
	}
	return evtid.Later(v.records[len(v.records)-1].ID, tier.FloorEnd(v.floor))
}

// above returns the index of the first record above id.
func (v memoryStream) above(id evtid.ID) int {
	return sort.Search(len(v.records), func(i int) bool { return id.Less(v.records[i].ID) })
}

// Watermark implements archive.Archive.
func (m *Memory) Watermark(ctx context.Context, stream evtlog.StreamName) (evtid.ID, error) {
	if err := m.at(ctx, BeforeWatermark); err != nil {
		return evtid.ID{}, err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.streams[stream].watermark(), nil
}

// stateFunc returns a stream as it is now, and a channel that is closed when it may have changed.
type stateFunc func(evtlog.StreamName) (memoryStream, <-chan struct{})

func (m *Memory) state(stream evtlog.StreamName) (memoryStream, <-chan struct{}) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.streams[stream], m.moved
}

// Read implements archive.Archive.
func (m *Memory) Read(ctx context.Context, stream evtlog.StreamName, r archive.Range) iter.Seq2[evtlog.Record, error] {
	return m.read(ctx, stream, r, m.state)
}

// read reads from the first state that has reached r.AtLeast.
func (h *hooked) read(ctx context.Context, stream evtlog.StreamName, r archive.Range, state stateFunc) iter.Seq2[evtlog.Record, error] {
	return func(yield func(evtlog.Record, error) bool) {
		if err := h.at(ctx, BeforeRead); err != nil {
			yield(evtlog.Record{}, err)
			return
		}
		v, err := await(ctx, stream, r.AtLeast, state)
		if err != nil {
			yield(evtlog.Record{}, err)
			return
		}
		records, end := v.span(stream, r)
		for _, rec := range records {
			if err := h.at(ctx, BeforeRecord); err != nil {
				yield(evtlog.Record{}, err)
				return
			}
			if !yield(archived(rec), nil) {
				return
			}
		}
		if end != nil {
			yield(evtlog.Record{}, end)
		}
	}
}

func await(ctx context.Context, stream evtlog.StreamName, atLeast evtid.ID, state stateFunc) (memoryStream, error) {
	for {
		v, moved := state(stream)
		w := v.watermark()
		if !w.Less(atLeast) {
			return v, nil
		}
		select {
		case <-moved:
		case <-ctx.Done():
			return memoryStream{}, fmt.Errorf("archivetest: %w: waited for %s but the watermark is %q: %w", archive.ErrBehind, atLeast, w, ctx.Err())
		}
	}
}

// span returns the records of r, in the order of r, and the error that follows them.
func (v memoryStream) span(stream evtlog.StreamName, r archive.Range) (records []evtlog.Record, end error) {
	r.To = cmp.Or(r.To, v.watermark())
	parts, end := tier.PlanRead(stream, v.floor, v.spans(r.Key), r)
	for _, p := range parts {
		n := len(records)
		records = append(records, v.records[v.above(p.After):v.above(p.To)]...)
		if r.Reverse {
			slices.Reverse(records[n:])
		}
	}
	return slices.DeleteFunc(records, func(rec evtlog.Record) bool { return r.Key != "" && rec.Key() != r.Key }), end
}

// clone copies what the owner of r could change.
func clone(r evtlog.Record) evtlog.Record {
	r.Fields = slices.Clone(r.Fields)
	return r
}

func archived(r evtlog.Record) evtlog.Record {
	r = clone(r)
	r.Source = evtlog.Archived
	return r
}

// equal compares two records, except for their Source.
func equal(a, b evtlog.Record) bool {
	return a.ID == b.ID && a.Unbranded == b.Unbranded && slices.Equal(a.Fields, b.Fields)
}

var _ archive.Archive = (*Follower)(nil)

// Follower is a node of a replicated archive that is behind: its reads see what
// it has applied, while Append and Watermark go to the Memory it follows. It is
// safe for concurrent use.
type Follower struct {
	*Memory
	mu      sync.Mutex
	applied map[evtlog.StreamName]evtid.ID
	moved   chan struct{}
}

// NewFollower returns a node that has applied nothing of leader yet.
func NewFollower(leader *Memory) *Follower {
	return &Follower{Memory: leader, applied: map[evtlog.StreamName]evtid.ID{}, moved: make(chan struct{})}
}

// Apply applies the leader's records of stream up to and including the ID through, and
// notifies the reads that wait for them. It never goes back.
func (f *Follower) Apply(stream evtlog.StreamName, through evtid.ID) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.applied[stream].Less(through) {
		f.applied[stream] = through
	}
	close(f.moved)
	f.moved = make(chan struct{})
}

// Read implements archive.Archive, with the state applied so far.
func (f *Follower) Read(ctx context.Context, stream evtlog.StreamName, r archive.Range) iter.Seq2[evtlog.Record, error] {
	return f.Memory.read(ctx, stream, r, f.state)
}

func (f *Follower) state(stream evtlog.StreamName) (memoryStream, <-chan struct{}) {
	f.mu.Lock()
	defer f.mu.Unlock()
	v, _ := f.Memory.state(stream)
	v.records = v.records[:v.above(f.applied[stream])]
	return v, f.moved
}
