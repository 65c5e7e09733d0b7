package archivetest

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
)

func (c *conform) emptyArchive() {
	c.wantWatermark(evtid.ID{})
	c.wantRecords(nil)
	c.wantRange(c.stream, archive.Range{After: ID(1), To: ID(9)}, nil)
	c.wantRange(c.stream, archive.Range{To: ID(9), Reverse: true}, nil)
}

func (c *conform) appendMoves() {
	w := c.append(evtid.ID{}, Records(1, 3))
	c.wantWatermark(ID(3))
	w = c.append(w, Records(4, 4))
	c.wantWatermark(ID(4))
	// Ids need not be dense.
	c.append(w, Records(40, 45))
	c.wantWatermark(ID(45))
	c.wantRecords(slices.Concat(Records(1, 4), Records(40, 45)))
}

func (c *conform) duplicateAppend() {
	c.append(evtid.ID{}, Records(1, 3))
	c.append(evtid.ID{}, Records(1, 3))
	c.wantRecords(Records(1, 3))
	c.append(ID(3), Records(4, 5))
	c.append(ID(3), Records(4, 5))
	// A retry can arrive after other appends have succeeded.
	c.append(evtid.ID{}, Records(1, 3))
	c.append(ID(5), Records(6, 6))
	c.append(ID(3), Records(4, 5))
	c.wantWatermark(ID(6))
	c.wantRecords(Records(1, 6))
	// Source is where a copy was read from, not part of the record.
	again := Records(6, 6)
	again[0].Source = evtlog.Archived
	c.append(ID(5), again)
	c.wantRecords(Records(1, 6))
}

func (c *conform) differentAppend() {
	stored := Records(1, 3)
	stored[1].Fields = []evtlog.Field{evtlog.F("a", "1"), evtlog.F("b", "2")}
	c.append(evtid.ID{}, stored)
	other := func(change func(r *evtlog.Record)) []evtlog.Record {
		records := slices.Clone(stored)
		records[1].Fields = slices.Clone(stored[1].Fields)
		change(&records[1])
		return records
	}
	for name, records := range map[string][]evtlog.Record{
		"fewer records":   stored[:2],
		"more records":    slices.Concat(stored, Records(4, 4)),
		"another id":      other(func(r *evtlog.Record) { r.ID = r.ID.Next() }),
		"another value":   other(func(r *evtlog.Record) { r.Fields[0].Value = "9" }),
		"another name":    other(func(r *evtlog.Record) { r.Fields[0].Name = "z" }),
		"another order":   other(func(r *evtlog.Record) { slices.Reverse(r.Fields) }),
		"another split":   other(func(r *evtlog.Record) { r.Fields = []evtlog.Field{evtlog.F("a", "1b"), evtlog.F("", "2")} }),
		"a field less":    other(func(r *evtlog.Record) { r.Fields = r.Fields[:1] }),
		"without a brand": other(func(r *evtlog.Record) { r.Unbranded = true }),
	} {
		w, err := c.a.Append(c.ctx, c.stream, evtid.ID{}, records)
		if err == nil {
			c.Fatalf("an append with %s on a watermark that has moved got %q; want a *ConflictError", name, w)
		}
		c.wantConflict(err, evtid.ID{}, ID(3))
	}
	c.wantWatermark(ID(3))
	c.wantRecords(stored)
}

func (c *conform) conflict() {
	// In an empty archive.
	_, err := c.a.Append(c.ctx, c.stream, ID(1), Records(2, 3))
	c.wantConflict(err, ID(1), evtid.ID{})
	c.wantWatermark(evtid.ID{})

	c.append(evtid.ID{}, Records(1, 3))
	for _, prev := range []evtid.ID{{}, ID(1), ID(2), ID(3).Prev(), ID(3).Next(), ID(4)} {
		_, err := c.a.Append(c.ctx, c.stream, prev, Records(5, 6))
		c.wantConflict(err, prev, ID(3))
	}
	c.wantWatermark(ID(3))
	c.wantRecords(Records(1, 3))
	c.append(ID(3), Records(5, 6))
	c.wantRecords(slices.Concat(Records(1, 3), Records(5, 6)))
}

