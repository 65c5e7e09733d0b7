package redisconn

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/evtlog/evtlog"
)

// Defaults of Config.
const (
	DefaultURL            = "redis://127.0.0.1:6379/0"
	DefaultClientName     = "evtlog"
	DefaultDialTimeout    = 5 * time.Second
	DefaultCommandTimeout = 5 * time.Second
	DefaultPoolSize       = 8
)

// Config says how to reach Redis. runtime.Redis documents the fields, and is converted to it.
type Config struct {
	URL            string
	Credentials    func(ctx context.Context) (user, password string, err error)
	TLS            *tls.Config
	ClientName     string
	DialTimeout    time.Duration
	CommandTimeout time.Duration
	PoolSize       int
	Dialer         func(ctx context.Context, network, addr string) (net.Conn, error)
	Logger         *slog.Logger
}

func (c Config) withDefaults() Config {
	c.URL, c.ClientName = cmp.Or(c.URL, DefaultURL), cmp.Or(c.ClientName, DefaultClientName)
	c.DialTimeout, c.CommandTimeout = cmp.Or(c.DialTimeout, DefaultDialTimeout), cmp.Or(c.CommandTimeout, DefaultCommandTimeout)
	c.PoolSize, c.Logger = cmp.Or(c.PoolSize, DefaultPoolSize), cmp.Or(c.Logger, slog.Default())
	if c.Dialer == nil {
		c.Dialer = (&net.Dialer{KeepAlive: keepAlive}).DialContext
	}
	return c
}

// Addresses returns the hosts of the URL with their ports, or the path of its socket. Unlike the
// URL they are safe to print. It connects to nothing; the error is the one that Open returns for
// a wrong configuration.
func (c Config) Addresses() ([]string, error) {
	ep, err := c.withDefaults().validate()
	if err == nil {
		_, err = ep.tlsConfig()
	}
	if err == nil && ep.passwordFile != "" {
		_, _, err = urlLogin(c.URL)
	}
	return ep.seeds, err
}

// Location returns the URL without its login, its encryption and its other parameters. It is safe to
// store, and the same for two spellings of a URL. The error is that of a malformed URL.
func (c Config) Location() (string, error) {
	ep, err := parseURL(c.withDefaults().URL)
	if err != nil {
		return "", err
	}
	hosts := strings.Join(slices.Sorted(slices.Values(ep.seeds)), ",")
	switch {
	case ep.network == "unix":
		return fmt.Sprintf("unix://%s?db=%d", hosts, ep.db), nil
	case ep.primary != "":
		return fmt.Sprintf("redis+sentinel://%s/%s/%d", hosts, ep.primary, ep.db), nil
	}
	return fmt.Sprintf("redis://%s/%d", hosts, ep.db), nil
}

// validate checks a Config that has its defaults.
func (c Config) validate() (endpoint, error) {
	switch {
	case c.DialTimeout < time.Millisecond:
		return endpoint{}, &evtlog.ConfigError{Field: "DialTimeout", Reason: c.DialTimeout.String() + " is below 1ms"}
	case c.CommandTimeout < time.Millisecond:
		return endpoint{}, &evtlog.ConfigError{Field: "CommandTimeout", Reason: c.CommandTimeout.String() + " is below 1ms"}
	case c.PoolSize < 0:
		return endpoint{}, &evtlog.ConfigError{Field: "PoolSize", Reason: strconv.Itoa(c.PoolSize) + " is negative"}
	}
	ep, err := parseURL(c.URL)
	if err != nil {
		return endpoint{}, err
	}
	if c.TLS != nil && (ep.caFile != "" || ep.serverName != "") {
		return endpoint{}, &evtlog.ConfigError{Field: "TLS", Reason: "the URL has ca or server_name too", Hint: "set one of them"}
	}
	if c.TLS != nil && !ep.tls {
		return endpoint{}, &evtlog.ConfigError{Field: "TLS", Reason: "it is set but the URL is not rediss://; the connection would be in the clear"}
	}
	return ep, nil
}

// roleName is the name a connection gives itself. Redis rejects spaces and
// everything outside of printable ASCII.
func roleName(base, role string) string {
	name := []byte(base + ":" + role)
	for i, c := range name {
		if c < '!' || c > '~' {
			name[i] = '_'
		}
	}
	return string(name)
}
