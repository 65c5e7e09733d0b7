package logfile

import (
	"errors"
	"fmt"
	"strings"
	"syscall"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
)

var (
	// ErrFormat is returned by Open for a file that another program wrote, or
	// another version of this one. The file was not changed.
	ErrFormat = errors.New("not a volume file of this version")
	// ErrMember is returned by Append if the file belongs to a node of a cluster.
	// Append through the cluster, or copy the file's content into a new volume.
	ErrMember = errors.New("the file belongs to a node of an archive cluster")
	// ErrFull is returned if the disk has no room. Nothing was written. Make room
	// and repeat the call.
	ErrFull = fmt.Errorf("%w for the archive", evtlog.ErrNoSpace)
	// ErrFailed is returned after a write has failed in a way that leaves its
	// outcome open. The volume serves nothing more. Check the disk, then restart
	// the program.
	ErrFailed = errors.New("archive file has failed")
)

// CorruptError names the bytes of a file that do not match their checksum. It wraps
// archive.ErrCorrupt. Restore the file from a copy.
type CorruptError struct {
	Path string
	// Sequence is the damaged entry; 0 if the damage is elsewhere.
	Sequence uint64
	Reason   string
}

// Error implements error.
func (e *CorruptError) Error() string {
	where := e.Path
	if e.Sequence != 0 {
		where = fmt.Sprintf("%s: entry %d", e.Path, e.Sequence)
	}
	return fmt.Sprintf("volume: %s: %v: %s; restore the file from a copy", where, archive.ErrCorrupt, e.Reason)
}

// Unwrap returns archive.ErrCorrupt.
func (e *CorruptError) Unwrap() error { return archive.ErrCorrupt }

// damageError is damage that was found where the path of the file is not known.
type damageError string

func (e damageError) Error() string { return fmt.Sprintf("%v: %s", archive.ErrCorrupt, string(e)) }
func (e damageError) Unwrap() error { return archive.ErrCorrupt }

func (v *Volume) corrupt(sequence uint64, reason string) error {
	return &CorruptError{Path: v.path, Sequence: sequence, Reason: reason}
}

// isFull reports whether a write found no room. bbolt turns some of these errors
// into text.
func isFull(err error) bool {
	for _, full := range []syscall.Errno{syscall.ENOSPC, syscall.EDQUOT, syscall.EFBIG} {
		if errors.Is(err, full) || strings.HasSuffix(err.Error(), full.Error()) {
			return true
		}
	}
	return false
}