func (c *conform) order() {
	c.append(evtid.ID{}, Records(1, 3))
	one := func(n int) evtlog.Record { return Records(n, n)[0] }
	for name, records := range map[string][]evtlog.Record{
		"no records (nil)":      nil,
		"no records (empty)":    {},
		"a record twice":        {one(4), one(5), one(5)},
		"records out of order":  {one(4), one(6), one(5)},
		"first equal to prev":   {one(3), one(4)},
		"first below prev":      {one(2), one(4)},
		"a record without id":   {{Fields: one(4).Fields}},
		"the zero id at second": {one(4), {}},
	} {
		w, err := c.a.Append(c.ctx, c.stream, ID(3), records)
		if !errors.Is(err, archive.ErrRejected) {
			c.Errorf("an append with %s = %q, %v; want an error that wraps ErrRejected", name, w, err)
		}
	}
	c.wantWatermark(ID(3))
	c.wantRecords(Records(1, 3))
}

// independent uses stream names that would be equal if an archive joined their parts without a
// separator.
func (c *conform) independent() {
	names := []evtlog.StreamName{
		evtlog.StreamName("q" + c.suffix + "/s"),
		evtlog.StreamName("q" + c.suffix + "/s.archived"),
		evtlog.StreamName("q" + c.suffix + "/S"),
		evtlog.StreamName("q" + c.suffix + "/ss"),
		evtlog.StreamName("q" + c.suffix + "s/s"),
		evtlog.StreamName("q" + c.suffix + "/s/s"),
		evtlog.StreamName("q" + c.suffix + ":s/s"),
		evtlog.StreamName("s/q" + c.suffix),
	}
	for i, name := range names {
		c.wantWatermarkOf(name, evtid.ID{})
		c.appendInto(name, evtid.ID{}, Records(1, i+1))
	}
	for i, name := range names {
		c.wantWatermarkOf(name, ID(i+1))
		c.appendInto(name, ID(i+1), Records(20+i, 30))
	}
	for i, name := range names {
		c.wantWatermarkOf(name, ID(30))
		c.wantRecordsOf(name, slices.Concat(Records(1, i+1), Records(20+i, 30)))
	}
}

func (c *conform) keepsNothing() {
	records := Records(1, 3)
	c.append(evtid.ID{}, records)
	for i := range records {
		if want := Records(i+1, i+1)[0]; !equal(records[i], want) {
			c.Fatalf("Append changed the caller's record %d to %#v", i, records[i])
		}
		records[i].Fields[0] = evtlog.F("overwritten", "by the caller")
		records[i].ID = ID(99)
	}
	c.wantRecords(Records(1, 3))
}

func (c *conform) recordsReturn() {
	var allBytes strings.Builder
	for b := range 256 {
		allBytes.WriteByte(byte(b))
	}
	var many []evtlog.Field
	for i := range 1000 {
		many = append(many, evtlog.F("field-"+strconv.Itoa(i), strconv.Itoa(i)))
	}
	bodies := [][]evtlog.Field{
		nil,
		{},
		{evtlog.F("", "")},
		{evtlog.F("name", ""), evtlog.F("", "value")},
		{evtlog.F("b", "1"), evtlog.F("a", "2"), evtlog.F("b", "3"), evtlog.F("b", "1")},
		{evtlog.F(allBytes.String(), allBytes.String())},
		{evtlog.F("nul\x00nul", "\x00"), evtlog.F("\xff\xfe", "\xc3\x28")},
		{evtlog.F("line\r\n", "$5\r\nhello\r\n"), evtlog.F("{json}", `{"a":"b"}`)},
		{evtlog.F("id", "EVTnot-an-id"), evtlog.F("id", ID(1).String())},
		{evtlog.F("größe", "9 µm — ✔")},
		many,
	}
	var want []evtlog.Record
	for i, fields := range bodies {
		want = append(want, evtlog.Record{ID: ID(2*i + 1), Fields: fields}, evtlog.Record{ID: ID(2*i + 2), Fields: fields, Unbranded: true})
	}
	w := c.append(evtid.ID{}, want[:5])
	c.append(w, want[5:])
	c.wantRecords(want)
}

