package trimming

import (
	"context"
	"testing"
	"time"
)

// cancellingLog grants the lease, and cancels the request before the reply arrives.
type cancellingLog struct {
	cancel context.CancelFunc
	holder string
}

func (l *cancellingLog) AcquireLease(ctx context.Context, _, owner string, _ time.Duration) (bool, error) {
	l.holder = owner
	l.cancel()
	return false, ctx.Err()
}

func (l *cancellingLog) ReleaseLease(_ context.Context, _, owner string) error {
	if l.holder == owner {
		l.holder = ""
	}
	return nil
}

func TestLeaseIsReleasedAfterACancelledRequest(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	log := &cancellingLog{cancel: cancel}
	lease := NewLease(log, "archive")
	if _, err := lease.Hold(ctx); err == nil {
		t.Fatal("the cancelled request succeeded")
	}
	lease.Release(ctx)
	if log.holder != "" {
		t.Error("the lease stays in Redis until it expires")
	}
}
