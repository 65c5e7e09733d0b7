package main

import (
	"fmt"
	"os"
	"runtime/pprof"
)

// nextProfile returns the path of the next CPU profile, or "" without -cpuprofile. process names a
// child process, and is empty for this process.
func (e *env) nextProfile(process string) string {
	if e.profile == "" {
		return ""
	}
	return fmt.Sprintf("%s.%s%d", e.profile, process, e.profileCounter.Add(1))
}

// withCPUProfile calls f and writes its CPU profile to path. An empty path disables profiling.
func withCPUProfile(path string, f func() error) error {
	if path == "" {
		return f()
	}
	file, err := os.Create(path)
	if err != nil {
		return err
	}
	defer file.Close()
	if err := pprof.StartCPUProfile(file); err != nil {
		return err
	}
	defer pprof.StopCPUProfile()
	return f()
}
