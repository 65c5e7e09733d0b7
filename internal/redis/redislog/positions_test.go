package redislog

import (
	"bytes"
	"context"
	"net"
	"slices"
	"strconv"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/redistest"
)

// backlog is the number of records in the tests of positions: more than two calls list.
const backlog = 2*rowsPerCall + 50

// pendingGroups returns a log with an archived backlog, all of which is pending in each group.
func pendingGroups(t *testing.T, groups ...string) (*redistest.Server, *Log) {
	t.Helper()
	srv, l := realLog(t)
	fill(t, l, 1, backlog)
	srv.Do("SET", l.stream.Archived(), at(backlog).String())
	for _, group := range groups {
		createGroup(t, l, group, Oldest())
		if _, err := readerOf(t, l, group, "m").ReadNew(backlog, 0); err != nil {
			t.Fatal(err)
		}
	}
	return srv, l
}

// wantUnfinished checks that a position has read through last, and finished all but first..last.
func wantUnfinished(t *testing.T, p Position, first, last int) {
	t.Helper()
	var got, want []evtid.ID
	for _, u := range p.Unfinished {
		got = append(got, u.ID)
	}
	for n := first; n <= last; n++ {
		want = append(want, at(n))
	}
	if p.Read != at(last) || !slices.Equal(got, want) {
		t.Errorf("read through %s with %d unfinished records, want %s and %d", p.Read, len(got), at(last), len(want))
	}
}

func TestPositionsJoinTheirPages(t *testing.T) {
	t.Parallel()
	srv, l := pendingGroups(t, "a", "b")
	createGroup(t, l, "retried", AfterID(at(backlog), at(backlog)))
	for n := 5; n <= backlog; n++ {
		if _, err := l.Group("retried").AddRedrive(t.Context(), at(n), evtlog.Record{ID: at(n)}, 1<<20); err != nil {
			t.Fatal(err)
		}
	}
	srv.Do("XACK", l.stream.Key(), "b", at(1).Entry())
	if _, err := l.TrimThrough(t.Context(), at(rowsPerCall+10), at(backlog)); err != nil { // both streams have pending records
		t.Fatal(err)
	}
	p, err := l.Positions().Read(t.Context(), readyState(t, l), nil)
	if err != nil {
		t.Fatal(err)
	}
	wantUnfinished(t, p.Groups["a"], 1, backlog)
	wantUnfinished(t, p.Groups["b"], 2, backlog)
	wantUnfinished(t, p.Groups["retried"], 5, backlog)
}

// interrupted is a connection that calls before ahead of each write.
type interrupted struct {
	net.Conn
	before func(data []byte)
}

func (c interrupted) Write(data []byte) (int, error) {
	c.before(data)
	return c.Conn.Write(data)
}

// positionsDuring reads the positions of the stored group g, and calls change after the first page.
func positionsDuring(t *testing.T, srv *redistest.Server, l *Log, change func()) GroupPositions {
	t.Helper()
	calls := 0
	before := func(data []byte) {
		if !bytes.Contains(data, []byte(readPositionsScript.Hash())) {
			return
		}
		calls++
		if calls == 2 {
			change()
		}
	}
	dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, addr)
		return interrupted{conn, before}, err
	}
	p, err := openAt(t, Config{URL: srv.URL(), Dialer: dial}).Log(l.stream).Positions().Read(t.Context(), readyState(t, l), []string{"g"})
	if err != nil || calls < 2 {
		t.Fatalf("%d calls: %v", calls, err)
	}
	return p
}

func TestPositionsSkipNothingIfAGroupChangesBetweenPages(t *testing.T) {
	t.Parallel()
	for _, target := range []int{10, rowsPerCall + 10} {
		t.Run("seek to "+strconv.Itoa(target), func(t *testing.T) {
			srv, l := pendingGroups(t, "g")
			p := positionsDuring(t, srv, l, func() {
				if _, err := l.Group("g").Seek(t.Context(), at(target), at(backlog), false); err != nil {
					t.Error(err)
				}
			})
			if g := p.Groups["g"]; g.Read != at(target) || len(g.Unfinished) != min(target, rowsPerCall) {
				t.Errorf("read through %s with %d unfinished records", g.Read, len(g.Unfinished))
			}
		})
	}
	t.Run("trim", func(t *testing.T) {
		srv, l := pendingGroups(t, "g")
		p := positionsDuring(t, srv, l, func() {
			if _, err := l.TrimThrough(t.Context(), at(backlog-10), at(backlog)); err != nil {
				t.Error(err)
			}
		})
		wantUnfinished(t, p.Groups["g"], 1, backlog)
	})
	t.Run("loss", func(t *testing.T) {
		srv, l := pendingGroups(t, "g")
		p := positionsDuring(t, srv, l, func() { srv.Do("XGROUP", "DESTROY", l.stream.Key(), "g") })
		if len(p.Groups) != 0 || !slices.Equal(p.Lost, []string{"g"}) {
			t.Errorf("%d groups, and %q are lost", len(p.Groups), p.Lost)
		}
	})
}

func TestPositionsDoNotChaseAGroupThatKeepsReading(t *testing.T) {
	t.Parallel()
	srv, l := pendingGroups(t, "g")
	p := positionsDuring(t, srv, l, func() {
		fill(t, l, backlog+1, 2*backlog)
		srv.Do("SET", l.stream.Archived(), at(2*backlog).String())
		if _, err := readerOf(t, l, "g", "m").ReadNew(backlog, 0); err != nil {
			t.Error(err)
		}
	})
	wantUnfinished(t, p.Groups["g"], 1, 3*rowsPerCall) // the third page passes the backlog
}
