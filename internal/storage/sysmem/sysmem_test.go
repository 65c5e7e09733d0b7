package sysmem

import (
	"runtime/debug"
	"testing"
	"testing/fstest"
)

// This test changes the whole process, so it is not parallel.
func TestLimitHonoursGOMEMLIMIT(t *testing.T) {
	previous := debug.SetMemoryLimit(128 << 20)
	defer debug.SetMemoryLimit(previous)
	if got := Limit(); got != 128<<20 {
		t.Errorf("the limit is %d bytes, want %d", got, 128<<20)
	}
}

func TestMemoryOf(t *testing.T) {
	const machine = "MemTotal:        2048 kB\nMemFree:  1 kB\n"
	for name, c := range map[string]struct {
		files map[string]string
		want  int64
	}{
		"no /proc":       {nil, assumedMemory},
		"a machine":      {map[string]string{"proc/meminfo": machine, "sys/fs/cgroup/memory.max": "max\n"}, 2 << 20},
		"a container":    {map[string]string{"proc/meminfo": machine, "proc/self/cgroup": "0::/\n", "sys/fs/cgroup/memory.max": "1000\n"}, 1000},
		"cgroup v1":      {map[string]string{"proc/meminfo": machine, "sys/fs/cgroup/memory/memory.limit_in_bytes": "9223372036854771712\n"}, 2 << 20},
		"a v1 service":   {map[string]string{"proc/self/cgroup": "4:memory:/a\n0::/\n", "sys/fs/cgroup/memory/a/memory.limit_in_bytes": "700\n"}, 700},
		"a parent slice": {map[string]string{"proc/self/cgroup": "0::/a/b\n", "sys/fs/cgroup/a/b/memory.max": "max\n", "sys/fs/cgroup/a/memory.max": "500\n"}, 500},
	} {
		root := fstest.MapFS{}
		for path, text := range c.files {
			root[path] = &fstest.MapFile{Data: []byte(text)}
		}
		if got := memoryOf(root); got != c.want {
			t.Errorf("%s: %d bytes, want %d", name, got, c.want)
		}
	}
}
