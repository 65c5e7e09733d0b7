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
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/notice"
	"github.com/evtlog/evtlog/runtime"
)

func TestComponentTreeIsTruncatedAndListsUnhealthyFirst(t *testing.T) {
	all := []runtime.Component{
		{Path: "redis/settings", State: notice.Ready},
		{Path: "stream/q/s999/group/mail/mail-1", State: notice.Degraded, Err: errors.New("timeout")},
	}
	open := map[evtlog.StreamName]bool{}
	for i := range 1000 {
		name := fmt.Sprint("q/s", i)
		all, open[evtlog.StreamName(name)] = append(all, runtime.Component{Path: "stream/" + name + "/publisher", State: notice.Ready}), true
	}
	isOpen := func(name evtlog.StreamName) bool { return open[name] }
	tree := treeOf(all, "", isOpen)
	if p := tree.Parents[0]; len(tree.Parents) != listLen || tree.Found != 1001 || p.Name != "stream/q/s999" || p.State != "degraded" || p.Children[0].Name != "group/mail/mail-1" {
		t.Errorf("%d of %d parents, the first is %+v", len(tree.Parents), tree.Found, p)
	}
	if tree := treeOf(all, "s777", isOpen); tree.Found != 1 || tree.States["ready"] != 1001 {
		t.Errorf("a search finds %+v", tree)
	}
}

func TestMarkOf(t *testing.T) {
	streams := []evtlog.StreamName{"feed/a", "cm/feed", "cm/feed/a"}
	for _, c := range []struct {
		event notice.Notice
		want  Mark
	}{
		{notice.Restarted{Component: "stream/cm/feed/group/notify/notify-1"}, Mark{"cm/feed", "notify-1 restarted", true}},
		{notice.Restarted{Component: "stream/cm/feed/a/publisher"}, Mark{"cm/feed/a", "publisher restarted", true}},
		{notice.StateChanged{Component: "redis/settings", State: notice.Failed}, Mark{"", "settings failed", true}},
		{notice.StateChanged{Component: "redis/settings", State: notice.Ready}, Mark{}},
		{notice.ServerWarning{Cleared: true}, Mark{}},
		{notice.Drained{}, Mark{}},
	} {
		got, marked := markOf(c.event, slices.Values(streams))
		if marked != (c.want != Mark{}) || marked && got != c.want {
			t.Errorf("%+v is marked as %+v, %t", c.event, got, marked)
		}
	}
}

func TestQueryNodes(t *testing.T) {
	t.Parallel()
	nodes := queryNodes(t.Context(), Options{Nodes: []string{"a", "b", "c"}, NodeStatus: func(_ context.Context, address string) (archive.NodeStatus, error) {
		switch address {
		case "a":
			return archive.NodeStatus{Node: "n1", State: "Leader", Applied: 100}, nil
		case "b":
			return archive.NodeStatus{Node: "n2", State: "Follower", Applied: 90}, nil
		}
		return archive.NodeStatus{}, errors.New("refused")
	}})
	if n := nodes[0]; n.State != "leader" || n.Behind != 0 {
		t.Errorf("the leader is %+v", n)
	}
	if n := nodes[1]; n.ID != "n2" || n.Behind != 10 {
		t.Errorf("the follower is %+v", n)
	}
	if n := nodes[2]; n.State != "silent" || n.Error != "refused" || n.Behind != 0 {
		t.Errorf("the node that does not reply is %+v", n)
	}
}

// Reconnecting forces a page to authenticate again, so that revoked access takes effect.
func TestEventStreamEndsAfterAMinute(t *testing.T) {
	t.Parallel()
	rt := evtlogtest.Start(t, runtime.Config{})
	evtlogtest.Open(t, rt, runtime.StreamConfig{Name: "cm/feed"})
	synctest.Test(t, func(t *testing.T) {
		c := &console{source: source{rt}, collector: &collector{source: source{rt}, streams: map[evtlog.StreamName]*stream{}}}
		ctx, cancel := context.WithTimeout(t.Context(), 61*time.Second)
		defer cancel()
		w := httptest.NewRecorder()
		c.serveLive(w, httptest.NewRequestWithContext(ctx, "GET", "/live?stream=cm/feed", nil))
		if ctx.Err() != nil || !strings.Contains(w.Body.String(), "event: end\n") {
			t.Errorf("the feed did not end by itself: %q", w.Body)
		}
	})
}

func TestAnIdleStreamIsSampledOnceAMinute(t *testing.T) {
	t.Parallel()
	rt := evtlogtest.Start(t, runtime.Config{})
	evtlogtest.Open(t, rt, runtime.StreamConfig{Name: "cm/feed", Archive: evtlogtest.NewArchive(), Durability: runtime.Batch(10_000)})
	c := &collector{source: source{rt}, streams: map[evtlog.StreamName]*stream{}}
	now := time.Now().Add(-time.Hour)
	samplesIn := func(d time.Duration) (n int) {
		for end := now.Add(d); now.Before(end); now = now.Add(tick) {
			for _, s := range c.dueStreams(now) {
				s.recordSample(now, runtime.StreamInfo{})
				n++
			}
		}
		return n
	}
	if n := samplesIn(3 * time.Minute); n != 3 {
		t.Errorf("%d samples in three idle minutes", n)
	}
	c.viewers = 1
	if n := samplesIn(time.Minute); n != 30 {
		t.Errorf("%d samples in a minute with the list open", n)
	}
	c.viewers = 0
	c.observe(notice.Archived{Stream: "cm/feed"})
	if n := samplesIn(2 * time.Second); n != 1 {
		t.Errorf("%d samples after a new record", n)
	}
}

func TestListsTruncateLargeRecords(t *testing.T) {
	large := evtlog.Record{Fields: slices.Repeat([]evtlog.Field{evtlog.F("a", strings.Repeat("x", 1000))}, 1000)}
	if kept := len(fmt.Sprint(recordOf(large))); kept > 10_000 {
		t.Errorf("a list keeps %d bytes", kept)
	}
}
