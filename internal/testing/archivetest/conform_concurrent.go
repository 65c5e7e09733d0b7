package archivetest

import (
	"context"
	"errors"
	"strconv"
	"sync"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
)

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
		// Equal ids, different content, different lengths.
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
