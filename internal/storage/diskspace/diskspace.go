// Package diskspace measures the disk of a directory.
package diskspace

// Space is the room on a disk, in bytes.
type Space struct {
	// Free is what a user without rights may still write.
	Free, Size uint64
}
