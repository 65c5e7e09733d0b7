package replica

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/evtlog/evtlog/archive/replica/client"
)

// testCA signs certificates for tests and keeps all files in one directory.
type testCA struct {
	t    testing.TB
	dir  string
	file string // the CA's certificate
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
}

var bothUsages = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}

func newTestCA(t testing.TB, dir, name string) *testCA {
	t.Helper()
	ca := &testCA{t: t, dir: dir}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: name}, NotAfter: time.Now().Add(time.Hour),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}
	ca.key, ca.cert = ca.make(template, template, nil)
	ca.file = ca.write(name+".pem", "CERTIFICATE", ca.cert.Raw)
	return ca
}

func (ca *testCA) make(template, parent *x509.Certificate, signer *ecdsa.PrivateKey) (*ecdsa.PrivateKey, *x509.Certificate) {
	ca.t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		ca.t.Fatal(err)
	}
	if signer == nil {
		signer = key
	}
	der, err := x509.CreateCertificate(rand.Reader, template, parent, key.Public(), signer)
	if err != nil {
		ca.t.Fatal(err)
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		ca.t.Fatal(err)
	}
	return key, cert
}

func (ca *testCA) write(name, kind string, der []byte) string {
	ca.t.Helper()
	path := filepath.Join(ca.dir, name)
	if err := os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), 0o600); err != nil {
		ca.t.Fatal(err)
	}
	return path
}

// sign writes a certificate for 127.0.0.1 and returns its files. Signing the same
// name again replaces them.
func (ca *testCA) sign(name string, usages ...x509.ExtKeyUsage) client.TLS {
	ca.t.Helper()
	key, cert := ca.make(&x509.Certificate{
		SerialNumber: big.NewInt(time.Now().UnixNano()), Subject: pkix.Name{CommonName: name},
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, NotBefore: time.Now().Add(-time.Minute), NotAfter: time.Now().Add(time.Hour), ExtKeyUsage: usages,
	}, ca.cert, ca.key)
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		ca.t.Fatal(err)
	}
	base := name + "-" + ca.cert.Subject.CommonName
	return client.TLS{Key: ca.write(base+".key", "PRIVATE KEY", der), Cert: ca.write(base+".pem", "CERTIFICATE", cert.Raw), CA: ca.file}
}

// dialConfig returns what a caller with these files dials with. With the zero
// files it shows no certificate.
func dialConfig(t testing.TB, nodes *testCA, files client.TLS) *tls.Config {
	t.Helper()
	files.CA, files.ClientCA = nodes.file, ""
	conf, err := files.Client()
	if err != nil {
		t.Fatal(err)
	}
	return conf
}
