package redislog

import (
	"errors"
	"strconv"
	"strings"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

func TestSummaryChangesWithTheStreamAndItsGroups(t *testing.T) {
	srv := redistest.Start(t)
	l := openAt(t, Config{URL: srv.URL()}).Log("q/s")
	var last Summary
	for _, step := range []struct {
		command string
		changes bool
	}{
		{"PING", false},
		{"XADD S 1800000000001-0 n 1", true},
		{"XADD S 1800000000002-0 n 2", true},
		{"XADD S 1800000000003-0 n 3", true},
		{"XDEL S 1800000000002-0", true},
		{"XGROUP CREATE S g 0", true},
		{"XREADGROUP GROUP g m STREAMS S >", true},
		{"XREADGROUP GROUP g other STREAMS S >", false},
		{"XACK S g 1800000000001-0", true},
		{"XGROUP SETID S g 0", true},
		{"XTRIM S MAXLEN 0", true},
		{"DEL S", true},
	} {
		srv.Do(strings.Fields(strings.Replace(step.command+" ", " S ", " "+l.Stream().Key()+" ", 1))...)
		now, err := l.Summary(wait.Context(t))
		if err != nil || (now != last) != step.changes {
			t.Errorf("%s: %+v after %+v: %v", step.command, now, last, err)
		}
		last = now
	}
}

func TestSummariesGiveEachStreamItsOwnResult(t *testing.T) {
	srv := redistest.Start(t)
	c := openAt(t, Config{URL: srv.URL()})
	var logs []*Log
	for i := range 600 { // more than one round trip
		logs = append(logs, c.Log(evtlog.StreamName("q/"+strconv.Itoa(i))))
	}
	const text = 7
	srv.Do("SET", logs[text].Stream().Key(), "text")
	written := map[int]string{0: "1800000000001-0", text + 1: "1800000000002-0", 599: "1800000000003-0"}
	for i, id := range written {
		srv.Do("XADD", logs[i].Stream().Key(), id, "v", strings.Repeat("x", 600_000))
	}
	for range 2 { // the second call knows the sizes
		for i, got := range c.Summaries(wait.Context(t), logs) {
			id, exists := written[i]
			switch {
			case i == text && errors.Is(got.Err, evtlog.ErrWrongType):
			case i != text && !exists && got == SummaryResult{}:
			case exists && got.Err == nil && got.First.Entry() == id && got.Last == got.First:
			default:
				t.Errorf("stream %d: %+v", i, got)
			}
		}
	}
}
