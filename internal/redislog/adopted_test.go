package redislog

import (
	"strings"
	"testing"

	"github.com/evtlog/evtlog/internal/testing/redistest"
)

// A group that appears between TrimThrough's check and its script still holds the trim.
func TestTrimScriptChecksForeignGroupsAgain(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	l := openAt(t, Config{URL: srv.URL()}).Log("orders")
	srv.Do("XADD", "orders", "1-0", "n", "1")
	keys := []string{l.stream.Key(), l.stream.Trimmed(), l.stream.Archived(), l.stream.Checkpoint(), l.stream.Rewound()}
	for _, step := range [][2]string{{"XGROUP CREATE orders g 0", ":1"}, {"XREADGROUP GROUP g w STREAMS orders >", ":1"}, {"XACK orders g 1-0", ":0"}} {
		srv.Do(strings.Fields(step[0])...)
		err := l.ask(t.Context(), "trim", eval(trimScript, keys, "1-0", "1-1", l.stream.Late(""), "", true), nil)
		if n := srv.Do("XLEN", "orders"); err != nil || n != step[1] {
			t.Errorf("after %s the length is %s: %v", step[0], n, err)
		}
	}
}
