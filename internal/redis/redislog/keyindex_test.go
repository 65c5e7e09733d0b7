package redislog

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/internal/testing/faultproxy"
	"github.com/evtlog/evtlog/internal/testing/redistest"
)

// mixedKey returns the key of record n: "dense" has about half of the records, "sparse" one in 100,
// and "bursts" 20 in a row of each 1,000.
func mixedKey(n int) string {
	switch {
	case n%1000 < 20:
		return "bursts"
	case n%100 == 51:
		return "sparse"
	case n%2 == 0:
		return "dense"
	}
	return "other"
}

// fillKeyed appends the records 1..last with plain appends, so the index lacks them.
func fillKeyed(t *testing.T, l *Log, last int, fields func(n int) []evtlog.Field) {
	t.Helper()
	w := writerOf(t, l)
	for n := 1; n <= last; n++ {
		w.Append(at(n), fields(n))
	}
	if err := w.Flush(); err != nil {
		t.Fatal(err)
	}
	for n := 1; n <= last; n++ {
		if err := w.ReceiveAppend(at(n)); err != nil {
			t.Fatal(err)
		}
	}
}

func withMixedKey(n int) []evtlog.Field {
	return []evtlog.Field{evtlog.F(evtlog.KeyField, mixedKey(n))}
}

// mixedIDs returns the IDs of a key among the records first..last.
func mixedIDs(key string, first, last int) (ids []evtid.ID) {
	for n := first; n <= last; n++ {
		if mixedKey(n) == key {
			ids = append(ids, at(n))
		}
	}
	return ids
}

// readKey reads the pages of a window, and returns the IDs in ascending order.
func readKey(t *testing.T, l *Log, key string, w evtlog.Window) (ids []evtid.ID) {
	t.Helper()
	for {
		page, _, err := l.ReadPage(t.Context(), PageQuery{Key: key, Window: w})
		if err != nil || len(page) > w.Limit {
			t.Fatalf("%s %+v: %d records, %v", key, w, len(page), err)
		}
		ids = append(ids, recordIDs(page)...)
		if !wire.PageFull(page, w.Limit) {
			break
		}
		if last := ids[len(ids)-1]; w.Reverse {
			w.To = last.Prev()
		} else {
			w.After = last
		}
	}
	if w.Reverse {
		slices.Reverse(ids)
	}
	return ids
}

func indexSize(srv *redistest.Server, l *Log) int {
	n, _ := strconv.Atoi(srv.Do("ZCARD", IndexKey(l.stream))[1:])
	return n
}

func TestAKeyIsReadWithoutWaitingForTheWholeIndex(t *testing.T) {
	t.Parallel()
	const records = 20_000
	srv, l := realLog(t)
	fillKeyed(t, l, records, withMixedKey)
	for _, c := range []struct {
		key                string
		first, last, limit int
		reverse            bool
	}{
		{"sparse", 1, records, 1000, false},
		{"bursts", 1, records, 1000, true},
		{"dense", 9001, 18_000, 700, false},
		{"sparse", 9001, 18_000, 7, true},
		{"unknown", 2001, records, 1, false},
	} {
		srv.Do("DEL", IndexKey(l.stream))
		got := readKey(t, l, c.key, evtlog.Window{After: at(c.first).Prev(), To: at(c.last), Limit: c.limit, Reverse: c.reverse})
		if want := mixedIDs(c.key, c.first, c.last); !slices.Equal(got, want) {
			t.Errorf("%+v: %d records, want %d", c, len(got), len(want))
		}
		if n := indexSize(srv, l); n == 0 || n >= c.last {
			t.Errorf("%+v: the index has %d members", c, n)
		}
	}
}