// large appends several MiB that include records of the maximum size, and checks that larger
// records are rejected.
func (c *conform) large() {
	body := strings.Repeat("0123456789abcdef", evtlog.MaxRecordBytes/16)
	most := make([]evtlog.Field, evtlog.MaxFields)
	for i := range most {
		most[i] = evtlog.F("", body[:len(body)/len(most)])
	}
	want := []evtlog.Record{{ID: ID(1), Fields: []evtlog.Field{evtlog.F("", body)}}, {ID: ID(2), Fields: most}}
	for _, r := range Records(3, 5000) {
		r.Fields = append(r.Fields, evtlog.F("body", body[r.ID.UnixMilli()%1000:][:400]))
		want = append(want, r)
	}
	w := c.append(evtid.ID{}, want)
	c.append(evtid.ID{}, want)
	c.wantRecords(want)
	for name, fields := range map[string][]evtlog.Field{
		"too many bytes":  {evtlog.F("x", body)},
		"too many fields": append(most, evtlog.F("", "")),
	} {
		_, err := c.a.Append(c.ctx, c.stream, w, []evtlog.Record{{ID: ID(6000), Fields: fields}})
		if !errors.Is(err, archive.ErrRejected) || !strings.Contains(err.Error(), ID(6000).String()) {
			c.Errorf("Append of a record with %s: error %v; want one that wraps ErrRejected and names the record", name, err)
		}
	}
	c.wantWatermark(w)
}

// edgeIDs appends the lowest and the highest valid ID.
func (c *conform) edgeIDs() {
	first, last := evtid.ID{}.Next(), evtid.Max
	want := []evtlog.Record{{ID: first, Fields: Records(1, 1)[0].Fields}, {ID: first.Next()}, {ID: last.Prev()}, {ID: last}}
	w := c.append(evtid.ID{}, want[:1])
	c.wantWatermark(first)
	c.wantRecords(want[:1])
	c.append(w, want[1:])
	c.wantWatermark(last)
	c.wantRecords(want)
	c.wantRange(c.stream, archive.Range{To: first}, want[:1])
	c.wantRange(c.stream, archive.Range{After: first, To: last.Prev()}, want[1:3])
	c.wantRange(c.stream, archive.Range{After: last.Prev(), To: last, Reverse: true}, want[3:])
	c.wantRange(c.stream, archive.Range{After: last, To: last}, nil)
}

// oneWins lets several archivers append different records on the same watermark.
func (c *conform) oneWins() {
	const rounds, rivals = 10, 6
	var w evtid.ID
	var want []evtlog.Record
	for round := range rounds {
		winners := c.race(w, rivals, round*100+1)
		if len(winners) != 1 {
			c.Fatalf("round %d: %d of %d different appends on watermark %q succeeded; want exactly one", round, len(winners), rivals, w)
		}
		want = append(want, winners[0]...)
		w = want[len(want)-1].ID
		c.wantWatermark(w)
	}
	c.wantRecords(want)
}

// race appends different batches after prev at the same time, as many as rivals, and returns
// those that the archive accepted. All others must get a *ConflictError.
func (c *conform) race(prev evtid.ID, rivals, base int) (winners [][]evtlog.Record) {
	errs := make([]error, rivals)
	batches := make([][]evtlog.Record, rivals)
	start := make(chan struct{})
	var wg sync.WaitGroup
	for i := range rivals {
		// Equal IDs, different content, different lengths.
		batches[i] = Records(base, base+i)
		batches[i][0].Fields[0].Value = "rival " + strconv.Itoa(i)
		wg.Go(func() {
			<-start
			_, errs[i] = c.a.Append(c.ctx, c.stream, prev, batches[i])
		})
	}
	close(start)
	wg.Wait()
	for i, err := range errs {
		switch {
		case err == nil:
			winners = append(winners, batches[i])
		case !errors.Is(err, archive.ErrConflict):
			c.Errorf("Append that lost a race on %q: error %v; want ErrConflict", prev, err)
		}
	}
	return winners
}

