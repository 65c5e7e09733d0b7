package redislog

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/redistest"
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
	l.largest.Store(100)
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
