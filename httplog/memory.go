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

// This file bounds the memory that slow or malicious clients can make the handler hold, and reduces
// the allocations for encoding responses.

const (
	// budgetBytes is the capacity of a memoryBudget.
	budgetBytes = 32 << 20
	// smallBodyBytes is the largest body that is exempt from a budget, because the connection
	// itself uses as much memory. Small appends and reads therefore continue when slow clients
	// exhaust a budget.
	smallBodyBytes = 32 << 10
	// framingBytes is an upper bound on the bytes that server-sent events add to a page.
	framingBytes = 512
)

var errBusy = &statusError{http.StatusServiceUnavailable, errors.New("too many concurrent large transfers; retry later")}

// memoryBudget limits the total size of the bodies held in memory while they are transferred.
type memoryBudget struct{ used atomic.Int64 }

// reserve charges size bytes to the budget until release is called, or returns errBusy if the
// budget is exhausted. The last reservation may overshoot, so that a body of any size can
// eventually pass.
func (b *memoryBudget) reserve(size int64) (release func(), err error) {
	if size <= smallBodyBytes {
		return func() {}, nil
	}
	before := b.used.Add(size) - size
	if before >= budgetBytes {
		b.used.Add(-size)
		return nil, errBusy
	}
	return func() { b.used.Add(-size) }, nil
}

// fitPage returns page unchanged unless the budget is exhausted. In that case it truncates the page
// to smallBodyBytes, but keeps at least one record.
func (b *memoryBudget) fitPage(page runtime.Page, encode encoder) runtime.Page {
	if b.used.Load() < budgetBytes {
		return page
	}
	var body []byte
	for i := range page.Records {
		body = encode.appendArray(body, page.Records[i:i+1])
		if i > 0 && len(body)+framingBytes > smallBodyBytes {
			return runtime.Page{Records: page.Records[:i]}
		}
	}
	return page
}

// reservation is the share of a budget that one request holds.
type reservation struct {
	budget *memoryBudget
	free   func()
}

// resize changes the reservation to size bytes. After an error nothing is reserved.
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
	// Estimated memory overhead in bytes of each record and field during an append.
	recordOverhead = 128
	fieldOverhead  = 64
)

// decodedSize estimates the memory of the records that were decoded from a body.
func decodedSize(body []byte, batch [][]evtlog.Field) int64 {
	size := len(body)
	for _, fields := range batch {
		size += recordOverhead + fieldOverhead*len(fields)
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
	return fmt.Errorf("%w: its %d fields average less than %d bytes each; send at most %d fields this small, or combine them into one JSON event",
		evtlog.ErrTooLarge, len(fields), minAverageBytes, manyFields)
}

// decodeLimiter limits how many bodies are decoded concurrently. Decoded records can be thirty
// times larger than their body, and a memoryBudget can count them only afterwards. Decoding needs
// only the CPU, so a slow client cannot hold a slot. Small bodies have separate slots, so that they
// never wait behind large ones.
type decodeLimiter struct{ small, large chan struct{} }

func newDecodeLimiter() decodeLimiter {
	return decodeLimiter{small: make(chan struct{}, 16), large: make(chan struct{}, 2)}
}

// acquire waits for a free slot or for ctx to end. Reserve the memory of the decoded records before
// calling release.
func (d decodeLimiter) acquire(ctx context.Context, large bool) (release func(), err error) {
	slots := d.small
	if large {
		slots = d.large
	}
	release = func() { <-slots }
	select {
	case slots <- struct{}{}: // a complete request is served even if its client has stopped waiting
		return release, nil
	default:
	}
	select {
	case slots <- struct{}{}:
		return release, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// encoder appends the JSON of one record.
type encoder func(dst []byte, rec evtlog.Record) []byte

// appendArray appends a JSON array of the records.
func (encode encoder) appendArray(dst []byte, records []evtlog.Record) []byte {
	dst = append(dst, '[')
	for i, rec := range records {
		if i > 0 {
			dst = append(dst, ',')
		}
		dst = encode(dst, rec)
	}
	return append(dst, ']')
}

// jsonCache caches the JSON of recent records, so that a record is encoded once for all live
// readers.
//
// Live readers share the Fields slice of a record, so the address of the first field serves as the
// cache key. Entries are weak pointers, so that the cache keeps no record in memory, in particular
// no erased record.
type jsonCache struct {
	seed  maphash.Seed
	slots [1024]atomic.Pointer[weak.Pointer[encodedRecord]]
}

type encodedRecord struct {
	fields *evtlog.Field
	json   []byte
}

func newJSONCache() *jsonCache { return &jsonCache{seed: maphash.MakeSeed()} }

// append is like recordjson.Append, but uses the cache for records that were read from Redis.
func (s *jsonCache) append(dst []byte, rec evtlog.Record) []byte {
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

// bufferPool recycles body buffers. It keeps one pool for each power of two, so that a slow client
// with a small body cannot hold a large buffer that no budget accounts for.
type bufferPool [bits.UintSize]sync.Pool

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

// get returns an empty buffer with a capacity of at least size bytes. Return the buffer with put.
func (b *bufferPool) get(size int) []byte {
	power := bits.Len(uint(size))
	if buf, ok := b[power].Get().(*[]byte); ok {
		return (*buf)[:0]
	}
	return make([]byte, 0, 1<<power)
}

func (b *bufferPool) put(buf []byte) { b[bits.Len(uint(cap(buf)))-1].Put(&buf) }
