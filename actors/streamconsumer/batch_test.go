package streamconsumer

import (
	"context"
	"errors"
	"testing"

	"github.com/evtlog/evtlog"
)

func TestBatchWithACancelledDeliveryDoesNotBegin(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancelCause(t.Context())
	cancel(evtlog.ErrNotOwner)
	b := batcher{handle: func(context.Context, []evtlog.Delivery) error { return nil }}
	if err := b.deliver(ctx, evtlog.Delivery{}, nil); !errors.Is(err, evtlog.ErrNotOwner) {
		t.Errorf("got %v", err)
	}
}