func (c *conform) manyStreams() {
	const streams, appends = 8, 20
	errs := make([]error, streams)
	names := make([]evtlog.StreamName, streams)
	var wg sync.WaitGroup
	for i := range streams {
		names[i] = evtlog.StreamName(string(c.stream) + "." + strconv.Itoa(i))
		wg.Go(func() {
			var w evtid.ID
			for n := 0; n < appends && errs[i] == nil; n++ {
				w, errs[i] = c.a.Append(c.ctx, names[i], w, Records(n*(i+1)+1, (n+1)*(i+1)))
			}
		})
	}
	wg.Wait()
	for i, name := range names {
		if errs[i] != nil {
			c.Fatalf("Append into %s beside appends of other streams failed: %v", name, errs[i])
		}
		c.wantWatermarkOf(name, ID(appends*(i+1)))
		c.wantRecordsOf(name, Records(1, appends*(i+1)))
	}
}

// readWhileAppending checks that every read returns a state that existed, without gaps, and at
// least up to the watermark that was known before the read.
func (c *conform) readWhileAppending() {
	const appends, each = 40, 7
	ctx, cancel := context.WithCancel(c.ctx)
	defer cancel()
	done := make(chan error, 1)
	go func() {
		var w evtid.ID
		var err error
		for n := 0; n < appends && err == nil; n++ {
			w, err = c.a.Append(ctx, c.stream, w, Records(n*each+1, (n+1)*each))
		}
		done <- err
	}()
	defer func() {
		cancel()
		// All appends are read by now, or the check has failed already.
		if err := <-done; err != nil && !errors.Is(err, context.Canceled) {
			c.Errorf("an append failed: %v", err)
		}
	}()
	for seen := 0; seen < appends*each; {
		w, err := c.a.Watermark(ctx, c.stream)
		if err != nil {
			c.Fatalf("Watermark failed: %v", err)
		}
		got, err := c.read(ctx, c.stream, archive.Range{AtLeast: w})
		if err != nil {
			c.Fatalf("Read at least %q failed: %v", w, err)
		}
		if why := differ(got, Records(1, len(got))); why != "" {
			c.Fatalf("Read while appending: %s", why)
		}
		if len(got) > 0 && got[len(got)-1].ID.Less(w) || len(got) == 0 && !w.IsZero() || len(got)%each != 0 || len(got) < seen {
			c.Fatalf("Read at least %q gave %d records of appends of %d, %d before; want whole appends, at least up to the watermark, and never fewer", w, len(got), each, seen)
		}
		seen = len(got)
		select {
		case err := <-done:
			done <- nil
			if err != nil {
				c.Fatalf("Append beside reads failed: %v", err)
			}
		default:
		}
	}
}

// divergedHistory appends two histories that contain the same ID, as can happen after Redis has lost
// data. Each record is large enough to fill a block, so one block of the second history begins
// exactly where the first history ends.
func (c *conform) divergedHistory() {
	records := Records(1, 4)
	for i := range records {
		records[i].Fields = append(records[i].Fields, evtlog.F("padding", strings.Repeat("x", 100<<10)))
	}
	archived := []evtlog.Record{records[0], records[2]}
	w := c.append(evtid.ID{}, archived)

	withoutCommonStart := records[1:]
	for _, diverged := range [][]evtlog.Record{withoutCommonStart, records} {
		_, err := c.a.Append(c.ctx, c.stream, evtid.ID{}, diverged)
		c.wantConflict(err, evtid.ID{}, w)
		c.wantWatermark(w)
		c.wantRecords(archived)
	}
}
