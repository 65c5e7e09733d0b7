package block

import (
	"sync"

	"github.com/klauspost/compress/zstd"

	"github.com/evtlog/evtlog/internal/codec/wire"
)

// minCompressBytes is the smallest block body that is worth compressing.
const minCompressBytes = 1 << 10

// A buffer is scratch space that fits the largest valid block. Its size also caps decompression.
type buffer [maxOversizeBytes + 4<<10]byte

// Free buffers are kept in the channel spare, and any surplus in the pool overflow. A sync.Pool
// alone would discard these large buffers during garbage collection, and at random under the race
// detector.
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
	compressor = sync.OnceValue(func() *zstd.Encoder {
		e, _ := zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderCRC(false), zstd.WithWindowSize(MaxBytes))
		return e
	})
	decompressor = sync.OnceValue(func() *zstd.Decoder {
		d, _ := zstd.NewReader(nil, zstd.WithDecoderConcurrency(0), zstd.WithDecoderMaxMemory(uint64(len(buffer{}))), zstd.WithDecodeAllCapLimit(true))
		return d
	})
)

// Compress converts the results of [EncodePlain] into exactly those of [Encode].
func Compress(plain []Block) []Block {
	blocks := make([]Block, len(plain))
	for i, b := range plain {
		blocks[i] = b.compress(b.Data[b.headerSize():])
	}
	return blocks
}

// compress returns the block with the encoded records in body as its content. The records are
// stored uncompressed unless compression saves space.
func (b Block) compress(body []byte) Block {
	if len(body) >= minCompressBytes {
		buf := getBuffer()
		defer buf.release()
		if packed := compressor().EncodeAll(body, buf[:0]); len(packed) < len(body) {
			b.form |= formCompressed
			body = packed
		}
	}
	return b.withBody(body)
}

// decompress returns the uncompressed form of the block. The result may alias buf.
func (b Block) decompress(buf *buffer) (_ Block, err error) {
	if b.form&formCompressed == 0 {
		return b, nil
	}
	if len(b.Data) > MaxBytes && b.Count > wire.MaxAtomicRecords || len(b.Data) > len(buf) {
		return b, corruptf("compressed size of %d bytes exceeds the limit", len(b.Data))
	}
	b.form &^= formCompressed
	b.Data, err = decompressor().DecodeAll(b.Data[b.headerSize():], b.appendHeader(buf[:0]))
	if err != nil {
		return b, corruptf("cannot decompress the records: %v", err)
	}
	return b, nil
}
