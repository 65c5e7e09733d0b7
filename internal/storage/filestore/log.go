package filestore

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/bbolt"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/storage/block"
)

const badChecksum = "checksum mismatch"

// ErrNoEntry is returned for a sequence that is outside the log or has been garbage-collected.
var ErrNoEntry = errors.New("log entry not found")

// Last returns the sequence of the newest entry, or 0 if the log is empty.
func (store *Store) Last() uint64 {
	store.mu.Lock()
	defer store.mu.Unlock()
	return store.last
}

// LastCollected returns the highest sequence that garbage collection has deleted, or 0. The log is
// contiguous above that sequence, and may have holes below.
func (store *Store) LastCollected() uint64 { return store.lastCollected.Load() }

// StoreEntries appends entries to the log in one transaction, without applying them. entries must
// not be empty.
func (store *Store) StoreEntries(entries []Entry) error {
	return store.update(func(tx *bbolt.Tx) error {
		for _, e := range entries {
			if err := putEntry(tx, e.Sequence, e.encode()); err != nil {
				return err
			}
		}
		store.setLastOnCommit(tx, entries[len(entries)-1].Sequence)
		return nil
	})
}

// setLastOnCommit updates the result of Last when tx commits.
func (store *Store) setLastOnCommit(tx *bbolt.Tx, last uint64) {
	tx.OnCommit(func() {
		store.mu.Lock()
		defer store.mu.Unlock()
		store.last = last
	})
}

func putEntry(tx *bbolt.Tx, sequence uint64, b []byte) error {
	log := tableOf(tx, bucketLog)
	log.fillPages()
	for part := 0; len(b) > 0; part++ {
		n := min(len(b), partBytes)
		if err := log.Put(partKey(sequence, part), b[:n]); err != nil {
			return err
		}
		b = b[n:]
	}
	return nil
}

// Truncate deletes the entry with the given sequence and all later entries. It fails if any of them
// has been applied.
func (store *Store) Truncate(sequence uint64) error {
	if applied := store.State().Sequence; sequence <= applied {
		return fmt.Errorf("archive file %s: cannot delete entry %d: entries up to %d have already been applied", store.path, sequence, applied)
	}
	return store.update(func(tx *bbolt.Tx) error {
		store.setLastOnCommit(tx, min(store.Last(), sequence-1))
		log := tableOf(tx, bucketLog)
		c := log.Cursor()
		for k, _ := c.Seek(sequenceKey(sequence)); k != nil; k, _ = c.Seek(sequenceKey(sequence)) {
			if err := log.Delete(k); err != nil {
				return err
			}
		}
		return nil
	})
}

// Entry returns a copy of the entry with the given sequence, or [ErrNoEntry]. If the entry is
// damaged and cannot be repaired from another node, the error wraps a [*CorruptError].
func (store *Store) Entry(sequence uint64) (Entry, error) {
	b, err := store.RawEntry(sequence)
	if errors.Is(err, archive.ErrCorrupt) {
		b, err = store.repair(sequence)
	}
	if err != nil {
		return Entry{}, err
	}
	e, _ := decodeEntry(sequence, b)
	return e, nil
}

// RawEntry returns the stored bytes of an entry, so that another node can repair its copy. Unlike
// [Store.Entry], it never attempts a repair, because two nodes with the same damage would ask each
// other forever.
func (store *Store) RawEntry(sequence uint64) ([]byte, error) {
	if sequence == 0 || sequence > store.Last() {
		return nil, ErrNoEntry
	}
	var b []byte
	err := store.view(func(tx *bbolt.Tx) error {
		entries := entryCursor{c: tableOf(tx, bucketLog).Cursor()}
		b = entries.read(nil, sequence)
		return nil
	})
	if err != nil {
		return nil, err
	}
	if len(b) == 0 && sequence <= store.LastCollected() {
		return nil, ErrNoEntry
	}
	if _, ok := decodeEntry(sequence, b); !ok {
		return nil, store.corrupt(sequence, badChecksum)
	}
	return b, nil
}

// An entryCursor reassembles entries from their parts. Reading consecutive entries needs no seek.
type entryCursor struct {
	c *cursor
	// key and part are the key and value at the position of c.
	key, part []byte
	parts     [][]byte
}

// maxEntryBytes is far above the size of any valid entry, so a larger size indicates damage.
const maxEntryBytes = 16 << 20

// read appends the stored bytes of an entry to dst. It appends nothing if the entry is missing.
func (e *entryCursor) read(dst []byte, sequence uint64) []byte {
	want := sequenceKey(sequence)
	if !bytes.HasPrefix(e.key, want) {
		e.key, e.part = e.c.Seek(want)
	}
	e.parts = e.parts[:0]
	size := 0
	for ; bytes.HasPrefix(e.key, want); e.key, e.part = e.c.Next() {
		e.parts = append(e.parts, e.part)
		size += len(e.part)
	}
	if size > maxEntryBytes {
		return append(dst, 0) // a damaged length; this fails the checksum
	}
	dst = slices.Grow(dst, size)
	for _, part := range e.parts {
		dst = append(dst, part...)
	}
	return dst
}

