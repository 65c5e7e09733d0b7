//go:build !windows

package filestore

import (
	"syscall"

	"go.etcd.io/bbolt"
)

var diskFullErrors = []error{syscall.ENOSPC, syscall.EDQUOT, syscall.EFBIG}

// limitGrowth does nothing, because bbolt remains usable on this system if it fails to extend its file.
func limitGrowth(*bbolt.DB) {}
