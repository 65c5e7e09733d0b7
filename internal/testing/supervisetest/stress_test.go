package supervisetest_test

import (
	"context"
	"testing"

	"github.com/evtlog/evtlog/internal/supervise"
	"github.com/evtlog/evtlog/internal/testing/supervisetest"
)

func TestAPlainComponentPasses(t *testing.T) {
	supervisetest.StressRunner(t, func() supervise.Spec {
		return supervise.Spec{Name: "plain", Run: func(ctx context.Context, ready func()) error {
			ready()
			<-ctx.Done()
			return nil
		}}
	})
}
