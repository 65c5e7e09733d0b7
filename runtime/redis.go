package runtime

import (
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"time"
)

// Redis says how to reach Redis. The zero value is a local server without a password. Most
// programs set only URL.
type Redis struct {
	// URL says where Redis is:
	//
	//	redis://[[user]:password@]host[:port][/database]          a server, or any node of a cluster
	//	redis://[[user]:password@]host[:port],host[:port]…        several nodes of a cluster
	//	redis+sentinel://[[user]:password@]host[:port],…/name     the primary that sentinels call name
	//	unix://[[user]:password@]/path/to.sock[?db=n]             a server on this machine
	//
	// rediss instead of redis encrypts. Percent-encode special characters of a password.
	// The parameters are:
	//
	//	password_file=/path   a file with the password, which is read at each connect
	//	ca=/path/to/ca.pem    the authority of the servers' certificates, if the system does not know it
	//	server_name=name      the name in the certificates, if it is not the host; with ca, * accepts any
	//	sentinel_username=…   the login at the sentinels, with sentinel_password=…
	//
	// Default redis://127.0.0.1:6379/0.
	URL string
	// Credentials returns the login for a new connection, in place of the one in the URL: for
	// passwords that rotate, and for short-lived tokens. It is called at each connect, also
	// concurrently, and must return when ctx ends. An error fails that connect only. It does
	// not apply to sentinels.
	Credentials func(ctx context.Context) (user, password string, err error)
	// TLS is used with rediss://. nil verifies the server by the system's roots
	// and the URL's host name.
	TLS *tls.Config
	// ClientName begins the name that each connection gives itself (CLIENT
	// LIST); its role follows, as in "evtlog:writer:shop/orders". What the server
	// rejects in a name becomes '_'. If the server rejects CLIENT, connections
	// have no names. Default "evtlog".
	ClientName string
	// DialTimeout limits dialling, TLS, authentication and naming of one
	// connection together. Default 5 s.
	DialTimeout time.Duration
	// CommandTimeout limits each command, or flush of a pipeline, on top of any
	// time that the command itself may block. Default 5 s.
	CommandTimeout time.Duration
	// PoolSize is the largest number of connections for short commands. Writers,
	// group readers, watchers and subscriptions are not counted. Default 8.
	PoolSize int
	// Dialer makes the network connection. nil dials TCP or a Unix socket.
	Dialer func(ctx context.Context, network, addr string) (net.Conn, error)
	// Logger takes a line for each connection that is dropped. nil means [Config.Logger].
	Logger *slog.Logger
}
