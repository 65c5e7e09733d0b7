package archivetest

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
)

// bounds reads every range between, on and around a few records.
func (c *conform) bounds() {
	var all []evtlog.Record
	for _, n := range []int{2, 3, 5, 8, 9, 13} {
		all = append(all, Records(n, n)...)
	}
	w := c.append(evtid.ID{}, all[:1])
	w = c.append(w, all[1:4])
	c.append(w, all[4:])
	edges := []evtid.ID{{}, evtid.ID{}.Next(), evtid.Max}
	for _, r := range all {
		edges = append(edges, r.ID.Prev(), r.ID, r.ID.Next())
	}
	for _, after := range edges {
		for _, to := range edges {
			want := within(all, after, to)
			c.wantRange(c.stream, archive.Range{After: after, To: to}, want)
			slices.Reverse(want)
			c.wantRange(c.stream, archive.Range{After: after, To: to, Reverse: true}, want)
		}
	}
}

// within is the oracle: the records with after < id <= to, all when to is zero.
func within(all []evtlog.Record, after, to evtid.ID) (in []evtlog.Record) {
	for _, r := range all {
		if after.Less(r.ID) && (to.IsZero() || !to.Less(r.ID)) {
			in = append(in, r)
		}
	}
	return in
}

func (c *conform) ownership() {
	c.append(evtid.ID{}, Records(1, 5))
	got, err := c.read(c.ctx, c.stream, archive.Range{})
	if err != nil {
		c.Fatalf("Read failed: %v", err)
	}
	for _, r := range got {
		for i := range r.Fields {
			r.Fields[i] = evtlog.F("overwritten", "by the receiver")
		}
		// An append must not reach into a neighbour's fields.
		_ = append(r.Fields, evtlog.F("appended", "by the receiver"))
	}
	c.wantRecords(Records(1, 5))
	got, err = c.read(c.ctx, c.stream, archive.Range{})
	if err != nil {
		c.Fatalf("Read failed: %v", err)
	}
	for _, r := range got {
		_ = append(r.Fields, evtlog.F("appended", "by the receiver"))
	}
	if why := differ(got, Records(1, 5)); why != "" {
		c.Fatalf("after appending to the fields of each record: %s", why)
	}
}

// openEnd appends during a read with an open end.
func (c *conform) openEnd() {
	w := c.append(evtid.ID{}, Records(1, 10))
	for _, reverse := range []bool{false, true} {
		last := int(w.UnixMilli() - evtid.EpochMillis)
		want := Records(1, last)
		if reverse {
			slices.Reverse(want)
		}
		var got []evtlog.Record
		for rec, err := range c.a.Read(c.ctx, c.stream, archive.Range{Reverse: reverse}) {
			if err != nil {
				c.Fatalf("Read failed: %v", err)
			}
			got = append(got, rec)
			if len(got) == 1 {
				w = c.append(w, Records(last+1, last+3))
			}
		}
		if why := differ(got, want); why != "" {
			c.Fatalf("Read with an open end (reverse %t) during an append: %s", reverse, why)
		}
	}
}

func (c *conform) atLeastReached() {
	w := c.append(evtid.ID{}, Records(1, 3))
	c.append(w, Records(5, 6))
	for _, atLeast := range []evtid.ID{ID(1), ID(3), ID(3).Next(), ID(4), ID(6)} {
		c.wantRange(c.stream, archive.Range{To: ID(3), AtLeast: atLeast}, Records(1, 3))
		c.wantRange(c.stream, archive.Range{After: ID(3), AtLeast: atLeast, Reverse: true}, []evtlog.Record{Records(6, 6)[0], Records(5, 5)[0]})
	}
}

