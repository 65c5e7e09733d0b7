package filestore

import (
	"bytes"
	"errors"
	"io/fs"
	"math/rand/v2"
	"os"
	"slices"
)

// A diskModel tracks which changes to an archive file (index 0) and its write-ahead log (index 1) are
// durable. A sync of a file makes its earlier writes and truncations durable, and only a sync of the
// directory makes its creation or removal durable. A copy of a diskModel is independent of the original.
type diskModel [2]struct {
	current fileModel
	// old is the file, if any, that the durable directory still has under this name. It is nil if that is current.
	old *fileModel
}

type fileModel struct {
	exists  bool
	synced  []byte
	pending []diskCall
}

func (d *diskModel) apply(paths [2]string, c diskCall) {
	i := slices.Index(paths[:], c.path)
	if i < 0 { // the directory
		d[0].old, d[1].old = nil, nil
		return
	}
	f := &d[i].current
	exists := c.kind != callRemove
	if f.exists != exists {
		if d[i].old == nil {
			d[i].old = new(*f)
		}
		*f = fileModel{exists: exists}
	}
	switch c.kind {
	case callSync:
		*f = f.after(keepAll)
	case callWrite, callTruncate:
		f.pending = append(slices.Clip(f.pending), c)
	}
}

// A powerCut decides which unsynced changes have reached the disk. It divides each write into pieces of
// unit bytes, and keeps each piece regardless of the others, which tears and reorders the writes.
type powerCut struct {
	name string
	unit int
	keep func() bool
}

var keepAll = powerCut{"nothing lost", 4096, func() bool { return true }}

func powerCuts(random *rand.Rand) []powerCut {
	return []powerCut{
		{"all unsynced changes lost", 4096, func() bool { return false }},
		{"half of the pages lost", 4096, func() bool { return random.IntN(2) == 0 }},
		{"some sectors lost", 512, func() bool { return random.IntN(8) > 0 }},
		keepAll,
	}
}

func (d diskModel) after(cut powerCut) (left diskModel) {
	for i, name := range d {
		f := name.current
		if name.old != nil && !cut.keep() {
			f = *name.old
		}
		left[i].current = f.after(cut)
	}
	return left
}

func (f fileModel) after(cut powerCut) fileModel {
	if len(f.pending) == 0 {
		return f
	}
	b := bytes.Clone(f.synced)
	for _, c := range f.pending {
		if c.kind == callTruncate && cut.keep() {
			b = extend(b, c.offset)[:c.offset]
		}
		at := c.offset
		for piece := range slices.Chunk(c.data, cut.unit) {
			if cut.keep() {
				b = extend(b, at+len(piece))
				copy(b[at:], piece)
			}
			at += len(piece)
		}
	}
	return fileModel{exists: true, synced: b}
}

func extend(b []byte, size int) []byte { return append(b, make([]byte, max(size-len(b), 0))...) }

// save writes the files as a process would see them.
func (d diskModel) save(paths [2]string) error {
	for i, name := range d.after(keepAll) {
		err := os.Remove(paths[i])
		if name.current.exists {
			err = os.WriteFile(paths[i], name.current.synced, 0o600)
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

// matches reports whether the model has seen every change of the real files.
func (d diskModel) matches(paths [2]string) bool {
	for i, name := range d.after(keepAll) {
		b, err := os.ReadFile(paths[i])
		if name.current.exists != (err == nil) || !bytes.Equal(b, name.current.synced) {
			return false
		}
	}
	return true
}
