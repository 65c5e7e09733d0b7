package integration

import (
	"context"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

// Redis is flushed after all records were archived. Both a slow group and a group that is created
// after the flush must receive the missing records from the archive.
func TestFlushedStreamIsHandledFromTheArchive(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	store := openArchiveFile(t)
	_, log := startWithStream(t, srv, runtime.StreamConfig{Durability: runtime.Commit, Archive: store})
	ids := appendN(t, log, 60)
	wait.For(t, "everything archived", func() bool {
		w, err := log.Admin().Watermark(testContext(t))
		return err == nil && w == ids[59]
	})
	var slow, late deliveries
	flushed := make(chan struct{})
	follow := func(group, member string, got *deliveries) {
		cfg := consumerConfig(srv, member, func(ctx context.Context, d evtlog.Delivery) error {
			if len(got.ids()) > 5 {
				<-flushed
			}
			return got.handle(ctx, d)
		})
		cfg.Consumers[0].Group, cfg.Consumers[0].FetchSize = group, 5
		cfg.Streams = []runtime.StreamConfig{{Name: streamName, ReadOnly: true, ExternalArchive: true}}
		start(t, cfg)
	}
	follow("slow", "m1", &slow)
	wait.For(t, "the first deliveries", func() bool { return len(slow.ids()) > 5 })
	srv.Do("FLUSHALL")
	close(flushed)
	follow("late", "m2", &late)
	newest := appendN(t, log, 1)[0]
	for group, got := range map[string]*deliveries{"slow": &slow, "late": &late} {
		wait.For(t, "all records in group "+group, func() bool {
			seen := map[evtid.ID]bool{}
			for _, id := range got.ids() {
				seen[id] = true
			}
			return len(seen) == 61 && seen[newest]
		})
	}
}
