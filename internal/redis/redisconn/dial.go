package redisconn

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog"
)

// keepAlive is the interval of the TCP keep-alives that detect a dead peer on an idle connection.
const keepAlive = 30 * time.Second

// dial makes a connection to a server, within ctx and DialTimeout. It logs in and selects the database.
func (c *Client) dial(ctx context.Context, addr, user, password string, db int) (*Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, c.cfg.DialTimeout)
	defer cancel()
	raw, err := c.dialSocket(ctx, c.ep.network, addr)
	if err != nil {
		if deadline, _ := ctx.Deadline(); !time.Now().Before(deadline) {
			<-ctx.Done() // the socket has the same deadline, and can notice it first
		}
		if ctx.Err() != nil {
			err = context.Cause(ctx)
		}
		return nil, &ConnError{Op: opConnect, Addr: addr, Err: err}
	}
	conn := &Conn{Op: opConnect, Addr: addr, client: c, socket: socket{Conn: raw, in: Scanner{Source: raw, spares: c.spares}}}
	conn.redigo = redis.NewConn(&conn.socket, 0, 0)
	if err := conn.Within(ctx, func() error { return conn.login(user, password, db) }); err != nil {
		_ = conn.Close()
		return nil, err
	}
	return conn, nil
}

func (c *Conn) login(user, password string, db int) (err error) {
	if user != "" && password != "" {
		_, err = c.Do("AUTH", user, password)
	} else if password != "" {
		_, err = c.Do("AUTH", password)
	}
	// Mask the password, because a server echoes the arguments of an unknown command. WRONGPASS is
	// exempt: its text is fixed, so masking a part of that text would reveal the password.
	if e, ok := errors.AsType[*ServerError](err); ok && !strings.HasPrefix(e.Message, "WRONGPASS") {
		e.Message = strings.ReplaceAll(e.Message, password, "***")
	}
	if err == nil && db != 0 {
		_, err = c.Do("SELECT", db)
	}
	return err
}

// dialServer connects to a server that holds streams, with the current credentials. role becomes
// part of the connection's name. Hosted servers may reject the name, which is not an error.
func (c *Client) dialServer(ctx context.Context, addr, role string) (*Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, c.cfg.DialTimeout)
	defer cancel()
	user, password, err := c.cfg.Login(ctx)
	if err != nil {
		return nil, err
	}
	conn, err := c.dial(ctx, addr, user, password, c.ep.db)
	if err != nil {
		return nil, err
	}
	if _, err := conn.doOptional(ctx, "CLIENT", "SETNAME", roleName(c.cfg.ClientName, role)); err != nil {
		return nil, err
	}
	return conn, nil
}

// dialSocket connects, and performs the TLS handshake for rediss. TLS is set up here rather than by
// redigo, so that [socket] sees plaintext.
func (c *Client) dialSocket(ctx context.Context, network, addr string) (net.Conn, error) {
	socket, err := c.cfg.Dialer(ctx, network, addr)
	if err != nil {
		return socket, err
	}
	if !c.ep.tls {
		return socket, nil
	}
	cfg := c.cfg.TLS.Clone()
	if cfg.ServerName == "" {
		cfg.ServerName, _, _ = net.SplitHostPort(addr)
	}
	conn := tls.Client(socket, cfg)
	if err := conn.HandshakeContext(ctx); err != nil {
		_ = socket.Close()
		return nil, err
	}
	return conn, nil
}

// connect opens a tracked connection. If such a connection breaks, the topology is refreshed, and
// if its server is replaced, the connection is closed.
func (c *Client) connect(ctx context.Context, addr, role string) (*Conn, error) {
	conn, err := c.dialServer(ctx, addr, role)
	if err != nil {
		if !errors.Is(ctx.Err(), context.Canceled) {
			c.connectionLost(addr, "")
		}
		return nil, err
	}
	conn.tracked = true
	c.conns.Store(conn, nil)
	return conn, nil
}

// connectionLost invalidates the pool and the topology after a connection to addr has ended.
// rejection is the error reply that ended it, if any. The result reports whether another server may
// own the key now.
func (c *Client) connectionLost(addr, rejection string) (redirected bool) {
	c.topology.invalidate(addr, rejection)
	c.pool(addr).generation.Add(1)
	return !c.topology.isSingle()
}

