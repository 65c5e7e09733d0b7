package redisconn

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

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
	return fmt.Sprintf("redis: redis %s at %s is not supported: %s", e.Version, e.Addr, e.Reason)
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

// Info is the text of a reply to INFO.
type Info string

// InfoOf returns the text of reply, "" for a rejection.
func InfoOf(reply any) Info {
	text, _ := redis.String(reply, nil)
	return Info(text)
}

// Field returns the value of one line, or "".
func (i Info) Field(name string) string {
	for line := range strings.Lines(string(i)) {
		if value, ok := strings.CutPrefix(line, name+":"); ok {
			return strings.TrimSpace(value)
		}
	}
	return ""
}

// Version returns the server's version, for people to read.
func (i Info) Version() string {
	if v := i.Field("valkey_version"); v != "" {
		return "Valkey " + v
	}
	return i.Field("redis_version")
}

// Mode returns "standalone" or "cluster". Valkey has its own name for the field.
func (i Info) Mode() string { return cmp.Or(i.Field("redis_mode"), i.Field("server_mode")) }