func (c *conform) atLeastWaits() {
	w := c.append(evtid.ID{}, Records(1, 3))
	type reply struct {
		got []evtlog.Record
		err error
	}
	done := make(chan reply, 1)
	go func() {
		got, err := c.read(c.ctx, c.stream, archive.Range{After: ID(2), AtLeast: ID(5)})
		done <- reply{got, err}
	}()
	// Only the second append reaches AtLeast.
	w = c.append(w, Records(4, 4))
	c.append(w, Records(5, 6))
	select {
	case a := <-done:
		if a.err != nil {
			c.Fatalf("Read failed although the watermark was reached: %v", a.err)
		}
		if why := differ(a.got, Records(3, 6)); why != "" {
			c.Fatalf("Read that had to wait for the watermark: %s", why)
		}
	case <-c.ctx.Done():
		c.Fatalf("Read still waits for a watermark that was reached")
	}
}

func (c *conform) atLeastGivesUp() {
	c.append(evtid.ID{}, Records(1, 3))
	for _, atLeast := range []evtid.ID{ID(3).Next(), evtid.Max} {
		ctx, cancel := context.WithTimeout(c.ctx, 200*time.Millisecond)
		got, err := c.read(ctx, c.stream, archive.Range{AtLeast: atLeast})
		cancel()
		if len(got) > 0 || !errors.Is(err, archive.ErrBehind) {
			c.Fatalf("Read at least %s of watermark %s gave %d records and %v; want ErrBehind and no record", atLeast, ID(3), len(got), err)
		}
	}
}

// earlyBreak breaks out of many reads, and checks that they leave no goroutines behind.
func (c *conform) earlyBreak() {
	w := c.append(evtid.ID{}, Records(1, 2000))
	leave := func(times int) {
		for i := range times {
			for rec, err := range c.a.Read(c.ctx, c.stream, archive.Range{Reverse: i%2 == 1}) {
				if err != nil {
					c.Fatalf("Read failed: %v", err)
				}
				_ = rec
				break
			}
		}
	}
	const slack = 20
	leave(3)
	before := runtime.NumGoroutine()
	leave(100)
	for runtime.NumGoroutine() > before+slack {
		if c.ctx.Err() != nil {
			c.Fatalf("%d goroutines before and %d after 100 reads that were left early", before, runtime.NumGoroutine())
		}
		<-time.After(time.Millisecond)
	}
	c.append(w, Records(2001, 2002))
	c.wantRecords(Records(1, 2002))
}

func (c *conform) endedContext() {
	w := c.append(evtid.ID{}, Records(1, 3))
	ctx, cancel := context.WithCancel(c.ctx)
	cancel()
	_, appendErr := c.a.Append(ctx, c.stream, w, Records(4, 5))
	_, watermarkErr := c.a.Watermark(ctx, c.stream)
	got, readErr := c.read(ctx, c.stream, archive.Range{})
	for name, err := range map[string]error{"Append": appendErr, "Watermark": watermarkErr, "Read": readErr} {
		if !errors.Is(err, context.Canceled) {
			c.Errorf("%s with a context that has ended: error %v; want context.Canceled", name, err)
		}
	}
	if len(got) > 0 {
		c.Errorf("Read with a context that has ended gave %d records", len(got))
	}
	c.wantWatermark(w)
	c.wantRecords(Records(1, 3))
}

func (c *conform) contextEnds() {
	const appends, each = 10, 1000
	var w evtid.ID
	for i := range appends {
		w = c.append(w, Records(i*each+1, (i+1)*each))
	}
	for _, reverse := range []bool{false, true} {
		ctx, cancel := context.WithCancel(c.ctx)
		n, err := 0, error(nil)
		for _, err = range c.a.Read(ctx, c.stream, archive.Range{Reverse: reverse}) {
			if err != nil {
				break
			}
			n++
			cancel()
		}
		cancel()
		if !errors.Is(err, context.Canceled) {
			c.Fatalf("Read (reverse %t) whose context ended after the first record gave %d records and %v; want context.Canceled", reverse, n, err)
		}
	}
}