// disconnect closes every connection to a server that was replaced, because that server may still
// accept writes that would then be lost.
func (c *Client) disconnect(addr string) {
	c.pool(addr).generation.Add(1)
	for key := range c.conns.Range {
		if conn := key.(*Conn); conn.Addr == addr {
			_ = conn.socket.Close()
		}
	}
}

// Login returns the credentials for a new connection. They come from Credentials if it is set, and
// otherwise from the URL or its password_file.
func (c Config) Login(ctx context.Context) (user, password string, err error) {
	if c.Credentials == nil {
		return urlLogin(c.withDefaults().URL)
	}
	user, password, err = c.Credentials(ctx)
	if err != nil {
		return "", "", fmt.Errorf("%w: the Credentials function failed: %w", evtlog.ErrUnavailable, err)
	}
	if user != "" && password == "" { // Redis would silently use the default user
		return "", "", &evtlog.ConfigError{Field: "Credentials", Reason: "the function returned a user without a password"}
	}
	return user, password, nil
}

func urlLogin(url string) (user, password string, err error) {
	ep, err := parseURL(url)
	if err != nil {
		return ep.user, ep.password, err
	}
	if ep.passwordFile == "" {
		return ep.user, ep.password, nil
	}
	text, err := os.ReadFile(ep.passwordFile)
	if err != nil {
		return "", "", &evtlog.ConfigError{Field: "URL", Reason: "cannot read password_file: " + err.Error(), Err: err}
	}
	password = strings.TrimRight(string(text), "\r\n")
	if password == "" {
		return "", "", badURL("password_file " + ep.passwordFile + " is empty")
	}
	return ep.user, password, nil
}

// anyServerName is the server_name that accepts every certificate of the URL's authority.
const anyServerName = "*"

// tlsConfig returns the configuration that the parameters ca and server_name describe.
func (ep endpoint) tlsConfig() (*tls.Config, error) {
	if ep.caFile == "" {
		return &tls.Config{ServerName: ep.serverName}, nil
	}
	pem, err := os.ReadFile(ep.caFile)
	if err != nil {
		return nil, &evtlog.ConfigError{Field: "URL", Reason: "cannot read the ca file: " + err.Error(), Err: err}
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(pem) {
		return nil, badURL("ca file " + ep.caFile + " contains no PEM certificate")
	}
	if ep.serverName != anyServerName {
		return &tls.Config{RootCAs: roots, ServerName: ep.serverName}, nil
	}
	// crypto/tls cannot skip only the check of the name, so the chain is verified here.
	return &tls.Config{InsecureSkipVerify: true, VerifyConnection: func(state tls.ConnectionState) error {
		options := x509.VerifyOptions{Roots: roots, Intermediates: x509.NewCertPool()}
		for _, cert := range state.PeerCertificates[1:] {
			options.Intermediates.AddCert(cert)
		}
		_, err := state.PeerCertificates[0].Verify(options)
		return err
	}}, nil
}

// VersionError is returned when the server's version is not supported. Upgrade the server.
type VersionError struct {
	// Version is the server's version, and Reason explains why it is not supported.
	Version, Reason string
	// Addr is the server's address.
	Addr string
}

// Error implements error.
func (e *VersionError) Error() string {
	return fmt.Sprintf("Redis %s at %s is not supported: %s", e.Version, e.Addr, e.Reason)
}

// checkVersion rejects versions before 7.0.5. A server that does not report its version passes.
func checkVersion(text string) (reason string, ok bool) {
	v := make([]int, 3) // missing parts read as 0
	if n, _ := fmt.Sscanf(text, "%d.%d.%d", &v[0], &v[1], &v[2]); n == 0 || slices.Compare(v, []int{7, 0, 5}) >= 0 {
		return "", true
	}
	reason = "the version is too old"
	if v[0] == 7 {
		reason = "XAUTOCLAIM on trimmed records corrupts the server's memory (CVE-2022-31144, CVE-2022-35951)"
	}
	return reason + "; upgrade to Redis 7.0.5 or later, or to Valkey", false
}

// Info is the text of a reply to INFO.
type Info string

// InfoOf converts a reply to INFO. It returns "" if the reply is not a string.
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
