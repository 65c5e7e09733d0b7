package client

import (
	"context"
	"errors"
	"fmt"
	"net"
	"testing"

	"connectrpc.com/connect"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/replica/api"
)

func TestJudge(t *testing.T) {
	for _, c := range []struct {
		err  error
		want outcome
	}{
		{&api.NotLeaderError{LeaderID: "a", LeaderAddress: "h:1"}, notDone},
		{&api.NotLeaderError{}, notDone},
		{fmt.Errorf("x: %w", api.ErrNotReady), notDone},
		{connect.NewError(connect.CodeUnavailable, &net.OpError{Op: "dial", Err: errors.New("refused")}), notDone},
		{&archive.ConflictError{}, rejected},
		{fmt.Errorf("x: %w", archive.ErrRejected), rejected},
		{fmt.Errorf("x: %w", api.ErrDenied), rejected},
		{fmt.Errorf("x: %w", api.ErrForeignCluster), rejected},
		{fmt.Errorf("x: %w", api.ErrMembership), rejected},
		{connect.NewError(connect.CodeResourceExhausted, errors.New("message too large")), rejected},
		{&api.UncertainError{Err: errors.New("x")}, unknown},
		{&net.OpError{Op: "read", Err: errors.New("reset")}, unknown},
		{context.DeadlineExceeded, unknown},
		{connect.NewError(connect.CodeInternal, errors.New("x")), unknown},
	} {
		if got := judge(c.err); got != c.want {
			t.Errorf("%v: %d, want %d", c.err, got, c.want)
		}
	}
}
