package archivetest

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// RunDropped runs the part of the contract that holds only for an archive without a bucket.
func RunDropped(t *testing.T, a archive.Archive) {
	for _, check := range []check{{"dropped records", (*conform).dropped}, {"counts of dropped records", (*conform).countsOfDropped}, {"restore", (*conform).restore}} {
		t.Run(check.name, func(t *testing.T) { check.on(t, a, timeout) })
	}
}

// Keyed returns Records(from, to) with a key.
func Keyed(key string, from, to int) []evtlog.Record {
	records := Records(from, to)
	for i := range records {
		records[i].Fields = append(records[i].Fields, evtlog.F(evtlog.KeyField, key))
	}
	return records
}

func (c *conform) drop(to archive.Floor, keys ...archive.KeySpan) {
	c.Helper()
	if err := c.a.Drop(c.ctx, c.stream, to, keys...); err != nil {
		c.Fatalf("Drop(%+v): %v", to, err)
	}
}

// wantEnd fails the test unless a read of r returns want, which is in ascending order, and then the
// error that end describes.
func (c *conform) wantEnd(r archive.Range, want []evtlog.Record, end string) {
	c.Helper()
	got, err := c.read(c.ctx, c.stream, r)
	if r.Reverse {
		slices.Reverse(got)
	}
	ended := ""
	if gap := tier.AsGap(err); gap != nil {
		ended = fmt.Sprint("gap ", gap.After, gap.To)
	} else if e, ok := errors.AsType[*archive.FloorError](err); ok {
		ended = fmt.Sprint("floor ", e.Deleted, e.Dropped)
	} else if err != nil {
		ended = err.Error()
	}
	if why := differ(got, want); why != "" || ended != end {
		c.Fatalf("Read(%s) ends with %q, want %q. %s", show(r), ended, end, why)
	}
}

func ending(kind string, after, to int) string { return fmt.Sprint(kind+" ", ID(after), ID(to)) }

func (c *conform) deleted() {
	c.append(c.append(evtid.ID{}, Records(1, 3)), Records(4, 9))
	c.drop(archive.Floor{Deleted: ID(5), Owner: 7})
	c.drop(archive.Floor{Deleted: ID(2), Owner: 8})
	if f, err := c.a.Floor(c.ctx, c.stream); err != nil || f.Deleted != ID(5) || f.Dropped.Less(f.Deleted) || f.Owner != 7 {
		c.Fatalf("Floor = %+v, %v; want it deleted up to %s, with its first owner", f, err, ID(5))
	}
	c.wantEnd(archive.Range{}, Records(6, 9), "")
	c.wantEnd(archive.Range{Reverse: true}, Records(6, 9), "")
	c.wantEnd(archive.Range{To: ID(4)}, nil, "")
	c.wantEnd(archive.Range{After: ID(5)}, Records(6, 9), "")
	c.wantEnd(archive.Range{After: ID(1)}, nil, ending("gap", 1, 5))
	c.wantEnd(archive.Range{After: ID(1), Reverse: true}, Records(6, 9), ending("gap", 1, 5))
	c.drop(archive.Floor{Deleted: ID(9)})
	c.wantWatermark(ID(9))
	c.append(ID(9), Records(10, 11))
	c.wantRecords(Records(10, 11))
}

func (c *conform) storedGap() {
	lost := func(after, to int) archive.Floor {
		return archive.Floor{Lost: []archive.Span{{First: ID(after).Next(), Last: ID(to)}}}
	}
	c.append(evtid.ID{}, Records(1, 3))
	c.wantConflict(c.a.Drop(c.ctx, c.stream, lost(2, 6)), ID(2), ID(3))
	c.wantConflict(c.a.Drop(c.ctx, c.stream, lost(4, 6)), ID(4), ID(3))
	if err := c.a.Drop(c.ctx, c.stream, lost(3, 2)); !errors.Is(err, archive.ErrRejected) {
		c.Fatalf("Drop of a span that ends before it begins: %v", err)
	}
	c.drop(lost(3, 6))
	c.wantWatermark(ID(6))
	c.append(ID(6), Records(7, 9))
	c.drop(lost(3, 6))
	c.wantEnd(archive.Range{}, Records(1, 3), ending("gap", 3, 6))
	c.wantEnd(archive.Range{Reverse: true}, Records(7, 9), ending("gap", 3, 6))
	c.wantEnd(archive.Range{After: ID(6)}, Records(7, 9), "")
	c.drop(archive.Floor{Deleted: ID(6)})
	c.wantRecords(Records(7, 9))
}

func (c *conform) byKey() {
	const key, visits, apart = "a\xff", 18, 20_000
	tooLong := strings.Repeat("k", evtlog.MaxKeyBytes+1)
	w := c.append(evtid.ID{}, slices.Concat(Keyed(tooLong, 1, 1), Keyed("a\x00", 2, 2)))
	var want []evtlog.Record
	for n := apart; n <= visits*apart; n += apart {
		run := slices.Concat(Records(n, n), Keyed(key, n+1, n+1), Keyed("b", n+2, n+60), Keyed(key, n+61, n+61))
		run[2].Fields = append(run[2].Fields, evtlog.F(evtlog.KeyField, key)) // only the first one counts
		w, want = c.append(w, run), append(want, run[1], run[61])
	}
	for _, reverse := range []bool{false, true} {
		c.wantEnd(archive.Range{Key: key, Reverse: reverse}, want, "")
		c.wantEnd(archive.Range{Key: key, After: want[2].ID, To: want[8].ID, Reverse: reverse}, want[3:9], "")
	}
	for _, key := range []string{"new", tooLong, "a\x00"} {
		c.wantSpans(archive.Range{Key: key, AtLeast: w}, 1)
	}
	c.wantEnd(archive.Range{Key: "new"}, nil, "")
	c.drop(archive.Floor{Deleted: want[4].ID})
	c.wantEnd(archive.Range{Key: key}, want[5:], "")

	twoKeys := Keyed("b", (visits+1)*apart, (visits+1)*apart)
	twoKeys[0].Fields = append(twoKeys[0].Fields, evtlog.F(evtlog.KeyField, "second"))
	w = c.append(w, twoKeys)
	c.wantSpans(archive.Range{Key: "second", AtLeast: w}, 1, archive.Span{First: w, Last: w})
}

