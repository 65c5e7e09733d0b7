package filestore

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"math"
	"os"
	"slices"
)

// This file validates bbolt's page structure before bbolt relies on it. It detects damage that row
// checksums cannot:
//
//   - a pointer to a stale copy of a page, whose rows still have valid checksums;
//   - a cycle, which would overflow bbolt's stack;
//   - a wrong size, key order or free list, which would make a write destroy other pages.

// The layout of bbolt's pages. Integers use the machine's byte order.
const (
	pageHeader   = 16 // ID u64, type u16, count u16, overflow pages u32
	elementSize  = 16 // branch: offset u32, key size u32, child u64; leaf: flags, offset, key size, value size, each u32
	bucketHeader = 16 // root page u64, sequence u64; if the root is 0, its leaf follows
	metaSize     = 64

	branchPage   = 0x01
	leafPage     = 0x02
	freeListPage = 0x10
	bucketFlag   = 0x01
	// longFreeList in the count field of a free list means that the first element holds the real
	// count.
	longFreeList = 0xFFFF
	noFreeList   = math.MaxUint64
)

var native = binary.NativeEndian

// meta is the content of a meta page.
type meta struct {
	pageSize, root, freeList, pages, transaction uint64
}

// readMeta returns the newer of the two meta pages, and fails if either is damaged. bbolt itself
// would fall back to the intact page, and could silently lose the last transaction.
func readMeta(f *os.File) (newest meta, err error) {
	for i := range uint64(2) {
		var page [pageHeader + metaSize]byte
		if _, err := f.ReadAt(page[:], int64(i*newest.pageSize)); err != nil {
			return meta{}, fmt.Errorf("cannot read archive file %s: %w", f.Name(), err)
		}
		b := page[pageHeader:]
		sum := fnv.New64a()
		_, _ = sum.Write(b[:56])
		if native.Uint64(b[56:]) != sum.Sum64() {
			return meta{}, &CorruptError{Path: f.Name(), Reason: fmt.Sprintf("meta page %d is damaged, so the last transaction may be missing", i)}
		}
		m := meta{
			pageSize: uint64(native.Uint32(b[8:])), root: native.Uint64(b[16:]), freeList: native.Uint64(b[32:]),
			pages: native.Uint64(b[40:]), transaction: native.Uint64(b[48:]),
		}
		if m.transaction >= newest.transaction {
			newest = m
		}
	}
	return newest, nil
}

// CheckPages validates the page structure of a bbolt file, and returns a [*CorruptError] if it is
// damaged. No process may write to the file meanwhile. To stay fast, CheckPages skips most leaf
// pages of the log, which make up nearly the whole file.
func CheckPages(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return fmt.Errorf("cannot check the archive file: %w", err)
	}
	defer f.Close()
	return (&pageChecker{file: f}).run()
}

func (c *pageChecker) run() error {
	info, err := c.file.Stat()
	if err != nil {
		return fmt.Errorf("cannot check the archive file: %w", err)
	}
	c.meta, err = readMeta(c.file)
	if err != nil {
		return err
	}
	if uint64(info.Size()) < c.pages*c.pageSize {
		return c.damaged(c.pages-1, "is beyond the end of the file")
	}
	if err := c.forgetClaims(); err != nil {
		return err
	}
	_, err = c.checkTree(c.root, keyRange{}, false)
	return err
}

// forgetClaims leaves only the free list and the free pages claimed.
func (c *pageChecker) forgetClaims() error {
	c.claimed = make([]bool, c.pages)
	return c.checkFreeList()
}

type pageChecker struct {
	meta
	file *os.File
	// claimed is true for each page that was found free or in use.
	claimed []bool
	// tables, if it is not nil, receives the result for each bucket, and a damaged bucket does not
	// fail the check.
	tables map[string]checkedTable
}

// A checkedTable is the value of a bucket in the root page, and the damage in the bucket's pages.
type checkedTable struct {
	header []byte
	err    error
}

func (c *pageChecker) damaged(id uint64, reason string) error {
	return &CorruptError{Path: c.file.Name(), Reason: fmt.Sprintf("page %d %s", id, reason)}
}

// claim marks a page as accounted for. It fails if the page is out of range or was already claimed.
func (c *pageChecker) claim(id uint64) error {
	if id < 2 || id >= c.pages || c.claimed[id] {
		return c.damaged(id, "is used twice, or does not exist")
	}
	c.claimed[id] = true
	return nil
}

// read claims and returns a page together with its overflow pages.
func (c *pageChecker) read(id uint64) ([]byte, error) {
	if err := c.claim(id); err != nil {
		return nil, err
	}
	page := make([]byte, c.pageSize)
	if _, err := c.file.ReadAt(page, int64(id*c.pageSize)); err != nil {
		return nil, fmt.Errorf("cannot check the archive file: %w", err)
	}
	if native.Uint64(page) != id {
		return nil, c.damaged(id, "has the wrong page number")
	}
	overflow := uint64(native.Uint32(page[12:]))
	for i := range overflow {
		if err := c.claim(id + 1 + i); err != nil {
			return nil, err
		}
	}
	page = append(page, make([]byte, overflow*c.pageSize)...)
	if _, err := c.file.ReadAt(page[c.pageSize:], int64((id+1)*c.pageSize)); err != nil {
		return nil, fmt.Errorf("cannot check the archive file: %w", err)
	}
	return page, nil
}

func typeOf(page []byte) uint16  { return native.Uint16(page[8:]) }
func countOf(page []byte) uint64 { return uint64(native.Uint16(page[10:])) }

