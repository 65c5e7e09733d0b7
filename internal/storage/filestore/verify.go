package filestore

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"math"
	"os"
	"slices"

	"go.etcd.io/bbolt"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/storage/block"
)

// Verify reads all entries that were applied when it began. It checks each checksum, the indexes and,
// until the first sweep, the chain. The error wraps archive.ErrCorrupt and names the first damage
// that could not be repaired.
func (v *Store) Verify(ctx context.Context) (rep archive.Report, err error) {
	v.sweeper.pause.RLock()
	defer v.sweeper.pause.RUnlock()
	state := v.State()
	var chain [sha256.Size]byte
	for next := uint64(1); next <= state.Sequence; {
		if err := ctx.Err(); err != nil {
			return rep, fmt.Errorf("archive file: verify %s: %w", v.path, err)
		}
		var damaged uint64
		next, damaged, err = v.verifyFrom(next, state.Sequence, &rep, &chain)
		if err != nil {
			return rep, err
		}
		if damaged != 0 {
			if _, err := v.repair(damaged); err != nil {
				return rep, err
			}
			rep.Repaired++
		}
	}
	if v.LastCollected() == 0 && chain != state.Chain {
		return rep, v.corrupt(0, "the chain of the commits is not the stored one")
	}
	if err := v.verifyIndex(ctx, state.Sequence, rep.Blocks); err != nil {
		return rep, err
	}
	for _, bucket := range [][]byte{bucketState, bucketFloors, bucketKeys, bucketSpent, bucketChains} {
		if err := v.verifyRows(ctx, bucket); err != nil {
			return rep, err
		}
	}
	return rep, nil
}

// verifyFrom checks one chunk of entries. It returns the entry after it, and the damaged
// entry at which it stopped, if any.
func (v *Store) verifyFrom(next, last uint64, rep *archive.Report, chain *[sha256.Size]byte) (_, damaged uint64, err error) {
	err = v.view(func(tx *bbolt.Tx) error {
		entries := entryCursor{c: tableOf(tx, bucketLog).Cursor()}
		index := tableOf(tx, bucketIndex)
		var b []byte
		for size := 0; size < chunkBytes && next <= last; next++ {
			b = entries.read(b[:0], next)
			if len(b) == 0 && next <= v.LastCollected() && len(entries.key) >= 8 {
				// It was swept. If not, verifyIndex finds its row.
				next = max(next, min(binary.BigEndian.Uint64(entries.key)-1, v.LastCollected()))
				continue
			}
			e, ok := decodeEntry(next, b)
			if !ok {
				damaged = next
				return nil
			}
			size += len(b)
			rep.Entries++
			if err := v.verifyCommit(index, e, rep, chain); err != nil {
				return err
			}
		}
		return nil
	})
	return next, damaged, err
}

// verifyCommit checks the commit of an entry against the index, and adds it to the report and the
// chain. It skips other entries, and a rejected commit, which has no row of its own.
func (v *Store) verifyCommit(index table, e Entry, rep *archive.Report, chain *[sha256.Size]byte) error {
	if !e.isCommit() {
		return nil
	}
	c, err := block.Parse(e.Data)
	if err != nil {
		return v.corrupt(e.Sequence, err.Error())
	}
	r, ok := decodeRow(index.Get(indexKey(c.Stream, c.Last)))
	if !ok || r.sequence != e.Sequence {
		return nil
	}
	if _, err := c.Records(); err != nil || r.hash != sha256.Sum256(e.Data) {
		return errors.Join(v.corrupt(e.Sequence, "its records do not match the index"), err)
	}
	*chain = nextChain(*chain, r.hash)
	rep.Blocks++
	rep.Records += uint64(c.Count)
	return nil
}

// verifyIndex checks that the index has no row without a commit, up to the entry last.
func (v *Store) verifyIndex(ctx context.Context, last, commits uint64) error {
	var rows uint64
	err := v.walk(bucketIndex, func(k, b []byte) error {
		name, _, _ := bytes.Cut(k, []byte{0})
		_, r, err := decodeIndex(k[:len(name)+1], k, b)
		if r.sequence <= last {
			rows++
		}
		return err
	}, ctx.Err)
	if err == nil && rows != commits {
		return v.corrupt(0, fmt.Sprintf("the index has %d rows for %d commits", rows, commits))
	}
	return err
}

// verifyRows checks the links of a bucket. Floors and keys also have checksums of their own, which
// protect them in a snapshot.
func (v *Store) verifyRows(ctx context.Context, bucket []byte) error {
	hasChecksums := bytes.Equal(bucket, bucketFloors) || bytes.Equal(bucket, bucketKeys)
	return v.walk(bucket, func(k, b []byte) error {
		if hasChecksums && checked(k, b) == nil {
			return v.corrupt(0, fmt.Sprintf("a row of %q is damaged", bucket))
		}
		return nil
	}, ctx.Err)
}

// walk visits the rows of a bucket in short transactions, and calls after when each has ended.
func (v *Store) walk(bucket []byte, visit func(k, b []byte) error, after func() error) error {
	for next := []byte{}; next != nil; {
		err := v.view(func(tx *bbolt.Tx) error {
			c := tableOf(tx, bucket).Cursor()
			k, b := c.Seek(next)
			for size := 0; k != nil && size < chunkBytes; k, b = c.Next() {
				if err := visit(k, b); err != nil {
					return err
				}
				size += len(k) + len(b)
			}
			next = bytes.Clone(k)
			return nil
		})
		if err != nil {
			return err
		}
		if err := after(); err != nil {
			return err
		}
	}
	return nil
}

