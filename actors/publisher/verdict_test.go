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
		{"absent below the top, an older record is in Redis", evidence{Passed: true}, notWritten},
		{"absent below the top, all that is in Redis is newer", evidence{Passed: true, Trimmed: true}, askArchive},
		{"archived as sent", evidence{Passed: true, Trimmed: true, Archive: same}, committed},
		{"archived, but another record", evidence{Passed: true, Trimmed: true, Archive: different}, notWritten},
		{"neither in Redis nor archived", evidence{Passed: true, Trimmed: true, Archive: missing}, notWritten},
		{"fenced above the top", evidence{Fenced: true, Trimmed: true}, notWritten},
		{"fenced in another epoch", evidence{Fenced: true, InTransit: true}, awaitWatermark},
		{"absent above the top in another epoch", evidence{InTransit: true}, resend},
		{"absent below the top in another epoch", evidence{Passed: true, InTransit: true}, awaitWatermark},
		{"another record in another epoch", evidence{Found: true, Passed: true, InTransit: true}, awaitWatermark},
		{"trimmed, and no archive", evidence{Passed: true, Trimmed: true, Archive: noArchive}, unknowable},
	} {
		if got := decide(tt.e); got != tt.want {
			t.Errorf("%s: verdict %d, want %d", tt.name, got, tt.want)
		}
	}
}

func TestLookupIsProofOnlyInTheEpochOfTheSend(t *testing.T) {
	t.Parallel()
	older, id, newer := archivetest.ID(1), archivetest.ID(2), archivetest.ID(3)
	type state = redislog.State
	const ready = redislog.Ready
	for name, tt := range map[string]struct {
		state state
		found bool
		want  verdict
	}{
		"absent in the same epoch":                      {state{Phase: ready, Epoch: "sent"}, false, notWritten},
		"absent in another epoch":                       {state{Phase: ready, Epoch: "later"}, false, awaitWatermark},
		"absent before the recovery":                    {state{Phase: redislog.Checking}, false, awaitWatermark},
		"absent where Redis equals the archive":         {state{Phase: ready, Epoch: "later", Published: newer}, false, notWritten},
		"found above the watermark":                     {state{Phase: redislog.Missing}, true, committed},
		"found below the watermark of a deleted stream": {state{Phase: redislog.Missing, Published: newer}, true, askArchive},
		"found at the trim mark":                        {state{Phase: ready, Epoch: "later", Published: id, Trimmed: id}, true, askArchive},
	} {
		q := inquiry{
			p: &Publisher{archivedLog: &redislog.Log{}}, appends: []sentAppend{(&record{id: id, epoch: "sent"}).sent()},
			lookup: redislog.Lookup{First: older, Top: newer, Trimmed: tt.state.Trimmed, State: tt.state, Found: make([]evtlog.Record, 1)},
		}
		if tt.found {
			q.lookup.Found[0].ID = id
		}
		if got := decide(q.evidence(0)); got != tt.want {
			t.Errorf("%s: verdict %d, want %d", name, got, tt.want)
		}
	}
}