func (c *pageChecker) checkFreeList() error {
	if c.freeList == noFreeList {
		return nil
	}
	page, err := c.read(c.freeList)
	if err != nil {
		return err
	}
	count, ids := countOf(page), page[pageHeader:]
	if count == longFreeList {
		count, ids = native.Uint64(ids), ids[8:]
	}
	if typeOf(page) != freeListPage || count > uint64(len(ids)/8) {
		return c.damaged(c.freeList, "is not a valid free list")
	}
	for i := range count {
		if err := c.claim(native.Uint64(ids[8*i:])); err != nil {
			return err
		}
	}
	return nil
}

// A keyRange holds the bounds that a branch page imposes on the keys of a child. It is zero for a
// root page.
type keyRange struct {
	// first is the first key. All keys are below limit, unless that is nil.
	first, limit []byte
}

// holds reports whether the keys of a page are in order and fit the range.
func (r keyRange) holds(elements []element) bool {
	if r.first != nil && (len(elements) == 0 || !bytes.Equal(elements[0].key, r.first)) {
		return false
	}
	limit := r.limit
	for _, e := range slices.Backward(elements) {
		if limit != nil && bytes.Compare(e.key, limit) >= 0 {
			return false
		}
		limit = e.key
	}
	return true
}

// checkTree checks a page and those below it. With skipLeaves, only the last leaf of each branch is read.
func (c *pageChecker) checkTree(id uint64, keys keyRange, skipLeaves bool) (isLeaf bool, err error) {
	page, err := c.read(id)
	if err != nil {
		return false, err
	}
	elements, size, err := parseElements(page)
	switch {
	case err != nil:
		return false, c.damaged(id, err.Error())
	case size+c.pageSize <= uint64(len(page)):
		return false, c.damaged(id, "has too many overflow pages")
	case !keys.holds(elements):
		return false, c.damaged(id, "has a key out of order")
	case typeOf(page) == leafPage:
		return true, c.checkBuckets(id, elements)
	}
	return false, c.checkChildren(elements, keys.limit, skipLeaves)
}

func (c *pageChecker) checkChildren(children []element, limit []byte, skipLeaves bool) error {
	last := children[len(children)-1]
	areLeaves, err := c.checkTree(last.child, keyRange{first: last.key, limit: limit}, skipLeaves)
	if err != nil {
		return err
	}
	for i, e := range children[:len(children)-1] {
		if areLeaves && skipLeaves {
			err = c.claim(e.child)
		} else {
			_, err = c.checkTree(e.child, keyRange{first: e.key, limit: children[i+1].key}, skipLeaves)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// checkBuckets checks the nested buckets among the elements of a leaf page.
func (c *pageChecker) checkBuckets(id uint64, elements []element) error {
	for _, e := range elements {
		if !e.isBucket {
			continue
		}
		err := c.checkBucket(id, e)
		if c.tables != nil {
			c.tables[string(e.key)] = checkedTable{header: e.value, err: err}
		} else if err != nil {
			return err
		}
	}
	return nil
}

func (c *pageChecker) checkBucket(id uint64, e element) error {
	if len(e.value) < bucketHeader {
		return c.damaged(id, "contains a table without a header")
	}
	root, inline := native.Uint64(e.value), e.value[bucketHeader:]
	if root != 0 && len(inline) == 0 {
		_, err := c.checkTree(root, keyRange{}, bytes.Equal(e.key, bucketLog))
		return err
	}
	_, size, err := parseElements(inline)
	isInlineLeaf := err == nil && root == 0 && typeOf(inline) == leafPage && size == uint64(len(inline))
	if !isInlineLeaf {
		return c.damaged(id, fmt.Sprintf("contains the damaged table %.64q", e.key))
	}
	return nil
}

// element is a row of a leaf, or a child of a branch.
type element struct {
	key, value []byte
	isBucket   bool
	child      uint64
}

var (
	errPageType = errors.New("is neither a leaf nor a branch")
	errElements = errors.New("has a damaged count, offset or size")
)

// parseElements returns the elements of a page and the number of bytes in use. bbolt writes keys
// and values contiguously, so each element's offset must agree with the sizes of the preceding
// elements.
func parseElements(page []byte) (elements []element, size uint64, err error) {
	if len(page) < pageHeader || typeOf(page) != leafPage && typeOf(page) != branchPage {
		return nil, 0, errPageType
	}
	isLeaf := typeOf(page) == leafPage
	count := countOf(page)
	size = pageHeader + count*elementSize
	if size > uint64(len(page)) || count == 0 && !isLeaf {
		return nil, 0, errElements
	}
	elements = make([]element, count)
	for i := range count {
		e := &elements[i]
		at := pageHeader + i*elementSize
		word := func(n uint64) uint64 { return uint64(native.Uint32(page[at+4*n:])) }
		var offset, keySize, valueSize uint64
		if isLeaf {
			e.isBucket = word(0)&bucketFlag != 0
			offset, keySize, valueSize = word(1), word(2), word(3)
		} else {
			offset, keySize = word(0), word(1)
			e.child = native.Uint64(page[at+8:])
		}
		if at+offset != size || keySize == 0 || size+keySize+valueSize > uint64(len(page)) {
			return nil, 0, errElements
		}
		e.key, e.value = page[size:][:keySize], page[size+keySize:][:valueSize]
		size += keySize + valueSize
	}
	return elements, size, nil
}
