package replica

import (
	"cmp"
	"crypto/subtle"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"slices"

	"github.com/evtlog/evtlog/archive/replica/client"
	"github.com/evtlog/evtlog/internal/storage/replicaapi"
	pb "github.com/evtlog/evtlog/internal/storage/replicapb"
)

// accessLevel is the kind of credential that an RPC requires.
type accessLevel uint8

const (
	// clientAccess requires a certificate signed by the clients' CA or the nodes' CA.
	clientAccess accessLevel = iota
	// appendAccess also requires the token.
	appendAccess
	// adminAccess also requires the admin token.
	adminAccess
	// nodeAccess requires a node's certificate.
	nodeAccess
)

// requiredAccess lists the level of each RPC. Without TLS, certificates are not checked. The health
// probes and Config.Handlers are public, and are not listed.
var requiredAccess = map[string]accessLevel{
	pb.ArchiveServiceReadProcedure:      clientAccess,
	pb.ArchiveServiceWatermarkProcedure: clientAccess,
	pb.ArchiveServiceStatusProcedure:    clientAccess,
	pb.ArchiveServiceVerifyProcedure:    clientAccess,
	pb.ArchiveServiceSpansProcedure:     clientAccess,
	pb.ArchiveServiceKeysProcedure:      clientAccess,
	pb.ArchiveServiceCountProcedure:     clientAccess,
	pb.ArchiveServiceDropProcedure:      appendAccess,
	pb.ArchiveServiceAppendProcedure:    appendAccess,
	pb.ArchiveServiceRemoveProcedure:    adminAccess,
	pb.ArchiveServiceTransferProcedure:  adminAccess,
	pb.ArchiveServiceJoinProcedure:      nodeAccess,
	pb.ArchiveServiceEntryProcedure:     nodeAccess,
	raftPath:                            nodeAccess,
}

// access decides who may make a call.
type access struct {
	// nodes is the CA of the nodes' certificates, nil without TLS.
	nodes *x509.CertPool
	// token and admin are Config.Token and Config.AdminToken.
	token, admin string
}

// check returns nil if the caller may make the call, else an error that wraps
// replicaapi.ErrDenied and never holds a token.
func (a access) check(call string, conn *tls.ConnectionState, authorization string) error {
	n, ok := requiredAccess[call]
	if !ok {
		return fmt.Errorf("%w: unknown archive call %s", replicaapi.ErrDenied, call)
	}
	if !a.isClient(conn) {
		return fmt.Errorf("%w: a client certificate is required", replicaapi.ErrDenied)
	}
	if n == nodeAccess && a.nodes != nil && !isNode(conn, a.nodes) {
		return fmt.Errorf("%w: this call requires a node certificate, and %q is not one", replicaapi.ErrDenied, conn.PeerCertificates[0].Subject.CommonName)
	}
	admin := cmp.Or(a.admin, a.token)
	switch {
	case n == appendAccess && a.token != "" && !hasToken(authorization, a.token) && !hasToken(authorization, admin):
		return fmt.Errorf("%w: the archive cluster's token is missing or wrong; set EVTLOG_ARCHIVE_TOKEN (Config.Token in Go)", replicaapi.ErrDenied)
	case n == adminAccess && admin != "" && !hasToken(authorization, admin):
		return fmt.Errorf("%w: the archive cluster's admin token is missing or wrong; set EVTLOG_ARCHIVE_ADMIN_TOKEN (Config.Token in Go)", replicaapi.ErrDenied)
	}
	return nil
}

// isClient reports whether the caller has clientAccess, which everyone has without TLS.
func (a access) isClient(conn *tls.ConnectionState) bool {
	return a.nodes == nil || conn != nil && len(conn.VerifiedChains) > 0
}

// hasToken compares an Authorization header with a token in constant time.
func hasToken(authorization, token string) bool {
	return subtle.ConstantTimeCompare([]byte(authorization), []byte("Bearer "+token)) == 1
}

// isNode reports whether the peer's certificate was signed by the nodes' CA and explicitly allows
// server authentication. Verify alone would also accept a certificate with no usage or any usage.
func isNode(conn *tls.ConnectionState, nodes *x509.CertPool) bool {
	if !slices.Contains(conn.PeerCertificates[0].ExtKeyUsage, x509.ExtKeyUsageServerAuth) {
		return false
	}
	intermediates := x509.NewCertPool()
	for _, c := range conn.PeerCertificates[1:] {
		intermediates.AddCert(c)
	}
	_, err := conn.PeerCertificates[0].Verify(x509.VerifyOptions{
		Roots: nodes, Intermediates: intermediates, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	})
	return err == nil
}

// credentials are the TLS settings of a node. All fields are nil without TLS.
type credentials struct {
	cert *replicaapi.Certificate
	// nodes is the CA of the nodes.
	nodes *x509.CertPool
	// serve is for the node's port, dial for connections to other nodes.
	serve, dial *tls.Config
}

// loadCredentials reads the files. Errors wrap replicaapi.ErrBadRequest.
func loadCredentials(files client.TLS) (credentials, error) {
	if files == (client.TLS{}) {
		return credentials{}, nil
	}
	cert, err := replicaapi.OpenCertificate(files.Cert, files.Key)
	if err != nil {
		return credentials{}, err
	}
	leaf := cert.Current().Leaf
	for _, usage := range []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth} {
		if !slices.Contains(leaf.ExtKeyUsage, usage) {
			return credentials{}, fmt.Errorf("%w: node certificate %s must allow both server and client authentication", replicaapi.ErrBadRequest, files.Cert)
		}
	}
	nodes, err := replicaapi.ReadPool(files.CA)
	if err != nil {
		return credentials{}, err
	}
	callers, err := replicaapi.ReadPool(files.CA, cmp.Or(files.ClientCA, files.CA))
	if err != nil {
		return credentials{}, err
	}
	dial, err := files.Client()
	if err != nil {
		return credentials{}, err
	}
	return credentials{cert: cert, nodes: nodes, dial: dial, serve: &tls.Config{
		MinVersion: tls.VersionTLS13,
		// Probes have no certificate. If a client sends a certificate, it must be valid.
		ClientAuth:     tls.VerifyClientCertIfGiven,
		ClientCAs:      callers,
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return cert.Current(), nil },
	}}, nil
}
