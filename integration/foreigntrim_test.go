package integration

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
)

// Another client removes archived records while no archiver runs, so that a consumer without the
// archive is the first to meet the gap.
func TestGroupReceivesArchivedRecordsThatAnotherClientRemoved(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		cfg runtime.ConsumerConfig
		// owner is the consumer for which the first six records are pending, or "".
		owner   string
		deletes bool
	}{
		"unread":                   {},
		"unread, deleted":          {deletes: true},
		"unread, delayed":          {cfg: runtime.ConsumerConfig{Delay: time.Millisecond}},
		"pending":                  {cfg: runtime.ConsumerConfig{Name: "m"}, owner: "m"},
		"pending, deleted":         {cfg: runtime.ConsumerConfig{Name: "m"}, owner: "m", deletes: true},
		"pending, last attempt":    {cfg: runtime.ConsumerConfig{Name: "m", MaxDeliveries: 2}, owner: "m"},
		"pending, ordered":         {cfg: runtime.ConsumerConfig{Ordered: true}, owner: "member-ordered"},
		"pending for a dead owner": {owner: "dead"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			srv, stream := redistest.Start(t), runtime.StreamConfig{Name: streamName, Archive: openArchiveFile(t), Durability: runtime.Batch(10_000)}
			writer, log := startWithStream(t, srv, stream)
			ids := appendAndArchive(t, log, 10, "x")
			srv.Do("XGROUP", "CREATE", key, "g", "0")
			srv.Do("XGROUP", "CREATE", streamName.CatchUpStream("g"), "g", "0", "MKSTREAM")
			stop(t, writer)
			var want []string
			for i, id := range ids {
				attempt := 1
				if c.owner != "" && i < 6 {
					srv.Do("XREADGROUP", "GROUP", "g", c.owner, "COUNT", "1", "STREAMS", key, ">")
					srv.Do("XCLAIM", key, "g", c.owner, "0", id.Entry(), "IDLE", "7200000", "JUSTID")
					attempt = 2
				}
				want = append(want, fmt.Sprintln(id, "x", attempt))
			}
			if c.deletes {
				srv.Do("XDEL", key, ids[3].Entry())
			} else {
				srv.Do("XTRIM", key, "MAXLEN", "2")
			}

			var lost reports[notice.Lost]
			var mu sync.Mutex
			var got []string
			consumer := startConsumer(t, srv, fixture.Consumer{ConsumerConfig: c.cfg, Handler: func(_ context.Context, d evtlog.Delivery) error {
				mu.Lock()
				defer mu.Unlock()
				value, _ := d.Get("v")
				got = append(got, fmt.Sprintln(d.ID, value, d.Attempts))
				return nil
			}}, lost.observe)
			wait.For(t, "the consumer reaches the gap", func() bool {
				return srv.Do("HEXISTS", key+":removed", "restore") == ":1" || srv.Do("XLEN", key+":trimmed") == ":1" || consumer.Consumers()[0].Stats().Delivered > 0
			})
			start(t, fixture.Process{Redis: runtime.Redis{URL: srv.URL()}, Streams: []runtime.StreamConfig{stream}, Observer: lost.observe})
			drainAll(t, consumer)
			stop(t, consumer)
			if !c.cfg.Ordered {
				slices.Sort(got)
			}
			if !slices.Equal(got, want) || len(lost.all()) > 0 {
				t.Errorf("deliveries:\n%v\nwant:\n%v\nLost = %+v, want none", got, want, lost.all())
			}
		})
	}
}

func TestReadsDoNotSkipAnArchivedRecordThatAnotherClientDeleted(t *testing.T) {
	t.Parallel()
	srv, store := redistest.Start(t), openArchiveFile(t)
	writer, log := startWithStream(t, srv, runtime.StreamConfig{Archive: store, Durability: runtime.Batch(10_000)})
	ids := appendAndArchive(t, log, 5, "x")
	stop(t, writer)
	srv.Do("XDEL", key, ids[2].Entry())

	_, log = startWithStream(t, srv, runtime.StreamConfig{Archive: store, ReadOnly: true})
	if got := collect(t, log, evtlog.Window{Reverse: true, To: evtid.Max}); len(got) != 5 {
		t.Errorf("a reverse read returned %d records, want 5", len(got))
	}
	_, log = startWithStream(t, srv, runtime.StreamConfig{ExternalArchive: true, ReadOnly: true})
	var last error
	for _, err := range log.Read(t.Context(), evtlog.Window{After: ids[0]}) {
		last = err
	}
	if !errors.Is(last, evtlog.ErrUnreachable) {
		t.Errorf("a read without the archive ended with %v, want ErrUnreachable", last)
	}
}