func TestClockLead(t *testing.T) {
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

// Redis restarts empty while an ID below the archive's watermark is unresolved. If the record were
// resent under that ID, readers would skip it.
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
	p := newFakePublisher(t, f, Config{OnCommit: restart})
	p.archive = arch
	// The first flush never arrives. When the flush is resent, its first record is rejected, and
	// Redis restarts once the second record is committed and archived.
	f.onFlush = disconnectOnce(false)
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

// The rest of this file is a model checker for decide. The model has three records and up to three
// connections. Commands from broken connections may still arrive, Redis may run out of memory, and
// an archiver may archive and trim at any moment. In every reachable state, each result that a
// caller has received must be true.
//
// To test the checker itself, each of the seededBugs must cause a violation.

const (
	exploredRecords = 3
	exploredConns   = 3
)

// seededBugs enables deliberate mistakes in the model's writer.
type seededBugs struct {
	// absentIsFinal treats an absent record as not written, even above the stream's top.
	absentIsFinal bool
	// archiveFirst searches the archive before Redis.
	archiveFirst bool
	// rejectionIsFinal treats the rejection of a resent copy as proof that nothing was written.
	rejectionIsFinal bool
	// noArchiveAsked assumes that the archive lacks the record.
	noArchiveAsked bool
}

// modelState is one state of the model. It is comparable, so that it can be a map key.
type modelState struct {
	inRedis, archived [exploredRecords + 1]bool
	top               int
	full              bool
	// conns lists the connections so far, of which the writer uses the last. On each connection,
	// the IDs next..last have been sent but not executed.
	conns  [exploredConns]struct{ next, last int }
	nConns int
	// replies contains the unread replies on the writer's connection. lost is true once that
	// connection has broken.
	replies [exploredRecords + 1]byte
	lost    bool
	// current is the record that is being resolved, and results contains the results that callers
	// have received.
	current int
	results [exploredRecords + 1]byte
	// evidence describes the current record. lookedUp is true after the lookup in Redis.
	evidence evidence
	lookedUp bool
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

// hasOlderInRedis reports whether a record before id is in the stream.
func (w modelState) hasOlderInRedis(id int) bool {
	for older := 1; older < id; older++ {
		if w.inRedis[older] {
			return true
		}
	}
	return false
}

func (w modelState) exists(id int) bool { return w.inRedis[id] || w.archived[id] }

// check describes the invariant that the state violates, or returns "".
func (w modelState) check() string {
	for id := 1; id <= exploredRecords; id++ {
		switch {
		case w.inRedis[id] && w.archived[id] && id > w.top:
			return "a record is archived and still to come"
		case w.results[id] == toldCommitted && !w.exists(id):
			return fmt.Sprintf("record %d was called committed and is nowhere", id)
		case w.results[id] == toldNotWritten && w.exists(id):
			return fmt.Sprintf("record %d was called not written and is in the log", id)
		}
	}
	return ""
}

// next returns every state that one step leads to.
func (w modelState) next(r seededBugs) []modelState {
	return append(w.environment(), w.writer(r)...)
}

func (w modelState) environment() (out []modelState) {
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
		archived.archived[id] = archived.archived[id] || w.inRedis[id]
		trimmed.inRedis[id] = w.inRedis[id] && !w.archived[id]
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
func (w modelState) execute(c int) modelState {
	id := w.conns[c].next
	w.conns[c].next++
	reply := accepted
	switch {
	case w.full:
		reply = outOfMemory
	case id <= w.top:
		reply = tooSmall
	default:
		w.inRedis[id], w.top = true, id
	}
	if c == w.nConns-1 && !w.lost {
		w.replies[id] = reply
	}
	return w
}

func (w modelState) writer(r seededBugs) []modelState {
	switch {
	case w.current > exploredRecords:
		return nil
	case w.nConns == 0:
		return []modelState{w.send()}
	case !w.lost:
		return w.read(r)
	}
	return w.resolve(r)
}

// send opens a connection and sends the current record and all later records.
func (w modelState) send() modelState {
	w.conns[w.nConns].next, w.conns[w.nConns].last = w.current, exploredRecords
	w.nConns++
	w.lost, w.lookedUp, w.evidence = false, false, evidence{}
	w.replies = [exploredRecords + 1]byte{}
	return w
}

func (w modelState) read(r seededBugs) []modelState {
	switch reply := w.replies[w.current]; {
	case reply == 0:
		return nil
	case reply == accepted:
		return []modelState{w.tell(toldCommitted)}
	case w.nConns == 1, r.rejectionIsFinal && reply == outOfMemory:
		return []modelState{w.tell(toldNotWritten)}
	}
	// A resent copy was rejected, so look the record up again on a new connection.
	if w.nConns == exploredConns {
		return nil
	}
	w.lost = true
	return []modelState{w}
}

func (w modelState) tell(what byte) modelState {
	w.results[w.current] = what
	w.current++
	w.evidence, w.lookedUp = evidence{}, false
	return w
}

// resolve performs one lookup or one decision.
func (w modelState) resolve(r seededBugs) []modelState {
	if r.archiveFirst && w.evidence.Archive == notAsked {
		return []modelState{w.askArchive()}
	}
	if !w.lookedUp {
		w.lookedUp = true
		w.evidence.Found, w.evidence.Same, w.evidence.Passed = w.inRedis[w.current], w.inRedis[w.current], w.top >= w.current
		w.evidence.Trimmed = !w.hasOlderInRedis(w.current)
		if r.absentIsFinal {
			w.evidence.Passed = true
		}
		if r.noArchiveAsked {
			w.evidence.Archive = missing
		}
		return []modelState{w}
	}
	switch decide(w.evidence) {
	case committed:
		return []modelState{w.tell(toldCommitted)}
	case notWritten:
		return []modelState{w.tell(toldNotWritten)}
	case askArchive:
		return []modelState{w.askArchive()}
	case resend:
		if w.nConns == exploredConns {
			return nil
		}
		return []modelState{w.send()}
	}
	return nil
}

func (w modelState) askArchive() modelState {
	w.evidence.Archive = missing
	if w.archived[w.current] {
		w.evidence.Archive = same
	}
	return w
}

// explore returns the number of states and the first violation, with the states
// that lead to it.
func explore(r seededBugs) (states int, fault string, path []modelState) {
	first := modelState{current: 1}
	from := map[modelState]modelState{first: first}
	for queue := []modelState{first}; len(queue) > 0; queue = queue[1:] {
		w := queue[0]
		if fault := w.check(); fault != "" {
			for ; from[w] != w; w = from[w] {
				path = append([]modelState{w}, path...)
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
	states, fault, path := explore(seededBugs{})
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
	for name, r := range map[string]seededBugs{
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
