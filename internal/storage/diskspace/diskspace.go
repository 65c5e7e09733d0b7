// Package diskspace reports the size and free space of the file system that contains a directory.
package diskspace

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

// FullRemedy is the advice in errors about a full disk.
const FullRemedy = `enlarge the disk, remove other files from it, or delete a stream with "evtlog stream delete"`
