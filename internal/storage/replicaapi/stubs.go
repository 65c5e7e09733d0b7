package replicaapi

import (
	"crypto/tls"
	"net"
	"net/http"
	"sync"
	"time"

	"connectrpc.com/connect"

	pb "github.com/evtlog/evtlog/internal/storage/replicapb"
)

// MaxAppendBytes is how many encoded bytes one call may carry.
const MaxAppendBytes = 4 << 20

// Stubs caches one RPC client for each node address. The clients share a connection pool.
type Stubs struct {
	*http.Transport
	// Via sends the requests. It is Transport unless it is replaced before the first call.
	Via    http.RoundTripper
	scheme string
	nodes  sync.Map
}

// NewStubs returns an empty cache. timeout limits the TLS handshake. The dial is limited by timeout
// or one second, whichever is shorter. A nil conf disables TLS.
func NewStubs(conf *tls.Config, timeout time.Duration) *Stubs {
	t := &http.Transport{
		DialContext: (&net.Dialer{Timeout: min(timeout, time.Second)}).DialContext,
		// Clone the configuration, because the transport modifies it and Raft uses it too.
		TLSClientConfig: conf.Clone(), TLSHandshakeTimeout: timeout, ForceAttemptHTTP2: conf != nil,
		MaxIdleConnsPerHost: 16, IdleConnTimeout: 30 * time.Second, // nodes close them after 60 s
	}
	if conf == nil {
		return &Stubs{Transport: t, Via: t, scheme: "http://"}
	}
	return &Stubs{Transport: t, Via: t, scheme: "https://"}
}

// Node returns the stub for an address.
func (s *Stubs) Node(address string) pb.ArchiveServiceClient {
	node, ok := s.nodes.Load(address)
	if !ok {
		// Redirects are disabled because they could leak the token to another host, and compression
		// because it costs more time than it saves.
		calls := &http.Client{Transport: s.Via, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
		node = pb.NewArchiveServiceClient(calls, s.scheme+address, connect.WithAcceptCompression("gzip", nil, nil))
		s.nodes.Store(address, node)
	}
	return node.(pb.ArchiveServiceClient)
}
