package redisconn

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"strings"

	"github.com/evtlog/evtlog"
)

// Login returns the user and the password that a new connection would use now: the result of
// Credentials, or else the login of the URL, whose password_file it reads.
func (c Config) Login(ctx context.Context) (user, password string, err error) {
	if c.Credentials == nil {
		return urlLogin(c.withDefaults().URL)
	}
	if user, password, err = c.Credentials(ctx); err != nil {
		return "", "", fmt.Errorf("redis: %w: Config.Credentials has failed: %w", evtlog.ErrUnavailable, err)
	}
	if user != "" && password == "" { // the connection would be one of the default user
		return "", "", &evtlog.ConfigError{Field: "Credentials", Reason: "it has returned a user without a password"}
	}
	return user, password, nil
}

func urlLogin(url string) (user, password string, err error) {
	ep, err := parseURL(url)
	if err != nil || ep.passwordFile == "" {
		return ep.user, ep.password, err
	}
	text, err := os.ReadFile(ep.passwordFile)
	if err != nil {
		return "", "", &evtlog.ConfigError{Field: "URL", Reason: "its password_file cannot be read: " + err.Error(), Err: err}
	}
	if password = strings.TrimRight(string(text), "\r\n"); password == "" {
		return "", "", badURL("its password_file, " + ep.passwordFile + ", is empty")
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
		return nil, &evtlog.ConfigError{Field: "URL", Reason: "its authority (ca) cannot be read: " + err.Error(), Err: err}
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(pem) {
		return nil, badURL("its authority (ca), " + ep.caFile + ", holds no certificate in PEM form")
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
