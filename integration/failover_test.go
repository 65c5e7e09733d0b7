package integration

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/faultproxy"
	"github.com/evtlog/evtlog/internal/testing/fixture"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
)

// failover contains a Redis primary, its replica, and a runtime that appends and consumes through a
// proxy. The test simulates a failover by pointing the proxy at the replica.
type failover struct {
	t                *testing.T
	primary, replica *redistest.Server
	proxy            *faultproxy.Proxy
	log              *runtime.Stream

	mu      sync.Mutex
	handled map[evtid.ID]int
	lost    []notice.Lost
}

func newFailover(t *testing.T) *failover {
	t.Helper()
	f := &failover{t: t, primary: redistest.Start(t), replica: redistest.Start(t), handled: map[evtid.ID]int{}}
	host, port, _ := strings.Cut(f.primary.Addr, ":")
	f.replica.Do("REPLICAOF", host, port)
	// The link can be up for a second before the primary forwards writes, so also wait for a probe.
	wait.For(t, "the replica has synchronised", func() bool {
		return strings.Contains(f.replica.Do("INFO", "replication"), "master_link_status:up")
	})
	f.primary.Do("SET", "probe", "1")
	wait.For(t, "the replica follows", func() bool { return f.replica.Do("EXISTS", "probe") == ":1" })
	f.proxy = faultproxy.Start(t, f.primary.Addr)
	rt := start(t, fixture.Process{
		Redis: runtime.Redis{URL: f.proxy.URL()}, Node: 1, Streams: []runtime.StreamConfig{{Name: streamName}},
		Consumers: []fixture.Consumer{{
			Stream: streamName, Group: "g", ConsumerConfig: runtime.ConsumerConfig{Name: "m"},
			Handler: func(_ context.Context, d evtlog.Delivery) error {
				f.mu.Lock()
				defer f.mu.Unlock()
				f.handled[d.ID]++
				return nil
			},
		}},
		Observer: func(e notice.Notice) {
			if l, ok := e.(notice.Lost); ok {
				f.mu.Lock()
				defer f.mu.Unlock()
				f.lost = append(f.lost, l)
			}
		},
	})
	f.log = rt.Stream(streamName)
	return f
}

func (f *failover) append(n int) (ids []evtid.ID) {
	f.t.Helper()
	for i := range n {
		id, err := f.log.Append(testContext(f.t), evtlog.F("v", fmt.Sprint(i)))
		if err != nil {
			f.t.Fatal(err)
		}
		ids = append(ids, id)
	}
	return ids
}

// waitForReplica waits until the replica stores the record last.
func (f *failover) waitForReplica(last evtid.ID) {
	f.t.Helper()
	wait.For(f.t, "the replica has caught up", func() bool {
		return f.replica.Do("XRANGE", key, last.Entry(), last.Entry()) == "*1"
	})
}

// stopReplication detaches the replica, while the primary continues to serve its clients.
func (f *failover) stopReplication() { f.replica.Do("REPLICAOF", "NO", "ONE") }

// promote disconnects all clients and routes their new connections to the replica.
func (f *failover) promote() {
	f.proxy.Retarget(f.replica.Addr)
	f.proxy.CutAll()
}

func (f *failover) handledAll(ids []evtid.ID) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return !slices.ContainsFunc(ids, func(id evtid.ID) bool { return f.handled[id] == 0 })
}

// The old primary acknowledges records that never reach the replica. After the failover, exactly
// those records must be reported as one lost range. Later appends must get higher IDs and reach the
// group.
func TestRecordsLostInFailoverAreReported(t *testing.T) {
	t.Parallel()
	f := newFailover(t)
	kept := f.append(50)
	f.waitForReplica(kept[49])
	f.stopReplication()
	thrown := f.append(20)
	f.promote()
	next := f.append(30)
	if !thrown[19].Less(next[0]) {
		t.Errorf("%s is not above the lost %s", next[0], thrown[19])
	}
	wait.For(t, "the rest is handled", func() bool { return f.handledAll(kept) && f.handledAll(next) })
	wait.For(t, "the loss is reported", func() bool {
		f.mu.Lock()
		defer f.mu.Unlock()
		return len(f.lost) > 0
	})
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.lost) != 1 || f.lost[0].Group != "" || f.lost[0].After != kept[49] || f.lost[0].To.Less(thrown[19]) || !f.lost[0].To.Less(next[0]) {
		t.Errorf("reported as lost: %+v; want (%s, %s]", f.lost, kept[49], thrown[19])
	}
}
