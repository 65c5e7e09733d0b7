package evtlog_test

import (
	"errors"
	"testing"

	"github.com/evtlog/evtlog"
)

func TestUncertainErrorOmitsTheRemedyOfItsCause(t *testing.T) {
	t.Parallel()
	err := &evtlog.UncertainError{Stream: "shop/orders", Err: errors.New("server is loading; try again")}
	const want = "outcome of the append to shop/orders is uncertain: server is loading; retry only with DoOnce and the same request ID"
	if got := err.Error(); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