// CheckCounts calls Count until it has covered the cuts. It returns an error unless the counts obey
// the contract, and are those of the records with these ids.
func CheckCounts(ctx context.Context, a archive.Archive, stream evtlog.StreamName, cuts, ids []evtid.ID) error {
	for to := cuts[len(cuts)-1]; cuts[0].Less(to); {
		below := slices.DeleteFunc(slices.Clone(cuts), func(cut evtid.ID) bool { return !cut.Less(to) })
		counts, err := a.Count(ctx, stream, append(below, to))
		if err != nil {
			return err
		}
		if len(counts) == 0 {
			return fmt.Errorf("no count through %s", to)
		}
		for _, c := range counts {
			want := len(slices.DeleteFunc(slices.Clone(ids), func(id evtid.ID) bool { return !c.After.Less(id) || c.To.Less(id) }))
			crosses := slices.ContainsFunc(cuts, func(cut evtid.ID) bool { return c.After.Less(cut) && cut.Less(c.To) })
			if c.To != to || !c.After.Less(c.To) || crosses || c.Records != int64(want) {
				return fmt.Errorf("the count through %s is %+v; want %d records, and no cut within", to, c, want)
			}
			to = c.After
		}
	}
	return nil
}

func (c *conform) wantCounts(want []evtlog.Record, cuts ...evtid.ID) {
	c.Helper()
	var ids []evtid.ID
	for _, r := range want {
		ids = append(ids, r.ID)
	}
	if err := CheckCounts(c.ctx, c.a, c.stream, cuts, ids); err != nil {
		c.Fatalf("Count(%v): %v", cuts, err)
	}
}

func (c *conform) counts() {
	c.append(c.append(evtid.ID{}, Records(1, 5)), Records(6, 9))
	c.drop(archive.Floor{Lost: []archive.Span{{First: ID(9).Next(), Last: ID(20)}}})
	c.append(ID(20), Records(21, 25))
	c.drop(archive.Floor{Lost: []archive.Span{{First: ID(25).Next(), Last: ID(30)}}})
	for _, deleted := range []evtid.ID{{}, ID(3), ID(15), ID(25)} {
		c.drop(archive.Floor{Deleted: deleted})
		want := slices.DeleteFunc(slices.Concat(Records(1, 9), Records(21, 25)), func(r evtlog.Record) bool { return !deleted.Less(r.ID) })
		c.wantCounts(want, evtid.ID{}, ID(30))
		c.wantCounts(want, evtid.ID{}, ID(1), ID(2), ID(5), ID(7).Prev(), ID(9), ID(12), ID(20), ID(22), ID(27))
		c.wantCounts(want, ID(4), ID(23))
	}
	for _, cuts := range [][]evtid.ID{{ID(1)}, {ID(1), ID(1)}, {ID(2), ID(1)}} {
		if _, err := c.a.Count(c.ctx, c.stream, cuts); !errors.Is(err, archive.ErrRejected) {
			c.Fatalf("Count(%v): %v", cuts, err)
		}
	}
}

func (c *conform) countsOfDropped() {
	c.append(evtid.ID{}, Records(1, 9))
	c.drop(archive.Floor{Deleted: ID(2), Dropped: ID(5)})
	c.wantCounts(nil, evtid.ID{}, ID(2))
	c.wantCounts(Records(6, 9), ID(5), ID(7), ID(9))
	counts, err := c.a.Count(c.ctx, c.stream, []evtid.ID{{}, ID(9)})
	if err != nil || !slices.Equal(counts, []archive.Count{{After: ID(5), To: ID(9), Records: 4}}) {
		c.Fatalf("Count = %+v, %v; want it to end at the floor", counts, err)
	}
	_, err = c.a.Count(c.ctx, c.stream, []evtid.ID{{}, ID(5)})
	if _, ok := errors.AsType[*archive.FloorError](err); !ok {
		c.Fatalf("Count of dropped records: %v", err)
	}
}
