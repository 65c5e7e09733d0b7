package replicaapi

import (
	"crypto/rand"
	"fmt"
	"net"
	"strings"

	"github.com/evtlog/evtlog/internal/codec/redact"
)

// HeaderCluster is the HTTP header in which a request or response names its sender's cluster.
const HeaderCluster = "Evtlog-Cluster"

// AnyCluster makes a client accept the first cluster that replies, and reject all others from then on.
// It is meant for the commands that manage nodes. Do not give such a client to a runtime.
const AnyCluster = "*"

// randomLen is the length of the random suffix of a cluster or member ID.
const randomLen = 10

// NewID returns a unique ID for a cluster or member, consisting of its name and a random suffix.
func NewID(name string) string { return name + "-" + strings.ToLower(rand.Text()[:randomLen]) }

// SameCluster reports whether a and b can mean the same cluster. Each is the ID
// of a cluster ("prod-x2k4m7qa5b"), its configured name ("prod"), or "" for any.
func SameCluster(a, b string) bool {
	return a == "" || b == "" || a == b || Name(a) == b || a == Name(b)
}

// Name returns the configured name that a cluster or member id begins with.
func Name(id string) string {
	if n := len(id) - randomLen - 1; n > 0 && id[n] == '-' {
		return id[:n]
	}
	return id
}

// CheckHostPort returns an error wrapping ErrBadRequest unless s is a "host:port" that others can
// dial.
func CheckHostPort(s string) error {
	if strings.ContainsAny(s, "@/") {
		return fmt.Errorf("%w: address %q must be host:port; omit the scheme, credentials and path", ErrBadRequest, redact.URLs(s))
	}
	host, port, err := net.SplitHostPort(s)
	if err != nil {
		return fmt.Errorf("%w: address %q must be host:port: %w", ErrBadRequest, s, err)
	}
	if ip := net.ParseIP(host); host == "" || ip != nil && ip.IsUnspecified() {
		return fmt.Errorf("%w: other hosts cannot connect to address %q; specify a host name or IP address", ErrBadRequest, s)
	}
	if port == "" || port == "0" {
		return fmt.Errorf("%w: address %q must include a port", ErrBadRequest, s)
	}
	return nil
}

// IsLoopback reports whether a listen address is reachable only from this host. Names other than
// localhost are not resolved.
func IsLoopback(listen string) bool {
	host, _, err := net.SplitHostPort(listen)
	if err != nil {
		return false
	}
	ip := net.ParseIP(host)
	return host == "localhost" || ip != nil && ip.IsLoopback()
}
