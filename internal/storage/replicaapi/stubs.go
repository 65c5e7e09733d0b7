package replicaapi

import (
	"crypto/tls"
	"net"
	"net/http"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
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

// NewStubs returns Stubs that connect within timeout. A nil conf means cleartext.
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

// Watermarks remembers the newest watermark that a client has seen for each stream, so that the
// client never reads from a node that is further behind. It is safe for concurrent use.
type Watermarks struct {
	mu sync.Mutex
	of map[evtlog.StreamName]evtid.ID
}

// Newest returns the newest watermark of a stream, or the zero ID.
func (w *Watermarks) Newest(stream evtlog.StreamName) evtid.ID {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.of[stream]
}

// Raise notes a watermark and returns the newest one.
func (w *Watermarks) Raise(stream evtlog.StreamName, id evtid.ID) evtid.ID {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.of == nil {
		w.of = map[evtlog.StreamName]evtid.ID{}
	}
	w.of[stream] = evtid.Later(w.of[stream], id)
	return w.of[stream]
}
