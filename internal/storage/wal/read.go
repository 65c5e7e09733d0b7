package wal

import (
	"bytes"
	"cmp"
	"errors"
	"io"
	"io/fs"
	"os"
	"slices"
)

// An UnusableError states why a log cannot complete an archive file. The operator must either find the
// matching files or accept the loss of the log's entries.
type UnusableError string

// Error implements error.
func (e UnusableError) Error() string { return "the write-ahead log " + string(e) }

const (
	errMissing UnusableError = "is missing"
	errHeader  UnusableError = "is truncated or has a damaged header"
	errFrame   UnusableError = "has a damaged frame"
	errForeign UnusableError = "belongs to another archive file, or to an older or newer copy of this file"
	errOlder   UnusableError = "is older than the archive file"
	errNewer   UnusableError = "is newer than the archive file"
)

// Contents is the part of a log that follows a checkpoint.
type Contents struct {
	// Entries are in the order in which they were appended.
	Entries [][]byte
	// End is the position after the last frame.
	End uint64

	header header
	// last is the frame that contains the last entry.
	last frame
}

// Read returns the entries after the checkpoint that an archive file has stored, and ignores a torn last
// frame. It changes nothing. If stored.Salt is 0, Read only checks that any file at path can be discarded.
//
// If the log is missing, is damaged or does not match the checkpoint, the error is an [UnusableError].
func Read(path string, stored Checkpoint) (Contents, error) {
	file, err := readFile(path)
	isMissing := errors.Is(err, fs.ErrNotExist)
	switch {
	case err != nil && !isMissing:
		return Contents{}, err
	case stored.Salt == 0:
		return Contents{}, checkDiscardable(file, stored)
	case isMissing:
		return Contents{}, errMissing
	}
	return decode(file, stored)
}

// Salvage returns the entries of every valid frame after the checkpoint, oldest first, even if [Read] rejects
// the log. Entries may be missing before, between and after the returned entries.
func Salvage(path string, stored Checkpoint) (entries [][]byte, _ error) {
	file, err := readFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	pages := len(file)/PageSize - 1
	if pages < 1 {
		return nil, nil
	}
	ring := bytes.Repeat(file[PageSize:][:pages*PageSize], 2) // a frame may wrap around
	var frames []frame
	for page := range pages {
		if f, ok := decodeFrame(ring[page*PageSize:], stored.Salt); ok && f.position >= stored.Position {
			frames = append(frames, f)
		}
	}
	slices.SortFunc(frames, func(a, b frame) int { return cmp.Compare(a.position, b.position) })
	for _, f := range frames {
		entries = append(entries, f.entries...)
	}
	return entries, nil
}

func readFile(path string) ([]byte, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	// A killed process may have left its last frame unsynced. Some operating systems cannot
	// sync a file that is open only for reading.
	_ = file.Sync()
	var content bytes.Buffer
	_, err = content.ReadFrom(io.LimitReader(file, (1+MaxPages)*PageSize+1))
	return content.Bytes(), err
}

// checkDiscardable accepts what a crash can leave while a log is being created or removed.
func checkDiscardable(file []byte, stored Checkpoint) error {
	h, ok := decodeHeader(file)
	if ok && (h.Sequence > stored.Sequence || slices.ContainsFunc(findFrames(file, h), frame.hasEntries)) {
		return errForeign
	}
	return nil
}

func decode(file []byte, stored Checkpoint) (Contents, error) {
	h, ok := decodeHeader(file)
	switch {
	case !ok:
		return Contents{}, errHeader
	case h.Salt != stored.Salt:
		return Contents{}, errForeign
	case h.Position > stored.Position || h.Sequence > stored.Sequence:
		return Contents{}, errNewer
	}
	c := Contents{End: stored.Position, header: header{Checkpoint: stored, pages: h.pages}}
	reachesCheckpoint := h.Position == stored.Position
	for _, f := range findFrames(file, h) {
		if !f.hasEntries() && f.position <= c.End { // a later end marker reveals a damaged frame
			continue
		}
		reachesCheckpoint = reachesCheckpoint || f.end() >= stored.Position
		if f.end() <= stored.Position {
			continue
		}
		if f.position != c.End {
			return Contents{}, errFrame
		}
		c.Entries = append(c.Entries, f.entries...)
		c.End = f.end()
		c.last = f
	}
	if !reachesCheckpoint {
		return Contents{}, errOlder
	}
	return c, nil
}

// findFrames returns the valid frames after the header's checkpoint, oldest first.
func findFrames(file []byte, h header) (frames []frame) {
	ring := file[PageSize:]
	start := h.Position % h.pages * PageSize
	ring = slices.Concat(ring[start:], ring[:start])
	for page := range h.pages {
		if f, ok := decodeFrame(ring[page*PageSize:], h.Salt); ok && f.position >= h.Position {
			frames = append(frames, f)
		}
	}
	return frames
}
