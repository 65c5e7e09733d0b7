//go:build tooltests

package console

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/testing/browser"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// perSecond is how many records a second are appended.
const perSecond = 5000

// The test appends 5,000 records per second while a browser displays the stream.
func TestPageBoundsRowsAndMemoryUnderLoad(t *testing.T) {
	t.Parallel()
	s := newSite(t, Options{}, acknowledge)
	ctx, cancel := context.WithCancel(t.Context())
	var flood sync.WaitGroup
	defer flood.Wait()
	defer cancel()
	flood.Go(func() { s.flood(ctx) })
	b, err := browser.Start(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	p, err := b.Open(s.URL+"/ops/console/#/s/cm/feed", browser.View{Width: 1280, Height: 900})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := p.Until(`document.querySelectorAll(".feed li button").length > 0`, wait.Timeout); err != nil {
		t.Fatal(err)
	}
	before, err := p.Memory()
	if err != nil {
		t.Fatal(err)
	}
	first := s.feed.Admin().Stats().Appended
	wait.For(t, "more records", func() bool { return s.feed.Admin().Stats().Appended > first+6*perSecond })
	if rows, err := browser.Eval[int](p, `document.querySelectorAll(".feed li button").length`); err != nil || rows > maxLiveRows {
		t.Errorf("the page shows %d records, %v", rows, err)
	}
	after, err := p.Memory()
	if err != nil {
		t.Fatal(err)
	}
	if after > before+10 {
		t.Errorf("the page's memory grew from %.1f to %.1f MB", before, after)
	}
}

// flood appends until ctx ends.
func (s site) flood(ctx context.Context) {
	const batch = perSecond / 50
	records := make([][]evtlog.Field, batch)
	for i := range records {
		records[i] = []evtlog.Field{evtlog.F("event", "scored"), evtlog.F("player", "ada"), evtlog.F("score", "480")}
	}
	ticker := time.NewTicker(time.Second / 50)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		if _, err := s.feed.AppendBatch(context.WithoutCancel(ctx), records...); err != nil {
			s.t.Error(err)
			return
		}
	}
}
