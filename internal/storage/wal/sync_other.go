//go:build !linux

package wal

import "os"

// syncData makes a file's content and size durable. Go uses F_FULLFSYNC on macOS and FlushFileBuffers on
// Windows, both of which also flush the drive's cache.
func syncData(file *os.File) error { return file.Sync() }
