package replica

import (
	"errors"
	"fmt"
	"runtime/debug"
	"slices"
	"time"

	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/storage/filestore"
)

// maxStableValue is more than the bytes of any term, address or ID in raft.db.
const maxStableValue = 1024

// stableKeys are all keys of raft.db: those of Raft 1.7.3, and keyMemberID.
var stableKeys = []string{"CurrentTerm", "LastVoteTerm", "LastVoteCand", string(keyMemberID)}

// openStable opens raft.db, which stores Raft's term and vote. bbolt has no checksums for data
// pages, and can panic or read beyond the mapped file if a page is corrupt, so the file is
// validated first.
func openStable(path string) (stable *raftboltdb.BoltStore, err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if p := recover(); p != nil {
			stable, err = nil, fmt.Errorf("%s: %w: %v", path, archive.ErrCorrupt, p)
		}
	}()
	options := &bbolt.Options{Timeout: time.Second}
	err = checkStable(path, options)
	if err == nil {
		stable, err = raftboltdb.New(raftboltdb.Options{Path: path, BoltOptions: options})
	}
	switch {
	case filestore.IsDamage(err):
		return nil, fmt.Errorf("%s: %w: %w", path, archive.ErrCorrupt, err)
	case err != nil:
		return nil, fmt.Errorf("cannot open %s: %w", path, err)
	}
	// Without its last transaction the member may have forgotten a vote.
	if err := filestore.CheckPages(path); err != nil {
		return nil, errors.Join(err, stable.Close())
	}
	return stable, nil
}

// checkStable detects corruption at startup. A later panic on one of Raft's goroutines would crash
// the process.
func checkStable(path string, options *bbolt.Options) error {
	db, err := bbolt.Open(path, 0o600, options)
	if err != nil {
		return err
	}
	defer db.Close()
	// In this order: each check relies on those before it.
	for _, check := range []func(*bbolt.Tx) error{checkPageSizes, checkBuckets, checkFreeList} {
		if err := db.View(check); err != nil {
			return fmt.Errorf("%w: %w", archive.ErrCorrupt, err)
		}
	}
	return nil
}

// checkPageSizes rejects overflow pages, because no value in raft.db is large enough to need them.
func checkPageSizes(tx *bbolt.Tx) error {
	for id := 0; ; id++ {
		page, err := tx.Page(id)
		if page == nil {
			return err
		}
		if page.Type != "free" && page.OverflowCount > 0 {
			return fmt.Errorf("page %d has %d unexpected overflow pages", id, page.OverflowCount)
		}
	}
}

// checkBuckets rejects corrupt lengths, bucket headers and keys. They could make bbolt allocate
// without limit or loop forever, or could hide a stored vote.
func checkBuckets(tx *bbolt.Tx) error {
	return tx.ForEach(func(name []byte, b *bbolt.Bucket) error {
		if len(name) > maxStableValue || !isOneLeaf(b) {
			return errors.New("a table header is damaged")
		}
		return b.ForEach(func(key, value []byte) error {
			if value == nil || len(key)+len(value) > maxStableValue {
				return fmt.Errorf("invalid row size (key %d bytes, value %d bytes)", len(key), len(value))
			}
			if !slices.Contains(stableKeys, string(key)) {
				return errors.New("a row has an unknown key")
			}
			return nil
		})
	})
}

func isOneLeaf(b *bbolt.Bucket) bool {
	if b.Root() == 0 { // it is stored inside its parent
		return b.Stats().InlineBucketInuse > 0
	}
	page, _ := b.Tx().Page(int(b.Root()))
	return page != nil && page.Type == "leaf"
}

// checkFreeList checks that each page is either in use or free.
func checkFreeList(tx *bbolt.Tx) (first error) {
	for err := range tx.Check() {
		if first == nil { // the check ends only if all its errors are received
			first = err
		}
	}
	return first
}
