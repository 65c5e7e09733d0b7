package archiver

import (
	"slices"
	"strings"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/notice"
)

// produce appends n records at one moment, as a plain client with a MAXLEN does.
func (w *world) produce(n int, maxLen string) {
	words := []string{"EVAL", "for i = 2, #ARGV do redis.call('XADD', KEYS[1], 'MAXLEN', ARGV[1], ARGV[i], 'k', 'v') end", "1", feed.Key(), maxLen}
	for range n {
		w.appended++
		words = append(words, id(w.appended).Entry())
	}
	w.server.Do(words...)
}

// unreported counts the records that are neither archived nor in a report.
func (w *world) unreported() (n int) {
	archived, lost := w.archived(), events[notice.Lost](w)
	for i := 1; i <= w.appended; i++ {
		named := slices.ContainsFunc(lost, func(l notice.Lost) bool {
			return l.Group == "" && l.After.Less(id(i)) && !l.To.Less(id(i))
		})
		if !named && !slices.Contains(archived, id(i)) {
			n++
		}
	}
	return n
}

// remove deletes a record that a worker has finished. It uses XACKDEL if the server has it.
func (w *world) remove(record evtid.ID) {
	w.server.Do("XGROUP", "CREATE", feed.Key(), "workers", "0")
	w.server.Do("XREADGROUP", "GROUP", "workers", "w", "STREAMS", feed.Key(), ">")
	reply := w.server.Do("XACKDEL", feed.Key(), "workers", "ACKED", "IDS", "1", record.Entry())
	if strings.Contains(reply, "unknown command") {
		w.server.Do("XDEL", feed.Key(), record.Entry())
	}
}

// Another program adds records and removes some at once, at each step of a pass in turn. No loss
// detector can have seen them.
func TestUnseenRemovalAtEachStep(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	removals := map[string]func(){
		"MAXLEN 5": func() { w.produce(20, "5") },
		"MAXLEN 0": func() { w.produce(20, "0") },
		"a worker deletes the newest": func() {
			w.produce(1, "100")
			w.remove(id(w.appended))
		},
		"a worker deletes one of evtlog's": func() {
			w.append(3)
			w.remove(id(w.appended - 1))
		},
	}
	for name, c := range map[string]struct {
		before int
		cfg    Config
	}{
		"nothing is archived": {},
		"archived":            {before: 5},
		"archived, then none": {before: 5, cfg: Config{Keep: evtlog.Keep{For: 1, Exact: true}}},
	} {
		for how, removal := range removals {
			for at, steps := 0, 1; at < steps; at++ {
				w.reset()
				w.produce(c.before, "5")
				a := w.archiver(c.cfg, nil)
				w.must(a.sweep(t.Context()))
				steps = 0
				a.log = atOne{steppedLog{w.log, func() error {
					if steps == at {
						removal()
					}
					steps++
					return nil
				}}}
				w.must(a.sweep(t.Context()))
				w.must(a.sweep(t.Context()))
				a.log = atOne{w.log}
				w.must(a.sweep(t.Context()))
				if n := w.unreported(); n > 0 {
					t.Errorf("%s; %s at step %d: %d records are gone without a report", name, how, at, n)
				}
			}
		}
	}
}

// Records that were removed before the first pass, or after they were archived, are no loss.
func TestHarmlessRemovalsAreNotReported(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.produce(20, "5")
	w.server.Do("XDEL", feed.Key(), id(18).Entry())
	a := w.archiver(Config{Keep: evtlog.Keep{For: 1, Exact: true}}, nil)
	for range 3 {
		w.must(a.sweep(t.Context()))
		w.produce(3, "5")
	}
	a.cfg.Keep = evtlog.Keep{}
	w.must(a.sweep(t.Context()))
	w.server.Do("XDEL", feed.Key(), id(w.appended).Entry())
	w.produce(1, "5")
	w.must(a.sweep(t.Context()))
	if lost := events[notice.Lost](w); len(lost) > 0 {
		t.Errorf("reported %+v", lost)
	}
}
