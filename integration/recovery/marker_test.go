package recovery

import (
	"strings"
	"testing"

	"github.com/evtlog/evtlog/evtlogtest"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/runtime"
)

// adoptedStream returns a server whose stream "orders" has the marker group, and three later entries that
// another program's group has read.
func adoptedStream(t *testing.T) (server *redistest.Server, entries []string) {
	redistest.Needs(t, redistest.Administration)
	server = redistest.Start(t)
	server.Do("XGROUP", "CREATE", "orders", "theirs", "0", "MKSTREAM")
	p := start(t, server.URL(), runtime.StreamConfig{Name: "orders", Archive: evtlogtest.NewArchive(), Durability: runtime.Commit})
	for _, request := range []string{"a", "b", "c"} {
		entries = append(entries, p.pay(request).Entry())
	}
	server.Do("XREADGROUP", "GROUP", "theirs", "c", "STREAMS", "orders", ">")
	if info, err := p.Admin().Info(t.Context()); info.Groups != 1 {
		t.Errorf("evtlog counts %d groups, %v, want only the other program's", info.Groups, err)
	}
	return server, entries
}

func TestMarkerShowsNoLag(t *testing.T) {
	t.Parallel()
	server, entries := adoptedStream(t)
	const markerLag = `
		for _, group in ipairs(redis.call('XINFO', 'GROUPS', 'orders')) do
			for i = 1, #group, 2 do
				if group[2] == ARGV[1] and group[i] == 'lag' then return group[i + 1] or 0 end
			end
		end`
	for _, change := range [][]string{{"PING"}, {"XTRIM", "orders", "MAXLEN", "2"}, {"XDEL", "orders", entries[2]}, {"XADD", "orders", "*", "a", "b"}} {
		server.Do(change...)
		if lag := server.Do("EVAL", markerLag, "0", redislog.MarkerGroup); lag != ":0" {
			t.Errorf("after %v, the marker's lag is %q, want none", change, lag)
		}
	}
}

func TestMarkerDoesNotKeepAcknowledgedEntries(t *testing.T) {
	t.Parallel()
	server, entries := adoptedStream(t)
	if strings.Contains(server.Do("XACKDEL"), "unknown command") {
		// ACKED needs Redis 8.2. It removes an entry that no group has pending or has yet to read.
		const entriesOfMarker = `
			redis.call('XREADGROUP', 'GROUP', ARGV[1], 'c', 'STREAMS', 'orders', '>')
			return redis.call('XPENDING', 'orders', ARGV[1])[1]`
		if n := server.Do("EVAL", entriesOfMarker, "0", redislog.MarkerGroup); n != ":0" {
			t.Errorf("the marker has %s unread or pending entries, want none", n)
		}
		return
	}
	server.Do("XACKDEL", "orders", "theirs", "ACKED", "IDS", "1", entries[0])
	if length := server.Do("XLEN", "orders"); length != ":2" {
		t.Errorf("XACKDEL left %s entries, want 2", length)
	}
	server.Do("XACK", "orders", "theirs", entries[1])
	if removed := server.Do("XTRIM", "orders", "MAXLEN", "0", "ACKED"); removed != ":1" {
		t.Errorf("XTRIM removed %s entries, want 1", removed)
	}
}
