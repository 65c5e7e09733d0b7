package redislog

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/keyspace"
)

// goldenOp is one operation of the reference implementation and the commands it
// sent for it.
type goldenOp struct {
	Op    string
	Input struct {
		Queue, Stream, ID, W, From, To, T0, T1, MinID, Now string
		Fields                                             [][2]string
		FieldsB64                                          [][2]string `json:"fields_b64"`
		Records                                            [][][2]string
		Count                                              int
		MaxLen                                             int64
		Approx                                             bool
		Policy                                             []struct {
			Stream string
			MaxLen int64
			Ago    int64 `json:"minid_ago_ms"`
			Approx bool
		}
		Group, Consumer string
		BeatMS          int64  `json:"beat_ms"`
		MinIdleMS       int64  `json:"min_idle_ms"`
		GroupStart      string `json:"group_start"`
	}
	Commands [][]string
}

// The differences by design. Each names what this implementation sends instead,
// and turns the reference's commands into that.
type difference struct {
	why  string
	turn func(words []string, at int) [][]string
}

func onCommand(op string, f func(words []string) [][]string) func([]string, int) [][]string {
	return func(words []string, _ int) [][]string {
		if words[0] != op {
			return [][]string{words}
		}
		return f(words)
	}
}

func drop([]string) [][]string { return nil }

var (
	boundedReads = difference{
		"a read is bounded by the range that ids can have and by a pinned top, its lower bound is exclusive, and it comes in pages",
		onCommand("XRANGE", func(w []string) [][]string {
			from, to, count := w[2], w[3], "100"
			switch {
			case from == "-":
				from = firstEntry
			case !strings.HasPrefix(from, "("):
				from = "(" + entryPos(from).Prev().Entry()
			}
			switch {
			case to == "+":
				to = evtid.Max.Entry()
			case strings.HasPrefix(to, "("):
				to = entryPos(to[1:]).Prev().Entry()
			}
			if len(w) == 6 {
				count = w[5]
			}
			return [][]string{{"XRANGE", w[1], from, to, "COUNT", count}}
		}),
	}
	readToTheEnd = difference{
		"the archiver reads on to the end of the stream, in pages",
		onCommand("XRANGE", func(w []string) [][]string { return [][]string{{"XRANGE", w[1], w[2], "+", "COUNT", "100"}} }),
	}
	noAttemptQuestions = difference{"the delivery count is not asked for entry by entry", onCommand("XPENDING", drop)}
	checkFirst         = difference{"a group that exists is seen by looking, not by a rejected creation", onCommand("XGROUP", drop)}
	drainByCursor      = difference{
		"the own pending list is read by cursor, so that an entry that fails is offered once",
		func(w []string, at int) [][]string {
			if w[0] == "XREADGROUP" && w[len(w)-1] == "0" && at > 1 {
				w = append(slices.Clone(w[:len(w)-1]), "1746090000010-0")
			}
			return [][]string{w}
		},
	}
	claimIDs = difference{
		"the sweep claims ids, and then reads their bodies",
		onCommand("XAUTOCLAIM", func(w []string) [][]string { return [][]string{append(slices.Clone(w), "JUSTID")} }),
	}
	scripted = difference{
		"what several keys must agree on is one script: to publish, to trim, to make a group",
		func(w []string, _ int) [][]string {
			if w[0] == "SET" || w[0] == "XTRIM" || w[0] == "XGROUP" {
				return nil
			}
			return [][]string{w}
		},
	}
	watermarkOfArchive = difference{"the watermark is the archive's; the string is for foreign readers, never read or cleared", func([]string, int) [][]string { return nil }}
)

// readClaimed is the difference of a sweep that finds an entry.
func readClaimed(entry string) difference {
	return difference{claimIDs.why, func(w []string, at int) [][]string {
		if w[0] != "XAUTOCLAIM" {
			return [][]string{w}
		}
		cmds := [][]string{append(slices.Clone(w), "JUSTID")}
		if at == 1 {
			cmds = append(cmds, []string{"XREADGROUP", "GROUP", w[2], w[3], "COUNT", "1", "STREAMS", w[1], entryPos(entry).Prev().Entry()})
		}
		return cmds
	}}
}

