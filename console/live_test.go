package console

import (
	"context"
	"errors"
	"fmt"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/replica/api"
	"github.com/evtlog/evtlog/internal/supervise"
	"github.com/evtlog/evtlog/runtime"
)

// TestComponentsOf lists what is in trouble first, and leaves out no component whose path is
// the beginning of another one.
func TestComponentsOf(t *testing.T) {
	list := componentsOf([]supervise.Node{
		{Path: "stream/cm/feed/publisher", State: evtlog.Ready},
		{Path: "stream/cm/feed/publisher/publisher", State: evtlog.Ready},
		{Path: "redis/settings", State: evtlog.Degraded, Err: errors.New("timeout")},
	})
	if len(list) != 3 || list[0].Path != "redis/settings" || list[0].Error != "timeout" {
		t.Errorf("the components are %+v", list)
	}
}

func TestMarkOf(t *testing.T) {
	streams := []evtlog.StreamName{"feed/a", "cm/feed", "cm/feed/a"}
	for _, c := range []struct {
		event evtlog.Event
		want  Mark
	}{
		{evtlog.Restarted{Component: "stream/cm/feed/group/notify/notify-1"}, Mark{"cm/feed", "notify-1 restarted", true}},
		{evtlog.Restarted{Component: "stream/cm/feed/a/publisher"}, Mark{"cm/feed/a", "publisher restarted", true}},
		{evtlog.StateChanged{Component: "redis/settings", State: evtlog.Failed}, Mark{"", "settings gave up", true}},
		{evtlog.StateChanged{Component: "redis/settings", State: evtlog.Ready}, Mark{}},
		{evtlog.ServerWarning{Cleared: true}, Mark{}},
		{evtlog.Drained{}, Mark{}},
	} {
		got, marked := markOf(c.event, slices.Values(streams))
		if marked != (c.want != Mark{}) || marked && got != c.want {
			t.Errorf("%+v is marked as %+v, %t", c.event, got, marked)
		}
	}
}

func TestAskNodes(t *testing.T) {
	t.Parallel()
	nodes := askNodes(t.Context(), Options{Nodes: []string{"a", "b", "c"}, NodeStatus: func(_ context.Context, address string) (api.Status, error) {
		switch address {
		case "a":
			return api.Status{Node: "n1", State: "Leader", Applied: 100}, nil
		case "b":
			return api.Status{Node: "n2", State: "Follower", Applied: 90}, nil
		}
		return api.Status{}, errors.New("refused")
	}})
	if n := nodes[0]; n.State != "leader" || n.Behind != 0 {
		t.Errorf("the leader is %+v", n)
	}
	if n := nodes[1]; n.ID != "n2" || n.Behind != 10 {
		t.Errorf("the follower is %+v", n)
	}
	if n := nodes[2]; n.State != "silent" || n.Error != "refused" || n.Behind != 0 {
		t.Errorf("the node that does not answer is %+v", n)
	}
}

// A page whose access was revoked must not keep its feed.
func TestFeedEndsAfterAMinute(t *testing.T) {
	t.Parallel()
	rt := evtlogtest.Start(t, runtime.Config{})
	evtlogtest.Open(t, rt, runtime.StreamConfig{Name: "cm/feed"})
	synctest.Test(t, func(t *testing.T) {
		c := &console{source: source{rt}, collector: &collector{source: source{rt}, streams: map[evtlog.StreamName]*stream{}}}
		ctx, cancel := context.WithTimeout(t.Context(), 61*time.Second)
		defer cancel()
		w := httptest.NewRecorder()
		c.live(w, httptest.NewRequestWithContext(ctx, "GET", "/live?stream=cm/feed", nil))
		if ctx.Err() != nil || !strings.Contains(w.Body.String(), "event: end\n") {
			t.Errorf("the feed did not end by itself: %q", w.Body)
		}
	})
}

func TestListsKeepLittleOfALargeRecord(t *testing.T) {
	large := evtlog.Record{Fields: slices.Repeat([]evtlog.Field{evtlog.F("a", strings.Repeat("x", 1000))}, 1000)}
	live, stored := stream{}, page{limit: searched}
	live.show([]record{recordOf(large, live.edge)}, time.Now())
	stored.take(large)
	if kept, sent := len(fmt.Sprint(live.newest)), len(fmt.Sprint(stored.Records)); kept > 10_000 || sent > 10_000 {
		t.Errorf("the live list keeps %d bytes, and a page has %d", kept, sent)
	}
}
