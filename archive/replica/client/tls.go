package client

import (
	"crypto/tls"

	"github.com/evtlog/evtlog/internal/replica/api"
)

// TLS names the PEM files of a node or a client. The zero value means cleartext.
// A changed certificate is used from the next connection on, without a restart;
// changed CA files need one.
type TLS struct {
	// Cert and Key are the certificate, with its chain, and its private key. That
	// of a node needs both usages, server and client authentication.
	Cert, Key string
	// CA signs the certificates of the nodes.
	CA string
	// ClientCA signs the certificates of clients. Empty means CA. Only nodes use it.
	ClientCA string
}

// Client returns the value for [Config.TLS], nil for cleartext. The error names the file.
func (t TLS) Client() (*tls.Config, error) {
	if t == (TLS{}) {
		return nil, nil
	}
	roots, err := api.ReadPool(t.CA)
	if err != nil {
		return nil, err
	}
	conf := &tls.Config{MinVersion: tls.VersionTLS13, RootCAs: roots}
	if t.Cert == "" && t.Key == "" {
		return conf, nil
	}
	cert, err := api.OpenCertificate(t.Cert, t.Key)
	if err != nil {
		return nil, err
	}
	conf.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return cert.Current(), nil }
	return conf, nil
}
