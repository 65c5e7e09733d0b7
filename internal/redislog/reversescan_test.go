package redislog

import (
	"errors"
	"testing"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
)

// An XREVRANGE that begins below the oldest entry visits the whole stream, and blocks the server.
func TestNoReverseRangeBeginsBelowTheStream(t *testing.T) {
	t.Parallel()
	srv, l := realLog(t, "--slowlog-log-slower-than", "0", "--slowlog-max-len", "10000")
	ctx := t.Context()
	fill(t, l, 10, 20)
	createGroup(t, l, "g", Head())
	below, err1 := l.PageBefore(ctx, evtid.ID{}, at(5), 1)
	within, err2 := l.PageBefore(ctx, evtid.ID{}, at(15), 1)
	_, err3 := l.FindNewest(ctx, at(15), func(evtlog.Record) bool { return false })
	_, err4 := l.Count(ctx, Span{After: at(5), To: at(20)}, 100, 1<<20)
	_, err5 := l.TrimThrough(ctx, at(5), evtid.ID{})
	_, err6 := l.Compare(ctx, at(5))
	if err := errors.Join(err1, err2, err3, err4, err5, err6); err != nil {
		t.Fatal(err)
	}
	wantIDs(t, recordIDs(below))
	wantIDs(t, recordIDs(within), 15)

	commands, err := redis.SlowLogs(dialPlain(t, srv.Addr).conn.Do("SLOWLOG", "GET", 10_000))
	if err != nil {
		t.Fatal(err)
	}
	inScripts := false
	for _, c := range commands {
		inScripts = inScripts || c.Args[0] == "XGROUP"
		if c.Args[0] == "XREVRANGE" && c.Args[1] == l.stream.Key() && c.Args[2] != "+" && LessEntry(c.Args[2], at(10).Entry()) {
			t.Errorf("%v scans the stream", c.Args)
		}
	}
	if !inScripts {
		t.Error("the log lacks the commands of scripts, so this test shows nothing")
	}
}
