package redislog

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/gomodule/redigo/redis"
)

// VersionError says that the server's version is known not to work. Upgrade the
// server.
type VersionError struct {
	// Version is the server's, Reason what is wrong with it.
	Version, Reason string
	// Addr is the server's address.
	Addr string
}

// Error implements error.
func (e *VersionError) Error() string {
	return fmt.Sprintf("redislog: redis %s at %s is not supported: %s", e.Version, e.Addr, e.Reason)
}

// checkVersion rejects versions before 7.0.5. A server that does not report its version passes.
func checkVersion(text string) (reason string, ok bool) {
	v := make([]int, 3) // missing parts read as 0
	if n, _ := fmt.Sscanf(text, "%d.%d.%d", &v[0], &v[1], &v[2]); n == 0 || slices.Compare(v, []int{7, 0, 5}) >= 0 {
		return "", true
	}
	reason = "upgrade to Redis 7.0.5 or later, or to Valkey"
	if v[0] == 7 {
		reason = "XAUTOCLAIM over trimmed entries corrupts its memory (CVE-2022-31144, CVE-2022-35951); " + reason
	}
	return reason, false
}

// closeIfUnsupported closes the connection and returns a *VersionError if the server is too old.
// Each connection of the pool is checked, because a failover can lead to another version.
func (w *wire) closeIfUnsupported(ctx context.Context) error {
	info, err := redis.String(w.ask(ctx, "INFO", "server")) // a hosted server may reject it
	if w.err != nil {
		return cmp.Or(err, w.err)
	}
	version := infoField(info, "redis_version") // Valkey reports the version that it is compatible with
	if reason, ok := checkVersion(version); !ok {
		_ = w.close()
		return &VersionError{Version: version, Reason: reason, Addr: w.addr}
	}
	return nil
}

// versionOf returns the version in the reply to INFO server, for people to read.
func versionOf(info string) string {
	if v := infoField(info, "valkey_version"); v != "" {
		return "Valkey " + v
	}
	return infoField(info, "redis_version")
}

// modeOf returns the mode in the reply to INFO server. Valkey has its own name for the field.
func modeOf(info string) string {
	return cmp.Or(infoField(info, "redis_mode"), infoField(info, "server_mode"))
}
