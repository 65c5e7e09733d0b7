package commit

import (
	"sync"

	"github.com/klauspost/compress/zstd"

	"github.com/evtlog/evtlog/internal/atomicids"
)

// packFrom is the size from which the records of a commit are compressed.
const packFrom = 1 << 10

// buffer has room for the largest commit. Nothing is decompressed beyond it.
type buffer [maxLoneBytes + 4<<10]byte

// spare keeps a few buffers that overflow would drop: a sync.Pool loses them at garbage collections,
// and under the race detector at random.
var (
	spare    = make(chan *buffer, 8)
	overflow = sync.Pool{New: func() any { return new(buffer) }}
)

func getBuffer() *buffer {
	select {
	case b := <-spare:
		return b
	default:
		return overflow.Get().(*buffer)
	}
}

func (b *buffer) release() {
	select {
	case spare <- b:
	default:
		overflow.Put(b)
	}
}

var (
	// The constructors fail only for invalid options.
	packer = sync.OnceValue(func() *zstd.Encoder {
		e, _ := zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderCRC(false), zstd.WithWindowSize(MaxBytes))
		return e
	})
	unpacker = sync.OnceValue(func() *zstd.Decoder {
		d, _ := zstd.NewReader(nil, zstd.WithDecoderConcurrency(0), zstd.WithDecoderMaxMemory(uint64(len(buffer{}))), zstd.WithDecodeAllCapLimit(true))
		return d
	})
)

// pack returns the commit with the encoded records, compressed if that saves space.
func (c Commit) pack(body []byte) Commit {
	if len(body) >= packFrom {
		buf := getBuffer()
		defer buf.release()
		if packed := packer().EncodeAll(body, buf[:0]); len(packed) < len(body) {
			c.form, body = c.form|formPacked, packed
		}
	}
	return c.with(body)
}

// unpack returns the commit without compression. It may share the memory of buf.
func (c Commit) unpack(buf *buffer) (_ Commit, err error) {
	if c.form&formPacked == 0 {
		return c, nil
	}
	if len(c.Data) > MaxBytes && c.Count > atomicids.MaxRecords || len(c.Data) > len(buf) {
		return c, invalid("it has %d bytes after compression", len(c.Data))
	}
	c.form &^= formPacked
	if c.Data, err = unpacker().DecodeAll(c.Data[c.headerSize():], c.appendHeader(buf[:0])); err != nil {
		return c, invalid("its records cannot be decompressed: %v", err)
	}
	return c, nil
}
