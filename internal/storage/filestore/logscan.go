package filestore

import (
	"bytes"
	"io"
)

// A logScanner reads the entries of a damaged log without bbolt, which cannot step over a damaged
// page. It accepts any leaf page, because each entry has its own checksum. It fails at a damaged
// branch page, which would hide many intact entries.
type logScanner struct {
	pages *pageChecker
	// visit receives each intact entry, oldest first. The entry has no Sequence.
	visit func(Entry) error
	// foundDamage is true once an entry has failed its checksum.
	foundDamage bool

	// leafDepth is the depth of the leaves, or 0 before the first leaf.
	leafDepth int
	// sequence and entry are the key prefix and the parts of the entry that is being assembled.
	sequence, entry []byte
}

// partKeySize is the size of a key in the log.
const partKeySize = 8 + 2

func (s *logScanner) run() error {
	header := s.pages.tables[string(bucketLog)].header
	if len(header) != bucketHeader { // the padding keeps the log out of the root page
		return s.pages.damaged(s.pages.root, "does not contain the log")
	}
	if err := s.scanTree(native.Uint64(header), 1); err != nil {
		return err
	}
	return s.finishEntry()
}

func (s *logScanner) scanTree(id uint64, depth int) error {
	page := make([]byte, s.pages.pageSize)
	offset := int64(id * s.pages.pageSize)
	if err := s.pages.claim(id); err != nil {
		return err
	}
	if _, err := s.pages.file.ReadAt(page, offset); err != nil {
		return err
	}
	if typeOf(page) == branchPage {
		return s.scanBranch(id, page, depth)
	}
	if s.leafDepth == 0 {
		s.leafDepth = depth
	}
	mayBeBranch := depth != s.leafDepth || depth == 1 && typeOf(page) != leafPage
	if mayBeBranch {
		return s.pages.damaged(id, "is part of a damaged branch of the log")
	}
	return s.scanLeaf(page, offset)
}

func (s *logScanner) scanBranch(id uint64, page []byte, depth int) error {
	children, _, err := parseElements(page)
	if err != nil {
		return s.pages.damaged(id, err.Error())
	}
	for _, e := range children {
		if err := s.scanTree(e.child, depth+1); err != nil {
			return err
		}
	}
	return nil
}

// scanLeaf reads the rows of the leaf that starts at offset in the file. page is the leaf's first page.
func (s *logScanner) scanLeaf(page []byte, offset int64) error {
	// The first row directly follows the elements, so its position reveals a damaged count.
	count := max(int(countOf(page)), int(native.Uint32(page[pageHeader+4:])/elementSize))
	for i := range min(count, (len(page)-pageHeader)/elementSize) {
		at := pageHeader + i*elementSize
		position, keySize, valueSize := native.Uint32(page[at+4:]), native.Uint32(page[at+8:]), native.Uint32(page[at+12:])
		if keySize != partKeySize || valueSize < crcSize || valueSize > partBytes+crcSize {
			continue
		}
		row := make([]byte, keySize+valueSize-crcSize)
		_, err := s.pages.file.ReadAt(row, offset+int64(at)+int64(position))
		if err != nil && err != io.EOF { // an incomplete row fails its checksum
			return err
		}
		if err := s.addPart(row[:keySize], row[keySize:]); err != nil {
			return err
		}
	}
	return nil
}

func (s *logScanner) addPart(key, part []byte) error {
	sequence, number := key[:8], key[8:]
	startsEntry := !bytes.Equal(sequence, s.sequence) || bytes.Equal(number, []byte{0, 0})
	if startsEntry {
		if err := s.finishEntry(); err != nil {
			return err
		}
	}
	s.sequence = sequence
	s.entry = append(s.entry, part...)
	return nil
}

func (s *logScanner) finishEntry() error {
	if s.entry == nil {
		return nil
	}
	e, ok := decodeEntry(0, s.entry)
	s.entry = nil
	if !ok {
		s.foundDamage = true
		return nil
	}
	return s.visit(e)
}
