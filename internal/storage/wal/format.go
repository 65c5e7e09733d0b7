package wal

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
)

const (
	// PageSize is the unit in which the log is written, in bytes.
	PageSize = 4096
	// MaxPages is the size of the largest ring.
	MaxPages = 1024

	magic = "EVTWAL\x00\x01"
	// headerSize covers the magic, the checkpoint, the number of pages and the checksum. The header is
	// overwritten in place, so it must fit into one disk sector.
	headerSize = len(magic) + 3*8 + 4 + crcSize
	// frameHeaderSize covers the salt, the position and the size of the entries.
	frameHeaderSize = 8 + 8 + 4
	crcSize         = 4
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// A Checkpoint states how much of a log an archive file contains.
type Checkpoint struct {
	// Salt is the random number that identifies the log. It is 0 if the archive file depends on no log.
	Salt uint64
	// Position is the start of the first frame that the archive file lacks. A position counts the pages
	// that were appended since the log was created.
	Position uint64
	// Sequence is the archive file's newest sequence number, by which an older copy of that file is recognised.
	Sequence uint64
}

// A header is the content of the page that precedes the ring.
type header struct {
	Checkpoint
	pages uint64
}

func (h header) encode() []byte {
	b := binary.BigEndian.AppendUint64([]byte(magic), h.Salt)
	b = binary.BigEndian.AppendUint64(b, h.Position)
	b = binary.BigEndian.AppendUint64(b, h.Sequence)
	return appendChecksum(binary.BigEndian.AppendUint32(b, uint32(h.pages)))
}

func decodeHeader(file []byte) (h header, ok bool) {
	if len(file) < headerSize || !bytes.HasPrefix(file, []byte(magic)) || !hasChecksum(file[:headerSize]) {
		return h, false
	}
	b := file[len(magic):]
	h.Salt = binary.BigEndian.Uint64(b)
	h.Position = binary.BigEndian.Uint64(b[8:])
	h.Sequence = binary.BigEndian.Uint64(b[16:])
	h.pages = uint64(binary.BigEndian.Uint32(b[24:]))
	return h, h.pages > 0 && uint64(len(file)) == (1+h.pages)*PageSize
}

func appendChecksum(b []byte) []byte {
	return binary.BigEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
}

func hasChecksum(b []byte) bool {
	n := len(b) - crcSize
	return crc32.Checksum(b[:n], castagnoli) == binary.BigEndian.Uint32(b[n:])
}

// A frame is the unit of a commit.
type frame struct {
	position uint64
	entries  [][]byte
}

// hasEntries is false for the marker at the end of the log.
func (f frame) hasEntries() bool { return len(f.entries) > 0 }

// size returns the encoded size of the entries.
func (f frame) size() (n uint64) {
	for _, e := range f.entries {
		n += 4 + uint64(len(e))
	}
	return n
}

// end returns the position of the next frame.
func (f frame) end() uint64 { return f.position + framePages(f.size()) }

func framePages(size uint64) uint64 {
	return (frameHeaderSize + size + crcSize + PageSize - 1) / PageSize
}

// encode overwrites buffer with the frame's pages. The checksum comes last, so that a write that fails
// halfway never leaves a valid frame.
func (f frame) encode(buffer []byte, salt uint64) []byte {
	size := f.size()
	b := binary.BigEndian.AppendUint64(buffer[:0], salt)
	b = binary.BigEndian.AppendUint64(b, f.position)
	b = binary.BigEndian.AppendUint32(b, uint32(size))
	for _, e := range f.entries {
		b = binary.BigEndian.AppendUint32(b, uint32(len(e)))
		b = append(b, e...)
	}
	padding := int(framePages(size))*PageSize - len(b) - crcSize
	return appendChecksum(append(b, make([]byte, padding)...))
}

// decodeFrame decodes the frame at the start of b, which must contain at least one page. The salt keeps
// the content of an entry from being mistaken for a frame.
func decodeFrame(b []byte, salt uint64) (f frame, ok bool) {
	size := uint64(binary.BigEndian.Uint32(b[16:]))
	padded := framePages(size) * PageSize
	if binary.BigEndian.Uint64(b) != salt || padded > uint64(len(b)) || !hasChecksum(b[:padded]) {
		return f, false
	}
	f.position = binary.BigEndian.Uint64(b[8:])
	rest := b[frameHeaderSize:][:size]
	for len(rest) >= 4 {
		end := 4 + uint64(binary.BigEndian.Uint32(rest))
		if end > uint64(len(rest)) {
			break
		}
		f.entries = append(f.entries, rest[4:end:end])
		rest = rest[end:]
	}
	return f, len(rest) == 0
}