func TestArchivedRecordsAreNotIndexedForAReadOfTheArchive(t *testing.T) {
	t.Parallel()
	srv, l := realLog(t)
	fillKeyed(t, l, 3000, withMixedKey)
	srv.Do("SET", l.stream.Archived(), at(2900).String())
	page, state, err := l.ReadPage(t.Context(), PageQuery{Key: "sparse", Window: evtlog.Window{To: evtid.Max, Limit: 1000}, SkipArchived: true})
	watermark := state.Published
	if err != nil || len(page) > 0 || watermark != at(2900) {
		t.Fatalf("%d records, watermark %s, %v", len(page), watermark, err)
	}
	page, _, err = l.ReadPage(t.Context(), PageQuery{Key: "sparse", Window: evtlog.Window{After: watermark, To: evtid.Max, Limit: 1000}, SkipArchived: true})
	if err != nil {
		t.Fatal(err)
	}
	wantIDs(t, recordIDs(page), 2951)
	if n := indexSize(srv, l); n > 1000 {
		t.Errorf("the index has %d members", n)
	}
}

func TestAPageOfAKeyIsRightHoweverItsRecordsAreSpread(t *testing.T) {
	t.Parallel()
	const records = 3000
	srv, l := realLog(t)
	fillKeyed(t, l, records, withMixedKey)
	deleted := ats(1551, 2010, 2500)
	for _, reverse := range []bool{false, true} {
		for _, key := range []string{"sparse", "bursts", "dense"} {
			want := mixedIDs(key, 1, records)
			if reverse {
				want = slices.DeleteFunc(want, func(id evtid.ID) bool { return slices.Contains(deleted, id) })
			}
			if got := readKey(t, l, key, evtlog.Window{To: evtid.Max, Limit: 1000, Reverse: reverse}); !slices.Equal(got, want) {
				t.Errorf("%s, reverse %t: %d records, want %d", key, reverse, len(got), len(want))
			}
		}
		for _, id := range deleted {
			srv.Do("XDEL", l.stream.Key(), id.Entry())
		}
	}
	before := srv.Calls()["xrange"]
	got := readKey(t, l, "dense", evtlog.Window{To: evtid.Max, Limit: 1000})
	if calls := srv.Calls()["xrange"] - before; calls == 0 || calls > len(got)/20 {
		t.Errorf("%d records took %d XRANGE", len(got), calls)
	}
}

func TestLargeRecordsAfterSmallOnesEndAPageOfAKey(t *testing.T) {
	t.Parallel()
	_, l := realLog(t)
	var want []evtid.ID
	fillKeyed(t, l, 1000, func(n int) []evtlog.Field {
		if n%20 != 0 {
			return []evtlog.Field{evtlog.F(evtlog.KeyField, "other")}
		}
		want = append(want, at(n))
		return []evtlog.Field{evtlog.F(evtlog.KeyField, "a"), evtlog.F("v", strings.Repeat("x", n/600*300<<10))}
	})
	for range 2 { // the second time, the index is complete
		if got := readKey(t, l, "a", evtlog.Window{To: evtid.Max, Limit: 1000}); !slices.Equal(got, want) {
			t.Errorf("%d records, want %d", len(got), len(want))
		}
	}
}

// A page comes from several replies. A trim after any of them may take its beginning, but leaves no hole.
func TestATrimLeavesNoHoleInAPageOfAKey(t *testing.T) {
	t.Parallel()
	const records, kept = 3000, 2500
	for _, indexed := range []bool{false, true} {
		t.Run(fmt.Sprint("indexed ", indexed), func(t *testing.T) {
			t.Parallel()
			srv, direct := realLog(t)
			proxy := faultproxy.Start(t, srv.Addr)
			l, w := openAt(t, Config{URL: proxy.URL()}).Log(feed(t)), evtlog.Window{To: evtid.Max, Limit: 1000}
			for trimAt := range int64(6) {
				srv.Do("DEL", l.stream.Key(), IndexKey(l.stream))
				fillKeyed(t, direct, records, withMixedKey)
				if indexed {
					readKey(t, direct, "sparse", w)
				}
				var replies atomic.Int64
				proxy.Rewrite(func(reply []byte) []byte {
					if replies.Add(1) == trimAt+1 {
						srv.Do("XTRIM", l.stream.Key(), "MINID", at(kept).Entry())
					}
					return reply
				})
				got := readKey(t, l, "sparse", w)
				if !slices.Equal(got, mixedIDs("sparse", 1, records)) && !slices.Equal(got, mixedIDs("sparse", kept, records)) {
					t.Errorf("a trim after reply %d: %v", trimAt, got)
				}
				proxy.Heal()
			}
		})
	}
}