func (c *conform) wantSpans(r archive.Range, limit int, want ...archive.Span) {
	c.Helper()
	if got, err := c.a.Spans(c.ctx, c.stream, r, limit); err != nil || !slices.Equal(got, want) {
		c.Fatalf("Spans(%s, %d) = %v, %v; want %v", show(r), limit, got, err, want)
	}
}

func (c *conform) spans() {
	var w evtid.ID
	var at []archive.Span
	for n := 1; n <= 15; n += 3 {
		w = c.append(w, slices.Concat(Keyed("b", n, n), Keyed("a", n+1, n+1), Records(n+2, n+2)))
		at = append(at, archive.Span{First: ID(n + 1), Last: ID(n + 1)})
	}
	c.wantSpans(archive.Range{Key: "a", AtLeast: w}, archive.MaxSpans, at...)
	c.wantSpans(archive.Range{Key: "a"}, 2, at[0], at[1])
	c.wantSpans(archive.Range{Key: "a", Reverse: true}, 2, at[4], at[3])
	c.wantSpans(archive.Range{Key: "a", After: ID(5), To: ID(11)}, 9, at[2], at[3])
	c.wantSpans(archive.Range{Key: "a", After: ID(5), To: ID(11), Reverse: true}, 9, at[3], at[2])
	c.wantSpans(archive.Range{}, 9)
	c.drop(archive.Floor{Deleted: ID(8)})
	c.wantSpans(archive.Range{Key: "a", After: ID(1)}, 9, at[3], at[4])
	for _, limit := range []int{0, archive.MaxSpans + 1} {
		if _, err := c.a.Spans(c.ctx, c.stream, archive.Range{Key: "a"}, limit); !errors.Is(err, archive.ErrRejected) {
			c.Fatalf("Spans with the limit %d: %v", limit, err)
		}
	}
}

func (c *conform) dropped() {
	c.append(evtid.ID{}, slices.Concat(Keyed("old", 1, 6), Keyed("new", 7, 9)))
	c.drop(archive.Floor{Deleted: ID(2), Dropped: ID(5)})
	c.wantEnd(archive.Range{}, nil, ending("floor", 2, 5))
	c.wantEnd(archive.Range{After: ID(1)}, nil, ending("gap", 1, 2))
	c.wantEnd(archive.Range{To: ID(6), Reverse: true}, Keyed("old", 6, 6), ending("floor", 2, 5))
	c.wantEnd(archive.Range{Key: "old", Reverse: true}, Keyed("old", 6, 6), ending("floor", 2, 5))
	c.wantEnd(archive.Range{Key: "new"}, Keyed("new", 7, 9), "")
	c.wantEnd(archive.Range{Key: "unknown", Reverse: true}, nil, "")
}

func (c *conform) restore() {
	const n = 9000 // more than one entry holds
	keys := []archive.KeySpan{{Key: "9000", Span: archive.Span{First: ID(2), Last: ID(2)}}}
	for i := n; i > 2; i-- {
		keys = append(keys, archive.KeySpan{Key: strconv.Itoa(i), Span: archive.Span{First: ID(i), Last: ID(i)}})
	}
	c.drop(archive.Floor{Deleted: ID(1), Dropped: ID(n)}, keys...)
	c.wantWatermark(ID(n))
	c.append(ID(n), Keyed("new", n+1, n+1))
	c.wantEnd(archive.Range{After: ID(n)}, Keyed("new", n+1, n+1), "")
	c.wantEnd(archive.Range{After: ID(2), Key: "3"}, nil, ending("floor", 1, n))
	c.wantEnd(archive.Range{After: ID(2), Key: "9000"}, nil, ending("floor", 1, n))
	c.wantEnd(archive.Range{After: ID(2), Key: "unknown"}, nil, "")
	c.wantEnd(archive.Range{Key: "unknown"}, nil, "")
	c.wantSpans(archive.Range{Key: "9000"}, 3, keys[0].Span, keys[1].Span)
	c.wantKeys("", "997", 9, "998", "999", "new")
	if err := c.a.Drop(c.ctx, c.stream, archive.Floor{}, archive.KeySpan{Span: keys[0].Span}); !errors.Is(err, archive.ErrRejected) {
		c.Fatalf("Drop of a span without a key: %v", err)
	}
}

// Noise returns record n with a key and size bytes that do not compress. They depend only on n.
func Noise(key string, n, size int) evtlog.Record {
	var seed [32]byte
	binary.BigEndian.PutUint64(seed[:], uint64(n))
	body := make([]byte, size)
	_, _ = rand.NewChaCha8(seed).Read(body)
	return evtlog.Record{ID: ID(n), Fields: []evtlog.Field{evtlog.F(evtlog.KeyField, key), evtlog.F("body", string(body))}}
}
