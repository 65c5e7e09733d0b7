package console

import (
	"context"
	"flag"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/testing/browser"
)

// load is how long the page is watched. A minute shows more than CI has time for:
//
//	go test ./console -run TestPageUnderLoad -load 1m
var load = flag.Duration("load", 6*time.Second, "how long TestPageUnderLoad watches the page")

// perSecond is how many records a second are appended meanwhile.
const perSecond = 5000

// TestPageUnderLoad appends 5,000 records a second while a browser shows the stream. The
// page must stay responsive, and must not keep what it has shown.
func TestPageUnderLoad(t *testing.T) {
	s := serve(t, Options{}, ok)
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
	if _, err := p.Until(`document.querySelectorAll(".feed li button").length > 0`, 20*time.Second); err != nil {
		t.Fatal(err)
	}
	before, err := p.Memory()
	if err != nil {
		t.Fatal(err)
	}
	// The time between two timers says how long a click would wait.
	began, first := time.Now(), s.feed.Stats().Appended
	waits, err := browser.Eval[[]float64](p, `new Promise(done => {
		const waits = [], end = performance.now() + `+strconv.FormatInt(load.Milliseconds(), 10)+`;
		let last = performance.now();
		const timer = setInterval(() => {
			const now = performance.now();
			waits.push(now - last - 10); last = now;
			if (now > end) { clearInterval(timer); done(waits.sort((a, b) => a - b)); }
		}, 10);
	})`)
	if err != nil {
		t.Fatal(err)
	}
	after, err := p.Memory()
	if err != nil {
		t.Fatal(err)
	}
	rate := float64(s.feed.Stats().Appended-first) / time.Since(began).Seconds()
	median, most := waits[len(waits)/2], waits[len(waits)*9/10]
	t.Logf("%.0f records a second; a click waits %.0f ms, nine in ten wait less than %.0f ms; the page's memory went from %.1f to %.1f MB", rate, median, most, before, after)
	if median > 20 || most > 200 {
		t.Errorf("a click waits %.0f ms, one in ten more than %.0f ms", median, most)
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
		if _, err := s.feed.AppendBatch(context.WithoutCancel(ctx), records); err != nil {
			s.t.Error(err)
			return
		}
	}
}
