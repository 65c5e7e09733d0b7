package redistest

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"

	"github.com/evtlog/evtlog/internal/demo/devredis"
)

// OnInProcessRedis reports whether EVTLOG_REDIS_SERVER chooses the in-process Redis.
func OnInProcessRedis() bool { return devredis.Binary() == devredis.InProcess }

// serverProgram returns the path of the chosen server, which accepts the arguments of redis-server.
func serverProgram() (string, error) {
	if OnInProcessRedis() {
		return buildMemserver()
	}
	return exec.LookPath(devredis.Binary())
}

// buildMemserver builds the command memserver, a tool in go.mod, and returns its path in Go's build cache.
var buildMemserver = sync.OnceValues(func() (string, error) {
	cmd := exec.Command("go", "tool", "-n", "memserver")
	cmd.Stderr = os.Stderr
	path, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("cannot build memserver: %w", err)
	}
	return strings.TrimSpace(string(path)), nil
})