// The rest of this file reads bbolt's own pages, before bbolt relies on them. It finds the damage that the
// links of a table cannot: a pointer to an older copy of a page, whose rows have good checksums;
// a cycle, in which bbolt would overflow the stack; and a size, an order of keys or a free list
// that would make a write destroy other pages.

// The layout of bbolt's pages. Its numbers have the byte order of the machine.
const (
	pageHeader   = 16 // id u64, type u16, count u16, further pages u32
	elementSize  = 16 // branch: offset u32, key size u32, child u64; leaf: flags, offset, key size, value size, each u32
	bucketHeader = 16 // root page u64, sequence u64; if the root is 0, its leaf follows
	metaSize     = 64

	branchPage   = 0x01
	leafPage     = 0x02
	freeListPage = 0x10
	bucketFlag   = 0x01
	// longFreeList as the count of a free list says that its first number is the count.
	longFreeList = 0xFFFF
	noFreeList   = math.MaxUint64
)

var native = binary.NativeEndian

// meta is the content of a meta page.
type meta struct {
	pageSize, root, freeList, pages, transaction uint64
}

// readMeta returns the newer meta page. Both must be sound: bbolt is content with one of them,
// and then silently forgets its last transaction.
func readMeta(f *os.File) (newest meta, err error) {
	for i := range uint64(2) {
		var page [pageHeader + metaSize]byte
		if _, err := f.ReadAt(page[:], int64(i*newest.pageSize)); err != nil {
			return meta{}, fmt.Errorf("archive file: read %s: %w", f.Name(), err)
		}
		b := page[pageHeader:]
		sum := fnv.New64a()
		_, _ = sum.Write(b[:56])
		if native.Uint64(b[56:]) != sum.Sum64() {
			return meta{}, &CorruptError{Path: f.Name(), Reason: fmt.Sprintf("meta page %d is damaged, so the last commit may be missing", i)}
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

// CheckPages checks the structure of a file of bbolt that no process writes to. It reads all pages
// except most leaves of the log, which are nearly the whole file. For damage it returns a *CorruptError.
func CheckPages(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return fmt.Errorf("archive file: %w", err)
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return fmt.Errorf("archive file: %w", err)
	}
	m, err := readMeta(f)
	if err != nil {
		return err
	}
	c := &pageChecker{file: f, meta: m}
	if uint64(info.Size()) < m.pages*m.pageSize {
		return c.damaged(m.pages-1, "is beyond the end of the file")
	}
	c.claimed = make([]bool, m.pages)
	if err := c.checkFreeList(); err != nil {
		return err
	}
	_, err = c.checkTree(m.root, keyRange{}, false)
	return err
}

type pageChecker struct {
	meta
	file *os.File
	// claimed is true for each page that was found free or in use.
	claimed []bool
}

func (c *pageChecker) damaged(id uint64, reason string) error {
	return &CorruptError{Path: c.file.Name(), Reason: fmt.Sprintf("page %d %s", id, reason)}
}

// claim notes the one use that a page may have.
func (c *pageChecker) claim(id uint64) error {
	if id < 2 || id >= c.pages || c.claimed[id] {
		return c.damaged(id, "is used twice, or does not exist")
	}
	c.claimed[id] = true
	return nil
}

// read claims and returns a page, with the further pages in which it continues.
func (c *pageChecker) read(id uint64) ([]byte, error) {
	if err := c.claim(id); err != nil {
		return nil, err
	}
	page := make([]byte, c.pageSize)
	if _, err := c.file.ReadAt(page, int64(id*c.pageSize)); err != nil {
		return nil, fmt.Errorf("archive file: %w", err)
	}
	if native.Uint64(page) != id {
		return nil, c.damaged(id, "has the number of another page")
	}
	further := uint64(native.Uint32(page[12:]))
	for i := range further {
		if err := c.claim(id + 1 + i); err != nil {
			return nil, err
		}
	}
	page = append(page, make([]byte, further*c.pageSize)...)
	if _, err := c.file.ReadAt(page[c.pageSize:], int64((id+1)*c.pageSize)); err != nil {
		return nil, fmt.Errorf("archive file: %w", err)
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
		return c.damaged(c.freeList, "is no list of free pages")
	}
	for i := range count {
		if err := c.claim(native.Uint64(ids[8*i:])); err != nil {
			return err
		}
	}
	return nil
}

// keyRange is what the parent of a page says about its keys. It is empty for a root.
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
		return false, c.damaged(id, "continues in more pages than it needs")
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

// checkBuckets checks the buckets among the elements of the leaf id.
func (c *pageChecker) checkBuckets(id uint64, elements []element) error {
	for _, e := range elements {
		if !e.isBucket {
			continue
		}
		if len(e.value) < bucketHeader {
			return c.damaged(id, "has a bucket without a header")
		}
		root, inline := native.Uint64(e.value), e.value[bucketHeader:]
		if root != 0 && len(inline) == 0 {
			if _, err := c.checkTree(root, keyRange{}, bytes.Equal(e.key, bucketLog)); err != nil {
				return err
			}
			continue
		}
		_, size, err := parseElements(inline)
		if err != nil || root != 0 || typeOf(inline) != leafPage || size != uint64(len(inline)) {
			return c.damaged(id, fmt.Sprintf("has a damaged bucket %.64q", e.key))
		}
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

// parseElements returns the elements of a page, and how many of its bytes are in use. bbolt writes
// the keys and values in order and without a gap, so each offset checks the sizes before it.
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
