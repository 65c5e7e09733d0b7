package writernumber

import (
	"context"
	"testing"

	"github.com/evtlog/evtlog/internal/engine/supervise"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/streamtest"
)

func TestWritersShareOneLease(t *testing.T) {
	t.Parallel()
	stream := streamtest.RedisOnly(t, redistest.Start(t))
	system := supervise.NewSystem(supervise.Config{})
	defer system.Stop(context.Background())
	holder := Holder{Client: stream.Client, System: system}
	first, err := holder.Get(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	second, err := holder.Get(t.Context())
	if err != nil || second != first {
		t.Errorf("the second writer got the lease %p, %v; want %p", second, err, first)
	}
}
