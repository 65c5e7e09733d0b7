package client

import (
	"cmp"
	"crypto/tls"
	"fmt"
	"log/slog"
	"time"

	"github.com/evtlog/evtlog/internal/storage/replicaapi"
)

// Config configures a [Client]. Addresses and Cluster are required.
type Config struct {
	// Addresses are the nodes, as "host:port". Hosts may be DNS names. Give all of
	// them, so that the client works while some are down.
	Addresses []string
	// Cluster is the name or ID of the cluster that the nodes must belong to. It keeps a wrong
	// address from connecting your streams to another deployment's archive, so give each deployment's
	// cluster its own name.
	Cluster string
	// Token is the cluster's bearer token, which is needed to append, or its admin token, which
	// also allows Remove and Transfer. Leave it empty if the cluster uses no tokens.
	Token string
	// TLS configures every connection, and nil disables TLS. [TLS.Client] builds this value from
	// PEM files.
	TLS *tls.Config

	// Timeout limits a call including all of its retries. For Read, it limits the time without
	// progress. The default is 10 seconds.
	Timeout time.Duration
	// CallTimeout limits one attempt at one node, after which the client tries another node. The
	// default is 3 seconds, or Timeout if that is shorter.
	CallTimeout time.Duration

	// Logger logs each failed attempt at debug level. nil means slog.Default().
	Logger *slog.Logger
}

func (c Config) withDefaults() Config {
	c.Timeout = cmp.Or(c.Timeout, 10*time.Second)
	c.CallTimeout = cmp.Or(c.CallTimeout, min(3*time.Second, c.Timeout))
	if c.Logger == nil {
		c.Logger = slog.Default()
	}
	return c
}

func (c Config) validate() error {
	if len(c.Addresses) == 0 {
		return fmt.Errorf("%w: Addresses must contain at least one archive node", replicaapi.ErrBadRequest)
	}
	for i, a := range c.Addresses {
		if err := replicaapi.CheckHostPort(a); err != nil {
			return fmt.Errorf("invalid Addresses[%d]: %w", i, err)
		}
	}
	if c.Cluster == "" {
		return fmt.Errorf("%w: Cluster is empty; set it to the cluster name with which the nodes were started", replicaapi.ErrBadRequest)
	}
	if c.CallTimeout < 0 || c.Timeout < c.CallTimeout {
		return fmt.Errorf("%w: Timeout (%s) must be at least CallTimeout (%s), and neither may be negative", replicaapi.ErrBadRequest, c.Timeout, c.CallTimeout)
	}
	return nil
}

// TLS contains the paths of the PEM files for mutual TLS, for a node or a client. The zero value
// disables TLS. A renewed certificate takes effect for new connections without a restart, but a
// changed CA file requires a restart.
type TLS struct {
	// Cert and Key are the paths of the certificate chain and its private key. A node's certificate
	// must allow both server and client authentication.
	Cert, Key string
	// CA is the path of the CA certificate that signs the nodes' certificates.
	CA string
	// ClientCA is the path of the CA certificate that signs the clients' certificates. It defaults
	// to CA, and only nodes use it.
	ClientCA string
}

// Client loads the files and returns the value for [Config.TLS], which is nil if t is the zero
// value. It returns an error if a file cannot be read or parsed.
func (t TLS) Client() (*tls.Config, error) {
	if t == (TLS{}) {
		return nil, nil
	}
	roots, err := replicaapi.ReadPool(t.CA)
	if err != nil {
		return nil, err
	}
	conf := &tls.Config{MinVersion: tls.VersionTLS13, RootCAs: roots}
	if t.Cert == "" && t.Key == "" {
		return conf, nil
	}
	cert, err := replicaapi.OpenCertificate(t.Cert, t.Key)
	if err != nil {
		return nil, err
	}
	conf.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return cert.Current(), nil }
	return conf, nil
}
