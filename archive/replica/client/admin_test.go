package client

import (
	"context"
	"errors"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"connectrpc.com/connect"

	"github.com/evtlog/evtlog/internal/replica/api"
	pb "github.com/evtlog/evtlog/internal/replica/replicapb"
)

// slowLeader removes the member c, but reports a timeout.
type slowLeader struct {
	pb.UnimplementedArchiveServiceHandler
	removed atomic.Bool
}

func (l *slowLeader) Status(context.Context, *connect.Request[pb.StatusRequest]) (*connect.Response[pb.StatusResponse], error) {
	status := &pb.StatusResponse{}
	if !l.removed.Load() {
		status.Servers = []*pb.Server{{Id: "c"}}
	}
	return connect.NewResponse(status), nil
}

func (l *slowLeader) Remove(_ context.Context, req *connect.Request[pb.RemoveRequest]) (*connect.Response[pb.RemoveResponse], error) {
	if req.Msg.GetForce() && !l.removed.Swap(true) {
		return nil, api.ToWire(api.ErrNotReady)
	}
	return nil, api.ToWire(api.ErrMembership)
}

func TestRemoveWhoseFailedAttemptSucceeded(t *testing.T) {
	t.Parallel()
	_, handler := pb.NewArchiveServiceHandler(&slowLeader{})
	node := httptest.NewServer(handler)
	defer node.Close()
	c := newClient(t, Config{Addresses: []string{node.Listener.Addr().String()}})
	for i, want := range []error{api.ErrMembership, nil, api.ErrMembership} { // rejected, removed, unknown
		if err := c.Remove(t.Context(), "c", i > 0); !errors.Is(err, want) {
			t.Errorf("call %d: %v, want %v", i, err, want)
		}
	}
}

func TestForgottenTLSIsNamed(t *testing.T) {
	t.Parallel()
	node := httptest.NewTLSServer(nil)
	defer node.Close()
	_, err := newClient(t, Config{Addresses: []string{node.Listener.Addr().String()}}).Watermark(t.Context(), stream)
	if !errors.Is(err, api.ErrDenied) || !strings.Contains(err.Error(), "--tls-ca") {
		t.Error(err)
	}
}
