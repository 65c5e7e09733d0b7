package publisher

import (
	"fmt"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
)

func TestDecide(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name string
		e    evidence
		want verdict
	}{
		{"there, as sent", evidence{Found: true, Same: true, Passed: true}, committed},
		{"there, but another record", evidence{Found: true, Passed: true}, notWritten},
		{"absent above the top", evidence{}, resend},
		{"absent above the top of an empty stream", evidence{Trimmed: true}, resend},
		{"absent below the top, an older record is live", evidence{Passed: true}, notWritten},
		{"absent below the top, all that is live is newer", evidence{Passed: true, Trimmed: true}, askArchive},
		{"archived as sent", evidence{Passed: true, Trimmed: true, Archive: same}, committed},
		{"archived, but another record", evidence{Passed: true, Trimmed: true, Archive: different}, notWritten},
		{"neither live nor archived", evidence{Passed: true, Trimmed: true, Archive: missing}, notWritten},
		{"trimmed, and no archive", evidence{Passed: true, Trimmed: true, Archive: noArchive}, unknowable},
	} {
		if got := decide(tt.e); got != tt.want {
			t.Errorf("%s: verdict %d, want %d", tt.name, got, tt.want)
		}
	}
}

func TestAim(t *testing.T) {
	t.Parallel()
	for overtakes, want := range []int64{0, 0, 2, 4, 8, 16, 16} {
		if got := clockLead(overtakes); got != want {
			t.Errorf("after %d rejections in a row ids are minted %d ms ahead, want %d", overtakes, got, want)
		}
	}
	if got := clockLead(1000); got != maxClockLead {
		t.Errorf("after many rejections: %d ms", got)
	}
}

// The server comes back empty while an id is in doubt that the archive has passed. If it were
// sent again, it would be below the watermark, and readers would skip it.
func TestAnIDBelowTheWatermarkIsNotSentAgain(t *testing.T) {
	t.Parallel()
	f, arch := &fakeStream{}, archivetest.NewMemory()
	full := true
	restart := func(_, _ evtid.ID, _ int) {
		f.mu.Lock()
		defer f.mu.Unlock()
		if !full {
			return
		}
		if _, err := arch.Append(t.Context(), feedName, evtid.ID{}, f.records); err != nil {
			t.Error(err)
		}
		full, f.records, f.top = false, nil, evtid.ID{}
	}
	p := onFake(t, f, Config{OnCommit: restart})
	p.archive = arch
	// The first flush is lost unsent. Of the second the first record is rejected,
	// and once the other one is committed and archived the server restarts.
	f.onFlush = onceBroken(false)
	var first evtid.ID
	f.reject = func(id evtid.ID) error {
		if first.IsZero() {
			first = id
		}
		if full && id == first {
			return &redislog.ServerError{Message: "OOM no room", Class: redislog.Backpressure}
		}
		return nil
	}
	run(t, p)
	receipts, _ := p.AppendBatch(t.Context(), [][]evtlog.Field{{evtlog.F("k", "1")}, {evtlog.F("k", "2")}}...)
	if len(receipts) != 2 || receipts[1].Err != nil {
		t.Errorf("%+v; want the second committed", receipts)
	}
	for _, r := range f.all() {
		if !receipts[1].ID.Less(r.ID) {
			t.Errorf("%+v is in the stream, below the watermark %s", r, receipts[1].ID)
		}
	}
}

// An exhaustive search of a small instance of lost replies: three records, three connections,
// commands of dead connections that still arrive, memory that runs out and comes back, an
// archiver that archives and trims at any moment. In every reachable state, the result that a
// caller got must be true, and stay true.
//
// If a rule of decide is left out, or the order of the steps is changed, the search must fail.
// This tests the search itself.

const (
	exploredRecords = 3
	exploredConns   = 3
)

// rules switch the lookup of an outcome to a wrong order.
type rules struct {
	// absentIsFinal: absent means not written, whatever the top.
	absentIsFinal bool
	// archiveFirst: the archive is asked before the lookup.
	archiveFirst bool
	// rejectionIsFinal: a rejection of a copy that was sent again proves that nothing was written.
	rejectionIsFinal bool
	// noArchiveAsked: below the top means not written.
	noArchiveAsked bool
}

// world is one state. It is comparable.
type world struct {
	live, archived [exploredRecords + 1]bool
	top            int
	full           bool
	// conns are the connections so far, the last one the writer's own: the ids
	// next..last are sent and not executed.
	conns  [exploredConns]struct{ next, last int }
	nConns int
	// replies are those of the writer's connection, not read; lost is true when
	// it has hung up.
	replies [exploredRecords + 1]byte
	lost    bool
	// at is the record that is being resolved, told has the results that callers got.
	at   int
	told [exploredRecords + 1]byte
	// evidence is what is known about at; looked is true after the lookup.
	evidence evidence
	checked  bool
}

const (
	accepted byte = iota + 1
	tooSmall
	outOfMemory
)

const (
	toldCommitted byte = iota + 1
	toldNotWritten
)

// olderLive reports whether a record before id is in the stream.
func (w world) olderLive(id int) bool {
	for older := 1; older < id; older++ {
		if w.live[older] {
			return true
		}
	}
	return false
}

func (w world) there(id int) bool { return w.live[id] || w.archived[id] }

// check returns what is wrong with a state.
func (w world) check() string {
	for id := 1; id <= exploredRecords; id++ {
		switch {
		case w.live[id] && w.archived[id] && id > w.top:
			return "a record is archived and still to come"
		case w.told[id] == toldCommitted && !w.there(id):
			return fmt.Sprintf("record %d was called committed and is nowhere", id)
		case w.told[id] == toldNotWritten && w.there(id):
			return fmt.Sprintf("record %d was called not written and is in the log", id)
		}
	}
	return ""
}

