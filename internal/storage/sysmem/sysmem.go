// Package sysmem finds out how much memory this process may use, so that caches and buffers can be sized to fit.
package sysmem

import (
	"io/fs"
	"os"
	"path"
	"regexp"
	"runtime/debug"
	"strconv"
	"strings"
)

// assumedMemory is used on a system without /proc.
const assumedMemory = 8 << 30

// Limit returns the lowest of the machine's memory, the limits of the process's control groups and
// GOMEMLIMIT, in bytes. Outside Linux, it assumes a machine with 8 GiB.
func Limit() int64 {
	goLimit := debug.SetMemoryLimit(-1) // only reads GOMEMLIMIT
	return min(memoryOf(os.DirFS("/")), goLimit)
}

var (
	memTotal   = regexp.MustCompile(`MemTotal: +(\d+) kB`)
	ownGroup   = regexp.MustCompile(`(?m)^0::(/.*)$`)
	ownGroupV1 = regexp.MustCompile(`(?m)^\d+:memory:(/.*)$`)
)

// memoryOf returns the lowest of the machine's memory and the process's cgroup limits, in bytes. It
// reads /proc and /sys below root.
func memoryOf(root fs.FS) int64 {
	bytes := int64(assumedMemory)
	if kB, err := strconv.ParseInt(find(root, "proc/meminfo", memTotal), 10, 64); err == nil {
		bytes = kB << 10
	}
	v2 := limitFiles("sys/fs/cgroup", find(root, "proc/self/cgroup", ownGroup), "memory.max")
	v1 := limitFiles("sys/fs/cgroup/memory", find(root, "proc/self/cgroup", ownGroupV1), "memory.limit_in_bytes")
	for _, file := range append(v2, v1...) {
		text, _ := fs.ReadFile(root, file) // most of them do not exist
		if limit, err := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64); err == nil {
			bytes = min(bytes, limit)
		}
	}
	return bytes
}

// limitFiles returns the paths that may contain the memory limit of a cgroup or of its ancestors.
func limitFiles(mount, group, name string) []string {
	files := []string{path.Join(mount, name)} // a container sees its own limit at the mount point
	for ; len(group) > 1; group = path.Dir(group) {
		files = append(files, path.Join(mount, group, name))
	}
	return files
}

// find returns the first submatch of a pattern in a file, or "".
func find(root fs.FS, file string, pattern *regexp.Regexp) string {
	text, _ := fs.ReadFile(root, file)
	match := pattern.FindSubmatch(text)
	if match == nil {
		return ""
	}
	return string(match[1])
}
