package archivetest

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

var feed = evtlog.StreamName("cm/feed")

// failAt returns a hook that fails one step.
func failAt(step Step, err error) Hook {
	return func(_ context.Context, at Step) error {
		if at == step {
			return err
		}
		return nil
	}
}

func TestHooksFailTheirStep(t *testing.T) {
	boom := errors.New("boom")
	m := NewMemory()

	m.SetHook(failAt(BeforeAppend, boom))
	if _, err := m.Append(t.Context(), feed, evtid.ID{}, Records(1, 2)); !errors.Is(err, boom) {
		t.Fatalf("append that fails before: %v", err)
	}
	if w, _ := m.Watermark(t.Context(), feed); !w.IsZero() {
		t.Fatalf("append that failed before its commit moved the watermark to %s", w)
	}

	m.SetHook(failAt(AfterAppend, boom))
	if _, err := m.Append(t.Context(), feed, evtid.ID{}, Records(1, 2)); !errors.Is(err, boom) {
		t.Fatalf("append that fails after: %v", err)
	}
	if w, _ := m.Watermark(t.Context(), feed); w != ID(2) {
		t.Fatalf("append whose reply was lost left the watermark at %q", w)
	}

	m.SetHook(failAt(BeforeWatermark, boom))
	if _, err := m.Watermark(t.Context(), feed); !errors.Is(err, boom) {
		t.Fatalf("watermark: %v", err)
	}

	for _, step := range []Step{BeforeRead, BeforeRecord} {
		m.SetHook(failAt(step, boom))
		var got error
		for _, err := range m.Read(t.Context(), feed, archive.Range{}) {
			got = err
		}
		if !errors.Is(got, boom) {
			t.Fatalf("read that fails %s: %v", step, got)
		}
	}

	m.SetHook(nil)
	if w, err := m.Watermark(t.Context(), feed); err != nil || w != ID(2) {
		t.Fatalf("without a hook: %q, %v", w, err)
	}
}

func TestFollowerIsBehindUntilItApplies(t *testing.T) {
	leader := NewMemory()
	f := NewFollower(leader)
	if _, err := f.Append(t.Context(), feed, evtid.ID{}, Records(1, 4)); err != nil {
		t.Fatal(err)
	}
	if w, err := f.Watermark(t.Context(), feed); err != nil || w != ID(4) {
		t.Fatalf("the watermark is the leader's: got %q, %v", w, err)
	}
	count := func(r archive.Range) (n int) {
		for _, err := range f.Read(t.Context(), feed, r) {
			if err != nil {
				t.Fatal(err)
			}
			n++
		}
		return n
	}
	if n := count(archive.Range{}); n != 0 {
		t.Fatalf("a node that applied nothing gave %d records", n)
	}
	f.Apply(feed, ID(2))
	f.Apply(feed, ID(1))
	if n := count(archive.Range{}); n != 2 {
		t.Fatalf("a node that applied two records gave %d", n)
	}
	read := make(chan int)
	go func() { read <- count(archive.Range{AtLeast: ID(4)}) }()
	f.Apply(feed, ID(3))
	f.Apply(feed, ID(4))
	if n := <-read; n != 4 {
		t.Fatalf("a read that waited gave %d records, want 4", n)
	}
}

func TestMemoryLiveHasTheRulesOfTheServer(t *testing.T) {
	var l MemoryLive
	ctx := t.Context()
	if top, _, err := l.End(ctx); err != nil || !top.IsZero() {
		t.Fatalf("top of an absent stream: %q, %v", top, err)
	}
	if err := l.Append(Records(1, 5)...); err != nil {
		t.Fatal(err)
	}
	if err := l.Append(Records(5, 6)...); !errors.Is(err, evtlog.ErrNonMonotonic) {
		t.Fatalf("append at the top: %v", err)
	}
	if n := l.TrimThrough(ID(5)); n != 5 {
		t.Fatalf("trim removed %d", n)
	}
	if top, _, _ := l.End(ctx); top != ID(5) {
		t.Fatalf("the top after a trim of everything is %q", top)
	}
	if err := l.Append(Records(3, 3)...); !errors.Is(err, evtlog.ErrNonMonotonic) {
		t.Fatalf("append below a trimmed top: %v", err)
	}
	l.Publish(ID(5))
	l.Publish(ID(3))
	if page, state, err := l.ReadPage(ctx, redislog.PageQuery{Window: evtlog.Window{To: ID(9), Limit: 10}}); err != nil || len(page) != 0 || state.Published != ID(5) {
		t.Fatalf("page %v, watermark %q, %v", page, state.Published, err)
	}
	l.DropPublished()
	if _, state, _ := l.ReadPage(ctx, redislog.PageQuery{Window: evtlog.Window{To: ID(9), Limit: 10}}); !state.Published.IsZero() {
		t.Fatalf("watermark %q after it was dropped", state.Published)
	}
	if _, _, err := l.ReadPage(ctx, redislog.PageQuery{Window: evtlog.Window{To: ID(9), Limit: 0}}); err == nil {
		t.Fatal("a page of no records was given")
	}
}

func TestMemoryLivePages(t *testing.T) {
	var l MemoryLive
	if err := l.Append(Records(1, 6)...); err != nil {
		t.Fatal(err)
	}
	tests := map[string]struct {
		after, to evtid.ID
		n         int
		up, down  []evtlog.Record
	}{
		"all":            {evtid.ID{}, evtid.Max, 10, Records(1, 6), Records(1, 6)},
		"bounds":         {ID(2), ID(5), 10, Records(3, 5), Records(3, 5)},
		"count":          {ID(1), ID(6), 2, Records(2, 3), Records(5, 6)},
		"nothing":        {ID(3), ID(3), 10, nil, nil},
		"inverted":       {ID(5), ID(2), 10, nil, nil},
		"a zero to":      {evtid.ID{}, evtid.ID{}, 10, nil, nil},
		"between ids":    {ID(2).Next(), ID(4).Prev(), 10, Records(3, 3), Records(3, 3)},
		"beyond the top": {ID(6), evtid.Max, 10, nil, nil},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			up, _, err := l.ReadPage(t.Context(), redislog.PageQuery{Window: evtlog.Window{After: tt.after, To: tt.to, Limit: tt.n}})
			if err != nil || !slices.EqualFunc(up, tt.up, equal) {
				t.Errorf("Page gave %v, %v; want %v", up, err, tt.up)
			}
			down, _, err := l.ReadPage(t.Context(), redislog.PageQuery{Window: evtlog.Window{After: tt.after, To: tt.to, Limit: tt.n, Reverse: true}})
			slices.Reverse(down)
			if err != nil || !slices.EqualFunc(down, tt.down, equal) {
				t.Errorf("a reverse page gave, reversed, %v, %v; want %v", down, err, tt.down)
			}
		})
	}
}
