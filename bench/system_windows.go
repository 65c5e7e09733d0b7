package main

import (
	"errors"
	"time"
)

// The benchmarks need a Unix system. These placeholders let the package compile on Windows, where
// it can still print recorded reports.

func ownCPU() time.Duration           { return 0 }
func childrenCPU() time.Duration      { return 0 }
func flushPageCache()                 {}
func diskUsage(string) (int64, error) { return 0, errors.ErrUnsupported }
