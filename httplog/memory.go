package httplog

import (
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"math/bits"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"weak"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/codec/recordjson"
	"github.com/evtlog/evtlog/runtime"
)

const (
	// budgetBytes is the size of a budget.
	budgetBytes = 32 << 20
	// smallBody is the largest body that is not counted: its connection takes as much memory. So
	// slow clients that use up a budget do not stop the appends and reads of small records.
	smallBody = 32 << 10
	// framingBytes is more than server-sent events add to a page.
	framingBytes = 512
)

var errBusy = &rejection{http.StatusServiceUnavailable, errors.New("too many large transfers at once; repeat the request later")}

// budget limits the bytes of the bodies that are in memory while clients send or accept them.
type budget struct{ used atomic.Int64 }

// reserve counts a body until release is called. The last body may exceed the budget, so that no
// size is rejected forever.
func (b *budget) reserve(size int64) (release func(), err error) {
	if size <= smallBody {
		return func() {}, nil
	}
	before := b.used.Add(size) - size
	if before >= budgetBytes {
		b.used.Add(-size)
		return nil, errBusy
	}
	return func() { b.used.Add(-size) }, nil
}

// fit cuts a page to a small body while the budget is used up. It keeps at least one record.
func (b *budget) fit(page runtime.Page, encode encoder) runtime.Page {
	if b.used.Load() < budgetBytes {
		return page
	}
	var body []byte
	for i := range page.Records {
		body = encode.array(body, page.Records[i:i+1])
		if i > 0 && len(body)+framingBytes > smallBody {
			return runtime.Page{Records: page.Records[:i]}
		}
	}
	return page
}

// reservation is the share of a budget that one request holds.
type reservation struct {
	budget *budget
	free   func()
}

// resize replaces the share. After an error the request holds nothing.
func (r *reservation) resize(size int64) (err error) {
	r.release()
	r.free, err = r.budget.reserve(size)
	return err
}

func (r *reservation) release() {
	if r.free != nil {
		r.free()
	}
	r.free = nil
}

const (
	// recordBytes and fieldBytes are the memory that a record and a field take during an append, without their text.
	recordBytes = 128
	fieldBytes  = 64
)

// decodedSize estimates the memory of the records that were decoded from a body.
func decodedSize(body []byte, batch [][]evtlog.Field) int64 {
	size := len(body)
	for _, fields := range batch {
		size += recordBytes + fieldBytes*len(fields)
	}
	return int64(size)
}

// checkFieldMemory rejects a record that consists of many nearly empty fields. Reads limit a page by the text
// of its records, so each later read of such records would decode over 100 MiB.
func checkFieldMemory(fields []evtlog.Field) error {
	const manyFields, minAverageBytes = 256, 4
	if len(fields) <= manyFields || evtlog.Size(fields) >= minAverageBytes*len(fields) {
		return nil
	}
	return fmt.Errorf("%w: its %d fields average less than %d bytes of name and value; send at most %d such fields, or one JSON event",
		evtlog.ErrTooLarge, len(fields), minAverageBytes, manyFields)
}

// decoders limits how many bodies are decoded concurrently. Decoded records can be thirty times larger than
// their body, and a budget can count them only afterwards. Decoding needs only the CPU, so a slow client
// cannot hold a slot. Small bodies have separate slots, so that they never wait behind large ones.
type decoders struct{ small, large chan struct{} }

func newDecoders() decoders {
	return decoders{small: make(chan struct{}, 16), large: make(chan struct{}, 2)}
}

// enter waits for a slot, or until ctx ends. Reserve the memory of the decoded records before calling leave.
func (d decoders) enter(ctx context.Context, large bool) (leave func(), err error) {
	slots := d.small
	if large {
		slots = d.large
	}
	leave = func() { <-slots }
	select {
	case slots <- struct{}{}: // a complete request is served even if its client has stopped waiting
		return leave, nil
	default:
	}
	select {
	case slots <- struct{}{}:
		return leave, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// encoder appends the JSON of one record.
type encoder func(dst []byte, rec evtlog.Record) []byte

// array appends a JSON array of the records.
func (encode encoder) array(dst []byte, records []evtlog.Record) []byte {
	dst = append(dst, '[')
	for i, rec := range records {
		if i > 0 {
			dst = append(dst, ',')
		}
		dst = encode(dst, rec)
	}
	return append(dst, ']')
}

// sharedJSON has the JSON of recent records, so that a record is encoded once for all its followers.
//
// Followers share the fields of a record, so their address identifies it. The slots are weak pointers:
// they keep no record in memory, also none that was erased.
type sharedJSON struct {
	seed  maphash.Seed
	slots [1024]atomic.Pointer[weak.Pointer[encodedRecord]]
}

type encodedRecord struct {
	fields *evtlog.Field
	json   []byte
}

func newSharedJSON() *sharedJSON { return &sharedJSON{seed: maphash.MakeSeed()} }

// append is recordjson.Append.
func (s *sharedJSON) append(dst []byte, rec evtlog.Record) []byte {
	if rec.Source != evtlog.Live || len(rec.Fields) == 0 {
		return recordjson.Append(dst, rec)
	}
	fields := &rec.Fields[0]
	slot := &s.slots[maphash.Comparable(s.seed, fields)%uint64(len(s.slots))]
	if pointer := slot.Load(); pointer != nil {
		if known := pointer.Value(); known != nil && known.fields == fields {
			return append(dst, known.json...)
		}
	}
	start := len(dst)
	dst = recordjson.Append(dst, rec)
	slot.Store(new(weak.Make(&encodedRecord{fields, slices.Clone(dst[start:])})))
	return dst
}

// buffers has the memory of bodies that are no longer used. It has a pool for each power of two, so that a
// slow client of a small body does not hold a large buffer, which no budget would count.
type buffers [bits.UintSize]sync.Pool

// recordFraming is about what JSON adds to the fields of a record, in bytes.
const recordFraming = 80

// replySize returns the bytes that the records are likely to take in a reply.
func replySize(records []evtlog.Record) int {
	size := framingBytes
	for _, rec := range records {
		size += recordFraming + evtlog.Size(rec.Fields)
	}
	return size
}

// get returns an empty buffer for at least size bytes. Put it back after its use.
func (b *buffers) get(size int) []byte {
	power := bits.Len(uint(size))
	if buf, ok := b[power].Get().(*[]byte); ok {
		return (*buf)[:0]
	}
	return make([]byte, 0, 1<<power)
}

func (b *buffers) put(buf []byte) { b[bits.Len(uint(cap(buf)))-1].Put(&buf) }