// RepairWith enables the repair of damaged entries. fetch must return the result of
// [Store.RawEntry] on another node. Call RepairWith before using the Store.
func (store *Store) RepairWith(fetch func(sequence uint64) ([]byte, error)) { store.fetchEntry = fetch }

// repair overwrites a damaged entry with another node's copy, and returns the new bytes. Only
// applied entries can be repaired, because later entries may differ between nodes.
func (store *Store) repair(sequence uint64) ([]byte, error) {
	damage := store.corrupt(sequence, badChecksum)
	if store.fetchEntry == nil || sequence > store.State().Sequence {
		return nil, damage
	}
	b, err := store.fetchEntry(sequence)
	if err != nil {
		return nil, fmt.Errorf("repair from another node failed (%w): %w", err, damage)
	}
	e, ok := decodeEntry(sequence, b)
	if !ok {
		return nil, fmt.Errorf("repair failed because the other node's copy is also damaged: %w", damage)
	}
	return b, store.update(func(tx *bbolt.Tx) error {
		if e.isBlock() {
			c, err := block.Parse(e.Data)
			if err != nil {
				return err
			}
			r, ok := decodeRow(tableOf(tx, bucketIndex).Get(indexKey(c.Stream, c.Last)))
			if ok && r.sequence == sequence && r.hash != sha256.Sum256(e.Data) {
				return store.corrupt(sequence, "another node stores different records in this entry")
			}
		}
		return putEntry(tx, sequence, b)
	})
}

// LastCommand returns the sequence that must be applied before readers see every block and drop in
// the log. That is the newest unapplied command, or else the last applied entry.
func (store *Store) LastCommand() (sequence uint64, err error) {
	sequence = store.Last()
	applied := store.State().Sequence
	err = store.view(func(tx *bbolt.Tx) error {
		log := tableOf(tx, bucketLog)
		for ; sequence > applied; sequence-- {
			if b := log.Get(partKey(sequence, 0)); len(b) >= entryHeader && b[8] == TypeCommand {
				break
			}
		}
		return nil
	})
	return sequence, err
}

// ChainAt returns the checkpoint of [State.Chain] at sequence, which must be a multiple of
// ChainInterval. It returns nil if the entry has not been applied, or the checkpoint has been
// garbage-collected.
func (store *Store) ChainAt(sequence uint64) (chain []byte, err error) {
	err = store.view(func(tx *bbolt.Tx) error {
		chain = bytes.Clone(tableOf(tx, bucketChains).Get(sequenceKey(sequence)))
		return nil
	})
	return chain, err
}

// Members returns the last applied Raft configuration and its sequence, or 0 and nil if there is
// none.
func (store *Store) Members() (sequence uint64, configuration []byte, err error) {
	err = store.view(func(tx *bbolt.Tx) (err error) {
		sequence, configuration, err = store.membersOf(tx)
		return err
	})
	return sequence, configuration, err
}

func (store *Store) membersOf(tx *bbolt.Tx) (sequence uint64, configuration []byte, err error) {
	b, err := store.checkedState(tx, keyMembers)
	if len(b) < 8 {
		return 0, nil, err
	}
	return binary.BigEndian.Uint64(b), bytes.Clone(b[8:]), nil
}

// checkedState reads a checksummed value from the state bucket. It returns nil if the key is
// absent.
func (store *Store) checkedState(tx *bbolt.Tx, key []byte) ([]byte, error) {
	row := tableOf(tx, bucketState).Get(key)
	value := stripChecksum(key, row)
	if row != nil && value == nil {
		return nil, store.corrupt(0, fmt.Sprintf("checksum mismatch in row %q", key))
	}
	return value, nil
}

// Identity returns the IDs of the cluster and of the member that the file belongs
// to; both are empty for a local archive.
func (store *Store) Identity() (cluster, member string) {
	store.mu.Lock()
	defer store.mu.Unlock()
	return store.cluster, store.member
}

// Label returns the text stored by [Store.SetLabel], or "". The label survives compaction, but is
// not copied into backups.
func (store *Store) Label() (label string, err error) {
	err = store.view(func(tx *bbolt.Tx) error {
		row, err := store.checkedState(tx, keyLabel)
		label = string(row)
		return err
	})
	return label, err
}

// SetLabel stores the text by which a data directory recognises its file.
func (store *Store) SetLabel(label string) error {
	return store.update(func(tx *bbolt.Tx) error {
		return tableOf(tx, bucketState).Put(keyLabel, withChecksum(keyLabel, []byte(label)))
	})
}

// SetIdentity marks the file as belonging to a member of a Raft cluster. From then on, Append and
// Drop fail with [ErrMember].
func (store *Store) SetIdentity(cluster, member string) error {
	store.writers.all.Lock()
	defer store.writers.all.Unlock()
	if err := store.removeWALLocked(); err != nil {
		return err
	}
	return store.update(func(tx *bbolt.Tx) error {
		tx.OnCommit(func() {
			store.mu.Lock()
			defer store.mu.Unlock()
			store.cluster, store.member = cluster, member
		})
		state := tableOf(tx, bucketState)
		if err := state.Put(keyCluster, withChecksum(keyCluster, []byte(cluster))); err != nil {
			return err
		}
		return state.Put(keyMember, withChecksum(keyMember, []byte(member)))
	})
}
