package redisconn

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/evtlog/evtlog"
)

// InProcessURL is the URL of a server that has no address, and that only Config.Dialer can reach.
const InProcessURL = "in-process://"

// These are the defaults of the fields of [Config].
const (
	DefaultURL            = "redis://127.0.0.1:6379/0"
	DefaultClientName     = "evtlog"
	DefaultDialTimeout    = 5 * time.Second
	DefaultCommandTimeout = 5 * time.Second
	DefaultPoolSize       = 8
)

// Config describes how to connect to Redis. The public type runtime.Redis has the same fields, and
// documents them.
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
	c.URL = cmp.Or(c.URL, DefaultURL)
	c.ClientName = cmp.Or(c.ClientName, DefaultClientName)
	c.DialTimeout = cmp.Or(c.DialTimeout, DefaultDialTimeout)
	c.CommandTimeout = cmp.Or(c.CommandTimeout, DefaultCommandTimeout)
	c.PoolSize = cmp.Or(c.PoolSize, DefaultPoolSize)
	c.Logger = cmp.Or(c.Logger, slog.Default())
	if c.Dialer == nil {
		c.Dialer = (&net.Dialer{KeepAlive: keepAlive}).DialContext
	}
	return c
}

// Addresses validates the configuration without connecting, and returns the URL's host:port pairs
// or socket path. Unlike the URL, they contain no credentials and are safe to print.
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

// Location returns a canonical form of the URL without credentials, TLS or other parameters, so
// that it can be stored and compared. It fails if the URL is malformed.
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

// validate checks a Config whose defaults have been applied, and parses its URL.
func (c Config) validate() (endpoint, error) {
	switch {
	case c.DialTimeout < time.Millisecond:
		return endpoint{}, &evtlog.ConfigError{Field: "DialTimeout", Value: c.DialTimeout.String(), Reason: "must be at least 1ms"}
	case c.CommandTimeout < time.Millisecond:
		return endpoint{}, &evtlog.ConfigError{Field: "CommandTimeout", Value: c.CommandTimeout.String(), Reason: "must be at least 1ms"}
	case c.PoolSize < 0:
		return endpoint{}, &evtlog.ConfigError{Field: "PoolSize", Value: strconv.Itoa(c.PoolSize), Reason: "must not be negative"}
	}
	ep, err := parseURL(c.URL)
	if err != nil {
		return endpoint{}, err
	}
	if c.TLS != nil && (ep.caFile != "" || ep.serverName != "") {
		return endpoint{}, &evtlog.ConfigError{Field: "TLS", Reason: "cannot be combined with ca or server_name in the URL", Hint: "remove one of them"}
	}
	if c.TLS != nil && !ep.tls {
		return endpoint{}, &evtlog.ConfigError{Field: "TLS", Reason: "the URL selects an unencrypted connection; use rediss://"}
	}
	return ep, nil
}

// roleName returns the name for CLIENT SETNAME. It replaces spaces and unprintable characters,
// which Redis rejects.
func roleName(base, role string) string {
	name := []byte(base + ":" + role)
	for i, c := range name {
		if c < '!' || c > '~' {
			name[i] = '_'
		}
	}
	return string(name)
}

// endpoint is a parsed URL.
type endpoint struct {
	// network is passed to the dialer.
	network string
	// seeds are the addresses in the URL: one server, some nodes of a cluster, or
	// sentinels.
	seeds []string
	// primary is the name by which sentinels know the server, "" without sentinels.
	primary string
	// cluster is true if the URL says that the seeds are nodes of a cluster.
	cluster        bool
	user, password string
	// sentinelUser and sentinelPassword are the login at the sentinels.
	sentinelUser, sentinelPassword string
	db                             int
	tls                            bool
	// caFile is the path of the CA certificate. If it is empty, the system's roots are used.
	caFile string
	// serverName is the name that the servers' certificates must have, "" for the host.
	serverName string
	// passwordFile holds the password, if the URL does not.
	passwordFile string
}

// parseURL parses Config.URL. Its [*evtlog.ConfigError] never quotes the URL, because any part of a
// malformed URL might contain the password.
func parseURL(raw string) (endpoint, error) {
	if !strings.Contains(raw, "://") {
		return endpoint{}, badURL("the scheme is missing; use the form redis://host:port/database")
	}
	if raw == InProcessURL {
		return endpoint{network: "pipe", seeds: []string{inProcessAddr}}, nil
	}
	raw, hosts := cutHosts(raw)
	u, err := url.Parse(raw)
	isValid := err == nil && u.Opaque == ""
	if !isValid {
		// url's own error quotes the whole URL, password included.
		return endpoint{}, badURL("cannot parse the URL; use percent-encoding for special characters in the password")
	}
	var ep endpoint
	switch u.Scheme {
	case "redis", "rediss":
		ep, err = parseServers(u, hosts)
	case "redis+cluster", "rediss+cluster":
		ep, err = parseServers(u, hosts)
		ep.cluster = true
	case "redis+sentinel", "rediss+sentinel":
		ep, err = parseSentinels(u, hosts)
	case "unix":
		ep, err = parseUnix(u)
	default:
		err = badURL("the scheme must be redis, redis+cluster, redis+sentinel, their rediss (TLS) variants, or unix")
	}
	if err != nil {
		return endpoint{}, err
	}
	if u.Fragment != "" {
		return endpoint{}, badURL("must not contain a fragment; use percent-encoding for '#' in the password")
	}
	query := u.Query()
	ep.caFile = query.Get("ca")
	ep.serverName = query.Get("server_name")
	ep.passwordFile = query.Get("password_file")
	ep.user, ep.password, err = parseUser(u.User, ep.passwordFile != "")
	if err != nil {
		return endpoint{}, err
	}
	return ep, nil
}

