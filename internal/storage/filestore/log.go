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

const badChecksum = "its checksum does not match"

// ErrNoEntry is returned for a sequence outside the log.
var ErrNoEntry = errors.New("no such entry")

// Last returns the sequence of the newest entry, or 0 if the log is empty.
func (v *Store) Last() uint64 {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.last
}

// LastCollected returns the highest sequence that was swept. Above it the log has no holes.
func (v *Store) LastCollected() uint64 { return v.cut.Load() }

// StoreEntries writes entries behind the log's end, in one transaction. They are not
// applied yet.
func (v *Store) StoreEntries(entries []Entry) error {
	return v.update(func(tx *bbolt.Tx) error {
		for _, e := range entries {
			if err := putEntry(tx, e.Sequence, e.encode()); err != nil {
				return err
			}
		}
		v.endAt(tx, entries[len(entries)-1].Sequence)
		return nil
	})
}

// endAt sets the end of the log once tx is committed.
func (v *Store) endAt(tx *bbolt.Tx, last uint64) {
	tx.OnCommit(func() {
		v.mu.Lock()
		defer v.mu.Unlock()
		v.last = last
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

// Truncate deletes the entries from sequence on. It does not delete an entry
// that was applied.
func (v *Store) Truncate(sequence uint64) error {
	if applied := v.State().Sequence; sequence <= applied {
		return fmt.Errorf("archive file: %s: entry %d cannot be deleted: the archive holds everything up to %d", v.path, sequence, applied)
	}
	return v.update(func(tx *bbolt.Tx) error {
		v.endAt(tx, min(v.Last(), sequence-1))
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

// Entry returns one entry; it belongs to the caller. The error is ErrNoEntry, or
// a *CorruptError if the entry is damaged and could not be repaired.
func (v *Store) Entry(sequence uint64) (Entry, error) {
	b, err := v.RawEntry(sequence)
	if errors.Is(err, archive.ErrCorrupt) {
		b, err = v.repair(sequence)
	}
	if err != nil {
		return Entry{}, err
	}
	e, _ := decodeEntry(sequence, b)
	return e, nil
}

// RawEntry returns the stored bytes of an entry, for another node that repairs its
// own. It repairs nothing: two nodes with the same damage would ask each other
// without end. Errors are those of Entry.
func (v *Store) RawEntry(sequence uint64) ([]byte, error) {
	if sequence == 0 || sequence > v.Last() {
		return nil, ErrNoEntry
	}
	var b []byte
	err := v.view(func(tx *bbolt.Tx) error {
		entries := entryCursor{c: tableOf(tx, bucketLog).Cursor()}
		b = entries.read(nil, sequence)
		return nil
	})
	if err != nil {
		return nil, err
	}
	if len(b) == 0 && sequence <= v.LastCollected() {
		return nil, ErrNoEntry
	}
	if _, ok := decodeEntry(sequence, b); !ok {
		return nil, v.corrupt(sequence, badChecksum)
	}
	return b, nil
}

// entryCursor reads entries, cheaply if they are neighbours.
type entryCursor struct {
	c *cursor
	// key and part are the key and value at the position of c.
	key, part []byte
	parts     [][]byte
}

// maxEntryBytes is far above the size of any entry.
const maxEntryBytes = 16 << 20

// read appends the stored bytes of an entry to dst, none if it is missing.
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

// RepairWith sets how a damaged entry is replaced: fetch returns what Raw returns
// for it on another node. Call it before the volume is used.
func (v *Store) RepairWith(fetch func(sequence uint64) ([]byte, error)) { v.fetch = fetch }

// repair replaces a damaged entry and returns its bytes. It repairs only applied entries,
// because only these are the same on every node.
func (v *Store) repair(sequence uint64) ([]byte, error) {
	damage := v.corrupt(sequence, badChecksum)
	if v.fetch == nil || sequence > v.State().Sequence {
		return nil, damage
	}
	b, err := v.fetch(sequence)
	if err != nil {
		return nil, fmt.Errorf("%w; no other node could replace it: %w", damage, err)
	}
	e, ok := decodeEntry(sequence, b)
	if !ok {
		return nil, fmt.Errorf("%w; its replacement is damaged, too", damage)
	}
	return b, v.update(func(tx *bbolt.Tx) error {
		if e.isCommit() {
			c, err := block.Parse(e.Data)
			if err != nil {
				return err
			}
			r, ok := decodeRow(tableOf(tx, bucketIndex).Get(indexKey(c.Stream, c.Last)))
			if ok && r.sequence == sequence && r.hash != sha256.Sum256(e.Data) {
				return v.corrupt(sequence, "another node has other records in it")
			}
		}
		return putEntry(tx, sequence, b)
	})
}

// LastCommand returns the sequence of the newest commit in the log, applied or
// not. Once it is applied, readers see all commits of the log.
func (v *Store) LastCommand() (sequence uint64, err error) {
	sequence = v.Last()
	applied := v.State().Sequence
	err = v.view(func(tx *bbolt.Tx) error {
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

// ChainAt returns the chain up to a sequence divisible by ChainInterval, nil if it has
// not been applied.
func (v *Store) ChainAt(sequence uint64) (chain []byte, err error) {
	err = v.view(func(tx *bbolt.Tx) error {
		chain = bytes.Clone(tableOf(tx, bucketChains).Get(sequenceKey(sequence)))
		return nil
	})
	return chain, err
}

// Members returns the newest configuration of the cluster that was applied, and
// its sequence, which is 0 if the volume has no configuration.
func (v *Store) Members() (sequence uint64, configuration []byte, err error) {
	err = v.view(func(tx *bbolt.Tx) (err error) {
		sequence, configuration, err = v.membersOf(tx)
		return err
	})
	return sequence, configuration, err
}

func (v *Store) membersOf(tx *bbolt.Tx) (sequence uint64, configuration []byte, err error) {
	b, err := v.checkedState(tx, keyMembers)
	if len(b) < 8 {
		return 0, nil, err
	}
	return binary.BigEndian.Uint64(b), bytes.Clone(b[8:]), nil
}

// checkedState returns a row of the state that has a checksum, or nil if there is no such row.
func (v *Store) checkedState(tx *bbolt.Tx, key []byte) ([]byte, error) {
	row := tableOf(tx, bucketState).Get(key)
	value := checked(key, row)
	if row != nil && value == nil {
		return nil, v.corrupt(0, fmt.Sprintf("the row %q fails its checksum", key))
	}
	return value, nil
}

// Identity returns the ids of the cluster and of the member that the file belongs
// to; both are empty for a local archive.
func (v *Store) Identity() (cluster, member string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.cluster, v.member
}

// Label returns the text that SetLabel has stored, or "". A compaction keeps it, and a backup does not.
func (v *Store) Label() (label string, err error) {
	err = v.view(func(tx *bbolt.Tx) error {
		row, err := v.checkedState(tx, keyLabel)
		label = string(row)
		return err
	})
	return label, err
}

// SetLabel stores the text by which a data directory recognises its file.
func (v *Store) SetLabel(label string) error {
	return v.update(func(tx *bbolt.Tx) error {
		return tableOf(tx, bucketState).Put(keyLabel, withChecksum(keyLabel, []byte(label)))
	})
}

// SetIdentity makes the file one of a cluster's member. Append rejects it then.
func (v *Store) SetIdentity(cluster, member string) error {
	return v.update(func(tx *bbolt.Tx) error {
		tx.OnCommit(func() {
			v.mu.Lock()
			defer v.mu.Unlock()
			v.cluster, v.member = cluster, member
		})
		state := tableOf(tx, bucketState)
		if err := state.Put(keyCluster, withChecksum(keyCluster, []byte(cluster))); err != nil {
			return err
		}
		return state.Put(keyMember, withChecksum(keyMember, []byte(member)))
	})
}