func entryPos(s string) evtid.ID {
	id, err := evtid.ParseEntry(s)
	if err != nil {
		panic(err)
	}
	return id
}

// mergeAcks turns the reference's XACK per entry into the one that rides with the
// next read.
func mergeAcks(cmds [][]string) (merged [][]string) {
	for _, w := range cmds {
		if last := len(merged) - 1; w[0] == "XACK" && last >= 0 && merged[last][0] == "XACK" {
			merged[last] = append(slices.Clone(merged[last]), w[3:]...)
			continue
		}
		merged = append(merged, w)
	}
	return merged
}

// goldenRig drives one operation.
type goldenRig struct {
	t     *testing.T
	c     *Client
	plain *plain
	op    goldenOp
}

// log returns a handle that has seen small records, so that it reads a page with one command.
func (r *goldenRig) log(name string) *Log {
	l := r.c.Log(stream(r.t, r.op.Input.Queue, name))
	l.largestEntry.Store(100)
	return l
}

func (r *goldenRig) must(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

func TestGolden(t *testing.T) {
	t.Parallel()
	raw, err := os.ReadFile("testdata/wire.json")
	if err != nil {
		t.Fatal(err)
	}
	var golden struct {
		Ops          []goldenOp
		VersionFence struct{ Key, Value string } `json:"version_fence"`
	}
	if err := json.Unmarshal(raw, &golden); err != nil {
		t.Fatal(err)
	}
	if golden.VersionFence.Key != keyspace.VersionKey || golden.VersionFence.Value != keyspace.VersionValue {
		t.Fatalf("the fence is %+v", golden.VersionFence)
	}
	if len(golden.Ops) != len(goldenDrives) {
		t.Fatalf("%d operations in the file, %d known here", len(golden.Ops), len(goldenDrives))
	}
	srv := redistest.Start(t)
	rec := &recorder{}
	c := openAt(t, Config{URL: srv.URL(), Dialer: rec.dial})
	for _, op := range golden.Ops {
		t.Run(op.Op, func(t *testing.T) {
			drive, ok := goldenDrives[op.Op]
			if !ok {
				t.Fatal("an operation that is not known here")
			}
			srv.Do("FLUSHALL")
			r := &goldenRig{t: t, c: c, plain: dialPlain(t, srv.Addr), op: op}
			if drive.setup != nil {
				drive.setup(r)
			}
			rec.take()
			drive.run(r)
			got := shared(rec.take())
			want := goldenWords(t, op.Commands)
			for _, d := range drive.differences {
				t.Log("differs by design:", d.why)
				var turned [][]string
				for i, w := range want {
					turned = append(turned, d.turn(w, i)...)
				}
				want = turned
			}
			want = mergeAcks(want)
			if fmt.Sprintf("%q", got) != fmt.Sprintf("%q", want) {
				t.Fatalf("sent\n%s\nwant\n%s", lines(got), lines(want))
			}
		})
	}
}

// shared leaves out what the reference does not know: scripts, transactions, checks
// the groups, and own keys.
func shared(cmds [][]string) (rest [][]string) {
	for k, w := range cmds {
		if w[0] == "GET" && (k > 0 && cmds[k-1][0] == "XRANGE" || k+1 < len(cmds) && cmds[k+1][0] == "EVALSHA") {
			continue // the watermark, read with a page or before a group is made
		}
		if i := len(w) - 4; i > 0 && w[0] == "XREADGROUP" && w[i] != "STREAMS" && strings.Contains(w[i+1], ":late:") {
			w = slices.Concat(w[:i+1], w[i+2:i+3]) // the late stream is read with the live one
		}
		own := slices.Contains([]string{"WATCH", "UNWATCH", "MULTI", "EXEC", "XINFO", "EVAL", "EVALSHA"}, w[0])
		if !own && (len(w) < 2 || !strings.HasSuffix(w[1], ":trimmed") && !strings.Contains(w[1], ":late:")) {
			rest = append(rest, w)
		}
	}
	return rest
}

func goldenWords(t *testing.T, cmds [][]string) [][]string {
	t.Helper()
	decoded := make([][]string, len(cmds))
	for i, cmd := range cmds {
		for _, w := range cmd {
			if text, ok := strings.CutPrefix(w, "b64:"); ok {
				w = fromBase64(t, text)
			}
			decoded[i] = append(decoded[i], w)
		}
	}
	return decoded
}

func fromBase64(t *testing.T, s string) string {
	t.Helper()
	b, err := base64.StdEncoding.DecodeString(s)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

func lines(cmds [][]string) string {
	var b strings.Builder
	for _, w := range cmds {
		fmt.Fprintf(&b, "  %q\n", w)
	}
	return b.String()
}

func goldenTime(t *testing.T, s string) time.Time {
	t.Helper()
	at, err := time.Parse(time.RFC3339Nano, s)
	if err != nil {
		t.Fatal(err)
	}
	return at
}

// goldenDrive does what an operation of the reference does.
type goldenDrive struct {
	setup       func(*goldenRig)
	run         func(*goldenRig)
	differences []difference
}

var goldenDrives = map[string]goldenDrive{
	"append (minted id)":             {run: appendGolden},
	"append_id":                      {run: appendGolden},
	"append_id, binary-unsafe bytes": {run: appendGolden},
	"append_id, UTF-8":               {run: appendGolden},
	"append_id on a string key":      {setup: stringKey, run: appendGolden},
	"append_batch of 3":              {run: appendGolden},
	"append_batch of 3 on a string key (every XADD fails, result is ok)": {setup: stringKey, run: appendGolden},

	"read count 2":             {setup: tenRecords, run: readGolden, differences: []difference{boundedReads}},
	"read exclusive from":      {setup: tenRecords, run: readGolden, differences: []difference{boundedReads}},
	"read of a missing stream": {run: readGolden, differences: []difference{boundedReads}},
	"read_window":              {setup: tenRecords, run: readGolden, differences: []difference{boundedReads}},
	"read_since":               {setup: tenRecords, run: readGolden, differences: []difference{boundedReads}},
	"read_since count 1":       {setup: tenRecords, run: readGolden, differences: []difference{boundedReads}},

	"trim maxlen exact":             {setup: tenRecords, run: trimGolden, differences: []difference{scripted}},
	"trim minid approx":             {setup: tenRecords, run: trimGolden, differences: []difference{scripted}},
	"trim minid exact":              {setup: tenRecords, run: trimGolden, differences: []difference{scripted}},
	"trim on a string key":          {setup: stringKey, run: trimGolden, differences: []difference{scripted}},
	"retention sweep, two policies": {setup: tenRecords, run: sweepGolden, differences: []difference{scripted}},

	"put_archived": {run: func(r *goldenRig) {
		l := r.log(r.op.Input.Stream)
		r.must(l.PublishWatermark(r.t.Context(), readyState(r.t, l), r.branded(r.op.Input.W)))
		if set := r.op.Commands[0]; r.plain.do("GET", set[1]) != strconv.Quote(set[2]) {
			r.t.Errorf("%s is %q, want %q", set[1], r.plain.do("GET", set[1]), set[2])
		}
	}, differences: []difference{scripted}},
	"get_archived":   {run: func(*goldenRig) {}, differences: []difference{watermarkOfArchive}},
	"clear_archived": {run: func(*goldenRig) {}, differences: []difference{watermarkOfArchive}},
	"publish event": {run: func(r *goldenRig) {
		_, err := r.c.Publish(r.t.Context(), r.op.Input.Queue, []byte(r.op.Commands[0][2]))
		r.must(err)
	}},

	"consumer: fresh start :head, 3 entries, handler :ok":                        {setup: groupData(0, 1, 2), run: consumeGolden, differences: []difference{scripted, noAttemptQuestions, claimIDs}},
	"consumer: restart, group exists (BUSYGROUP swallowed), nothing to do":       {setup: existingGroup, run: consumeGolden, differences: []difference{checkFirst, claimIDs}},
	"consumer: restart with the same name, PEL drain read, handler :ok":          {setup: pendingFor("c1", 10), run: consumeGolden, differences: []difference{checkFirst, noAttemptQuestions, drainByCursor, claimIDs}},
	"consumer: reclaim from a dead peer (XAUTOCLAIM), count 10, min_idle 50":     {setup: pendingFor("c1", 11), run: consumeGolden, differences: []difference{checkFirst, noAttemptQuestions, readClaimed("1746090000011-0")}},
	"consumer: XAUTOCLAIM over a trimmed pending entry (third element lists it)": {setup: trimmedPending, run: consumeGolden, differences: []difference{checkFirst, claimIDs}},

	"archive cycle maxlen 3 exact again (frontier set, empty slice, SET and XTRIM still sent)": {setup: archiveData, run: cycleGolden, differences: []difference{readToTheEnd, scripted}},
	"archive cycle minid exact": {setup: archiveData, run: cycleGolden, differences: []difference{readToTheEnd, scripted}},
	"merge_read":                {setup: archiveData, run: mergeGolden, differences: []difference{boundedReads}},
}

func (r *goldenRig) branded(s string) evtid.ID {
	id, err := evtid.Parse(s)
	r.must(err)
	return id
}

func stringKey(r *goldenRig) { r.plain.do("SET", "emq:{labwire}:stream:wt", "x") }

// entryAt is a position of the reference's data: millisecond n, node and
// sequence 0.
func entryAt(n int) string { return fmt.Sprintf("1746090000%03d-0", n) }

func tenRecords(r *goldenRig) {
	for n := range 10 {
		r.plain.do("XADD", "emq:{labwire}:stream:s", entryAt(n), "id", entryPos(entryAt(n)).String(), "n", fmt.Sprint(n))
	}
}

func groupData(ns ...int) func(*goldenRig) {
	return func(r *goldenRig) {
		for _, n := range ns {
			r.plain.do("XADD", "emq:{labwire}:stream:g", entryAt(n), "id", entryPos(entryAt(n)).String())
		}
	}
}

func existingGroup(r *goldenRig) {
	r.plain.do("XGROUP", "CREATE", "emq:{labwire}:stream:g", "grp", "0", "MKSTREAM")
}

func pendingFor(member string, n int) func(*goldenRig) {
	return func(r *goldenRig) {
		existingGroup(r)
		groupData(n)(r)
		r.plain.do("XREADGROUP", "GROUP", "grp", member, "STREAMS", "emq:{labwire}:stream:g", ">")
		wait.For(r.t, "the entry is idle", func() bool {
			return r.plain.do("XPENDING", "emq:{labwire}:stream:g", "grp", "IDLE", "60", "-", "+", "1") != "[]"
		})
	}
}

func trimmedPending(r *goldenRig) {
	pendingFor("c1", 12)(r)
	r.plain.do("XTRIM", "emq:{labwire}:stream:g", "MAXLEN", "0")
}

func archiveData(r *goldenRig) {
	for n := range 8 {
		r.plain.do("XADD", "emq:{labwire}:stream:a", entryAt(n), "id", entryPos(entryAt(n)).String())
	}
}

// appendGolden appends what the reference appended, under the ids it minted, and
// compares the stored entries as a plain client sees them.
func appendGolden(r *goldenRig) {
	l := r.log(r.op.Input.Stream)
	w := writerOf(r.t, l)
	records := r.op.Input.Records
	if records == nil {
		records = [][][2]string{r.op.Input.Fields}
	}
	want := goldenWords(r.t, r.op.Commands)
	var ids []evtid.ID
	for i, rec := range records {
		var fields []evtlog.Field
		for _, f := range rec {
			fields = append(fields, evtlog.F(f[0], f[1]))
		}
		for _, f := range r.op.Input.FieldsB64 {
			fields = append(fields, evtlog.F(fromBase64(r.t, f[0]), fromBase64(r.t, f[1])))
		}
		ids = append(ids, entryPos(want[i][2]))
		w.Append(ids[i], fields)
	}
	r.must(w.Flush())
	for _, id := range ids {
		err := w.ReceiveAppend(id)
		if r.op.Input.Stream == "wt" {
			// The reference reported success here.
			if !errors.Is(err, evtlog.ErrWrongType) {
				r.t.Fatalf("a string key: %v", err)
			}
			continue
		}
		r.must(err)
	}
	if r.op.Input.Stream == "wt" {
		return
	}
	stored := "["
	for i, words := range want {
		if i > 0 {
			stored += " "
		}
		stored += fmt.Sprintf("[%q %q]", words[2], words[3:])
	}
	if got := r.plain.do("XRANGE", l.stream.Key(), "-", "+"); got != stored+"]" {
		r.t.Fatalf("stored\n%s\nwant\n%s", got, stored+"]")
	}
}

// readGolden reads the window the reference read, and compares with what its
// command selects.
func readGolden(r *goldenRig) {
	in := r.op.Input
	w := evtlog.Window{To: evtid.Max}
	if in.From != "" && in.From != "-" {
		w.After = entryPos(in.From[1:])
	}
	if in.T0 != "" {
		since, err := evtlog.Since(goldenTime(r.t, in.T0))
		r.must(err)
		w.After = since.After
	}
	if in.T1 != "" {
		between, err := evtlog.Between(goldenTime(r.t, in.T0), goldenTime(r.t, in.T1))
		r.must(err)
		w = between
	}
	n := 100
	if in.Count > 0 {
		n = in.Count
	}
	page, _, err := r.log(in.Stream).Page(r.t.Context(), w.After, w.To, n)
	r.must(err)
	got := "["
	for i, rec := range page {
		v, _ := rec.Get("n")
		if i > 0 {
			got += " "
		}
		got += fmt.Sprintf("[%q %q]", rec.ID.Entry(), []string{"id", rec.ID.String(), "n", v})
	}
	if want := r.plain.do(r.op.Commands[0]...); got+"]" != want {
		r.t.Fatalf("selected\n%s]\nthe reference selects\n%s", got, want)
	}
}

func trimGolden(r *goldenRig) {
	_, err := r.log(r.op.Input.Stream).TrimThrough(r.t.Context(), entryPos(entryAt(3)), evtid.ID{})
	if r.op.Input.Stream == "wt" && errors.Is(err, evtlog.ErrWrongType) {
		return
	}
	r.must(err)
}

func sweepGolden(r *goldenRig) {
	for _, policy := range r.op.Input.Policy {
		r.op.Input.Stream = policy.Stream
		trimGolden(r)
	}
}

// consumeGolden does the reference's beats: drain, claim, read, and again.
func consumeGolden(r *goldenRig) {
	in := r.op.Input
	l := r.log(in.Stream)
	start := Oldest()
	if in.GroupStart == "new" {
		start = Newest()
	}
	_, err := l.Group(in.Group).Create(r.t.Context(), start)
	r.must(err)
	g := readerOf(r.t, l, in.Group, in.Consumer)
	handle := func(entries []Entry, err error) int {
		r.must(err)
		for _, e := range entries {
			g.Ack(e.ID)
		}
		return len(entries)
	}
	for after := (evtid.ID{}); ; {
		page, err := g.ReadPending(false, after, in.Count)
		if handle(page, err) == 0 {
			break
		}
		after = page[len(page)-1].ID
	}
	var cursor ClaimCursor
	for r.more("XAUTOCLAIM") {
		r.must(g.FlushAcks())
		claimed, _, err := l.Group(in.Group).ClaimIdle(r.t.Context(), in.Consumer, time.Duration(in.MinIdleMS)*time.Millisecond, &cursor, in.Count)
		r.must(err)
		if len(claimed) > 0 {
			handle(g.ReadPending(false, claimed[0].ID.Prev(), len(claimed)))
		}
		entries, err := g.ReadNew(in.Count, time.Duration(in.BeatMS)*time.Millisecond)
		handle(entries, err)
	}
}

// more counts the reference's commands of a op down.
func (r *goldenRig) more(op string) bool {
	for i, words := range r.op.Commands {
		if words[0] == op {
			r.op.Commands = r.op.Commands[i+1:]
			return true
		}
	}
	return false
}

// cycleGolden reads what is to be archived, publishes the watermark and trims.
func cycleGolden(r *goldenRig) {
	l := r.log(r.op.Input.Stream)
	after, w := entryPos(r.op.Commands[0][2][1:]), r.branded(r.op.Commands[1][2])
	_, err := l.ReadBatch(r.t.Context(), after, 100)
	r.must(err)
	r.must(l.PublishWatermark(r.t.Context(), readyState(r.t, l), w))
	_, err = l.TrimThrough(r.t.Context(), w, w)
	r.must(err)
}

func mergeGolden(r *goldenRig) {
	_, _, err := r.log(r.op.Input.Stream).Page(r.t.Context(), entryPos(r.op.Commands[0][2][1:]), evtid.Max, 100)
	r.must(err)
}
