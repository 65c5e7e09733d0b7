package replicaapi

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"
)

// CheckPaths rejects PEM text that was given instead of a path, because the error from opening such
// a path would print the private key.
func CheckPaths(paths ...string) error {
	for _, path := range paths {
		if strings.Contains(path, "-----BEGIN") {
			return errors.New("expected the path of a certificate or key, but got PEM text; save the text to a file and specify its path")
		}
	}
	return nil
}

// ReadPool reads the certificates of PEM files. The error wraps ErrBadRequest.
func ReadPool(files ...string) (*x509.CertPool, error) {
	if err := CheckPaths(files...); err != nil {
		return nil, fmt.Errorf("%w: CA file: %w", ErrBadRequest, err)
	}
	pool := x509.NewCertPool()
	for _, file := range files {
		pem, err := os.ReadFile(file)
		if err != nil {
			return nil, fmt.Errorf("%w: cannot read the CA file: %w", ErrBadRequest, err)
		}
		if !pool.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("%w: CA file %s contains no certificate", ErrBadRequest, file)
		}
	}
	return pool, nil
}

// Certificate is a certificate that is read again for each connection, because its
// files may change. It is safe for concurrent use.
type Certificate struct {
	cert, key string

	mu      sync.Mutex
	current *tls.Certificate
	err     error // why the newest files are not in use
}

// OpenCertificate reads a certificate and its key. The error wraps ErrBadRequest.
func OpenCertificate(certFile, keyFile string) (*Certificate, error) {
	if err := CheckPaths(certFile, keyFile); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrBadRequest, err)
	}
	c := &Certificate{cert: certFile, key: keyFile}
	c.Current()
	if c.current == nil {
		return nil, fmt.Errorf("%w: cannot load certificate %s: %w", ErrBadRequest, certFile, c.err)
	}
	return c, nil
}

// Current reloads and returns the certificate. If the files are unreadable or do not match, as
// during a renewal, it returns the last valid certificate.
func (c *Certificate) Current() *tls.Certificate {
	c.mu.Lock()
	defer c.mu.Unlock()
	next, err := tls.LoadX509KeyPair(c.cert, c.key)
	c.err = err
	if err == nil {
		c.current = &next
	}
	return c.current
}

// Check returns when the certificate expires. The error says why a newer file is not
// in use, or that less than a tenth of the certificate's life is left.
func (c *Certificate) Check() (expires time.Time, err error) {
	leaf := c.Current().Leaf
	c.mu.Lock()
	defer c.mu.Unlock()
	expires, err = leaf.NotAfter, c.err
	if err == nil && time.Until(expires) < expires.Sub(leaf.NotBefore)/10 {
		err = fmt.Errorf("the certificate expires at %s", expires.UTC().Format(time.RFC3339))
	}
	return expires, err
}