// cutHosts removes all hosts but the first from a URL, because url.Parse accepts only one.
func cutHosts(raw string) (single string, more []string) {
	scheme, rest, _ := strings.Cut(raw, "://")
	end := strings.IndexAny(rest, "/?#")
	if end < 0 {
		end = len(rest)
	}
	at := strings.LastIndexByte(rest[:end], '@') + 1
	first, others, listed := strings.Cut(rest[at:end], ",")
	if listed {
		more = strings.Split(others, ",")
	}
	return scheme + "://" + rest[:at] + first + rest[end:], more
}

func parseServers(u *url.URL, more []string) (endpoint, error) {
	if err := checkParameters(u, "password_file", "ca", "server_name"); err != nil {
		return endpoint{}, err
	}
	db, err := parseDB(strings.TrimPrefix(u.Path, "/"))
	if err != nil {
		return endpoint{}, err
	}
	seeds := addresses(u.Host, more, "6379")
	return endpoint{network: "tcp", seeds: seeds, cluster: len(seeds) > 1, db: db, tls: strings.HasPrefix(u.Scheme, "rediss")}, nil
}

// checkParameters rejects parameters that are not in the list.
func checkParameters(u *url.URL, known ...string) error {
	query, err := url.ParseQuery(u.RawQuery) // URL.Query would drop a malformed parameter
	isValid := err == nil && !u.ForceQuery
	if !isValid {
		return badURL("cannot parse the query parameters; join them with &, and use percent-encoding for special characters in the password")
	}
	for name, values := range query {
		if !slices.Contains(known, name) {
			return badURL("the only supported parameters are " + strings.Join(known, ", ") + "; use percent-encoding for '?' in the password")
		}
		if len(values) > 1 || values[0] == "" {
			return badURL("parameter " + name + " must have exactly one non-empty value")
		}
	}
	if (query.Has("ca") || query.Has("server_name")) && !strings.HasPrefix(u.Scheme, "rediss") {
		return badURL("ca and server_name require TLS; use the rediss scheme")
	}
	if query.Get("server_name") == anyServerName && query.Get("ca") == "" {
		return badURL("server_name=* requires a CA certificate; add ca=/path/to/ca.pem")
	}
	return nil
}

// parseSentinels parses sentinel[,sentinel…]/name[/database]. The sentinels' credentials are query
// parameters, because the URL's user and password are for the Redis server.
func parseSentinels(u *url.URL, more []string) (endpoint, error) {
	primary, database, _ := strings.Cut(strings.TrimPrefix(u.Path, "/"), "/")
	if primary == "" {
		return endpoint{}, badURL("the name of the primary is missing; use the form redis+sentinel://host1,host2/mymaster")
	}
	if err := checkParameters(u, "password_file", "ca", "server_name", "sentinel_username", "sentinel_password"); err != nil {
		return endpoint{}, err
	}
	db, err := parseDB(database)
	if err != nil {
		return endpoint{}, err
	}
	return endpoint{
		network: "tcp", seeds: addresses(u.Host, more, "26379"), primary: primary, db: db, tls: strings.HasPrefix(u.Scheme, "rediss"),
		sentinelUser: u.Query().Get("sentinel_username"), sentinelPassword: u.Query().Get("sentinel_password"),
	}, nil
}

func addresses(first string, more []string, defaultPort string) []string {
	list := make([]string, 0, 1+len(more))
	for _, hostPort := range append([]string{first}, more...) {
		u := url.URL{Host: hostPort}
		list = append(list, net.JoinHostPort(cmp.Or(u.Hostname(), "127.0.0.1"), cmp.Or(u.Port(), defaultPort)))
	}
	return list
}

func parseUnix(u *url.URL) (endpoint, error) {
	if u.Host != "" || u.Path == "" {
		return endpoint{}, badURL("a Unix socket must have the form unix:///absolute/path.sock")
	}
	if err := checkParameters(u, "password_file", "db"); err != nil {
		return endpoint{}, err
	}
	db, err := parseDB(u.Query().Get("db"))
	if err != nil {
		return endpoint{}, err
	}
	return endpoint{network: "unix", seeds: []string{u.Path}, db: db}, nil
}

func parseDB(s string) (int, error) {
	if s == "" {
		return 0, nil
	}
	db, err := strconv.ParseUint(s, 10, 31)
	if err != nil {
		return 0, badURL("the path must be a database number; use percent-encoding for '/' in the password")
	}
	return int(db), nil
}

// parseUser returns the login of a URL. It rejects a user without a password, who would be
// logged in as the default user.
func parseUser(info *url.Userinfo, hasFile bool) (user, password string, err error) {
	if info == nil {
		return "", "", nil
	}
	password, _ = info.Password()
	if password != "" && hasFile {
		return "", "", badURL("a password cannot be combined with password_file; remove one of them")
	}
	if password == "" && !hasFile {
		return "", "", badURL("a user requires a password; use user:password@ or :password@")
	}
	return info.Username(), password, nil
}

func badURL(reason string) error { return &evtlog.ConfigError{Field: "URL", Reason: reason} }
