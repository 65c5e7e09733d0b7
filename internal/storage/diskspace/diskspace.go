// Package diskspace reports the size and free space of the file system that contains a directory.
package diskspace

// Space describes the capacity of a file system.
type Space struct {
	// Free is the number of bytes available to an unprivileged user.
	Free uint64
	// Size is the total number of bytes.
	Size uint64
}
