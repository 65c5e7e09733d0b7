// Package diskspace reports the size and free space of the file system that contains a directory.
package diskspace

import "github.com/evtlog/evtlog/internal/storage/suggest"

// Space describes the capacity of a file system.
type Space struct {
	// Free is the number of bytes available to an unprivileged user.
	Free uint64
	// Size is the total number of bytes.
	Size uint64
}

// maxReserve is the reserve of a disk of 512 MiB or more.
const maxReserve = 32 << 20

// Reserve returns the number of bytes that new records must leave free, because deleting records
// needs some space too.
func (s Space) Reserve() uint64 { return min(s.Size/16, maxReserve) }

// FullRemedy returns the advice in errors about a full disk. dir contains the archive file or the bucket.
func FullRemedy(dir string) string {
	return "enlarge the disk, remove other files from it, or choose a stream to delete and " + suggest.Run("evtlog stream delete STREAM --yes", dir)
}