// next returns every state that one step leads to.
func (w world) next(r rules) []world {
	return append(w.environment(), w.writer(r)...)
}

func (w world) environment() (out []world) {
	for c := range w.nConns {
		q := w.conns[c]
		if q.next > q.last {
			continue
		}
		out = append(out, w.execute(c))
		if c < w.nConns-1 || w.lost {
			dropped := w
			dropped.conns[c].next = q.last + 1
			out = append(out, dropped)
		}
	}
	toggled := w
	toggled.full = !w.full
	out = append(out, toggled)
	archived, trimmed := w, w
	for id := 1; id <= exploredRecords; id++ {
		archived.archived[id] = archived.archived[id] || w.live[id]
		trimmed.live[id] = w.live[id] && !w.archived[id]
	}
	out = append(out, archived, trimmed)
	if w.nConns > 0 && !w.lost && w.nConns < exploredConns {
		hungUp := w
		hungUp.lost, hungUp.replies = true, [exploredRecords + 1]byte{}
		out = append(out, hungUp)
	}
	return out
}

// execute does the oldest command of a connection.
func (w world) execute(c int) world {
	id := w.conns[c].next
	w.conns[c].next++
	reply := accepted
	switch {
	case w.full:
		reply = outOfMemory
	case id <= w.top:
		reply = tooSmall
	default:
		w.live[id], w.top = true, id
	}
	if c == w.nConns-1 && !w.lost {
		w.replies[id] = reply
	}
	return w
}

func (w world) writer(r rules) []world {
	switch {
	case w.at > exploredRecords:
		return nil
	case w.nConns == 0:
		return []world{w.send()}
	case !w.lost:
		return w.read(r)
	}
	return w.resolve(r)
}

// send opens a connection and sends everything from at on.
func (w world) send() world {
	w.conns[w.nConns].next, w.conns[w.nConns].last = w.at, exploredRecords
	w.nConns++
	w.lost, w.checked, w.evidence = false, false, evidence{}
	w.replies = [exploredRecords + 1]byte{}
	return w
}

func (w world) read(r rules) []world {
	switch reply := w.replies[w.at]; {
	case reply == 0:
		return nil
	case reply == accepted:
		return []world{w.tell(toldCommitted)}
	case w.nConns == 1, r.rejectionIsFinal && reply == outOfMemory:
		return []world{w.tell(toldNotWritten)}
	}
	// A rejection of a copy: lookup again, on a new connection.
	if w.nConns == exploredConns {
		return nil
	}
	w.lost = true
	return []world{w}
}

func (w world) tell(what byte) world {
	w.told[w.at] = what
	w.at++
	w.evidence, w.checked = evidence{}, false
	return w
}

// resolve is one question or one decision.
func (w world) resolve(r rules) []world {
	if r.archiveFirst && w.evidence.Archive == notAsked {
		return []world{w.askArchive()}
	}
	if !w.checked {
		w.checked = true
		w.evidence.Found, w.evidence.Same, w.evidence.Passed = w.live[w.at], w.live[w.at], w.top >= w.at
		w.evidence.Trimmed = !w.olderLive(w.at)
		if r.absentIsFinal {
			w.evidence.Passed = true
		}
		if r.noArchiveAsked {
			w.evidence.Archive = missing
		}
		return []world{w}
	}
	switch decide(w.evidence) {
	case committed:
		return []world{w.tell(toldCommitted)}
	case notWritten:
		return []world{w.tell(toldNotWritten)}
	case askArchive:
		return []world{w.askArchive()}
	case resend:
		if w.nConns == exploredConns {
			return nil
		}
		return []world{w.send()}
	}
	return nil
}

func (w world) askArchive() world {
	w.evidence.Archive = missing
	if w.archived[w.at] {
		w.evidence.Archive = same
	}
	return w
}

// explore returns the number of states and the first violation, with the states
// that lead to it.
func explore(r rules) (states int, fault string, path []world) {
	first := world{at: 1}
	from := map[world]world{first: first}
	for queue := []world{first}; len(queue) > 0; queue = queue[1:] {
		w := queue[0]
		if fault := w.check(); fault != "" {
			for ; from[w] != w; w = from[w] {
				path = append([]world{w}, path...)
			}
			return len(from), fault, path
		}
		for _, n := range w.next(r) {
			if _, known := from[n]; !known {
				from[n] = w
				queue = append(queue, n)
			}
		}
	}
	return len(from), "", nil
}

func TestOutcomesAreTrueInEveryReachableState(t *testing.T) {
	t.Parallel()
	states, fault, path := explore(rules{})
	if fault != "" {
		for _, w := range path {
			t.Logf("%+v", w)
		}
		t.Fatalf("after %d states: %s", states, fault)
	}
	t.Logf("%d states", states)
	if states < 10_000 {
		t.Errorf("only %d states: the instance is too small to say anything", states)
	}
	for name, r := range map[string]rules{
		"an absent record was not written":                        {absentIsFinal: true},
		"the archive is asked before the lookup":                  {archiveFirst: true},
		"a rejected copy proves that nothing was written":         {rejectionIsFinal: true},
		"below the top was not written, whatever the archive has": {noArchiveAsked: true},
	} {
		if _, fault, _ := explore(r); fault == "" {
			t.Errorf("%s: no violation was found, so the search is blind", name)
		} else {
			t.Logf("%s: %s", name, fault)
		}
	}
}
