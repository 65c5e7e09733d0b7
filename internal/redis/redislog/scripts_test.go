package redislog

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog/internal/testing/redistest"
)

// A scriptTest runs a script on a stream S with the records that setup appends. Ids are
// short: 5 is 5-0. Each test is run again at the server's memory limit.
type scriptTest struct {
	name string
	// setup is a list of commands, separated by ';'. FILL 1 9 appends the records 1 to 9,
	// GROUP g 3 creates a group at 3 with a catch-up stream, READ g m 2 gives m two entries.
	setup string
	// call are the arguments of the script.
	call string
	// reply is what it replies, after what the streams and groups are; see describeGroup.
	reply, after string
}

func runScripts(t *testing.T, script *redis.Script, keys []string, tests []scriptTest) {
	srv := redistest.Start(t)
	p := dialPlain(t, srv.Addr)
	for _, tt := range tests {
		for _, maxMemory := range []string{"0", "1"} {
			t.Run(tt.name+", maxmemory "+maxMemory, func(t *testing.T) {
				if maxMemory != "0" {
					redistest.Needs(t, redistest.MemoryLimit)
				}
				p.t = t
				p.do("FLUSHALL")
				for line := range strings.SplitSeq(tt.setup, ";") {
					setUp(p, strings.Fields(line))
				}
				p.do("CONFIG", "SET", "maxmemory", maxMemory)
				defer p.do("CONFIG", "SET", "maxmemory", "0")
				words := append([]string{"EVALSHA", p.load(script), fmt.Sprint(len(keys))}, keys...)
				for _, arg := range strings.Fields(tt.call) {
					words = append(words, strings.Trim(longID(arg), `"`))
				}
				if got := shortIDs(p.do(words...)); got != tt.reply {
					t.Errorf("replied %s, want %s", got, tt.reply)
				}
				if got := describeGroup(p); got != tt.after {
					t.Errorf("afterwards\n%s, want\n%s", got, tt.after)
				}
			})
		}
	}
}

var shortID = regexp.MustCompile(`^[0-9]+$`)

// longID makes an entry ID of a number.
func longID(word string) string {
	if shortID.MatchString(word) {
		return word + "-0"
	}
	return word
}

func shortIDs(reply string) string {
	return strings.ReplaceAll(strings.ReplaceAll(reply, laggingPosition, "end"), `-0"`, `"`)
}

func setUp(p *plain, words []string) {
	if len(words) == 0 {
		return
	}
	switch words[0] {
	case "FILL":
		var first, last int
		_, _ = fmt.Sscan(words[1]+" "+words[2], &first, &last)
		for n := first; n <= last; n++ {
			p.do("XADD", "S", fmt.Sprintf("%d-0", n), "n", fmt.Sprint(n))
		}
	case "GROUP":
		p.do("XGROUP", "CREATE", "S", words[1], longID(words[2]), "MKSTREAM")
		p.do("XGROUP", "CREATE", "S:late:"+words[1], words[1], "0", "MKSTREAM")
	case "READ":
		p.do("XREADGROUP", "GROUP", words[1], words[2], "COUNT", words[3], "STREAMS", "S", "S:late:"+words[1], ">", ">")
	default:
		p.do(words...)
	}
}

// describeGroup says what S and the group g are: "S 4 5 · g at 3 pending 2:m · late 2 at 2".
func describeGroup(p *plain) string {
	parts := []string{"S" + idsIn(p, "S"), "g" + groupIn(p, "S")}
	if catchUp := "S:late:g"; p.do("EXISTS", catchUp) == "1" {
		parts = append(parts, "late"+idsIn(p, catchUp)+groupIn(p, catchUp))
	}
	return strings.Join(parts, " · ")
}

var (
	entryPattern   = regexp.MustCompile(`\["([0-9]+)-0" \[`)
	pendingPattern = regexp.MustCompile(`\["([0-9]+)-0" "(\w+)" [0-9]+ [0-9]+\]`)
	atPattern      = regexp.MustCompile(`"last-delivered-id" "([^"]+)"`)
)

func idsIn(p *plain, key string) (ids string) {
	for _, m := range entryPattern.FindAllStringSubmatch(p.do("XRANGE", key, "-", "+"), -1) {
		ids += " " + m[1]
	}
	return ids
}

func groupIn(p *plain, key string) string {
	at := atPattern.FindStringSubmatch(p.do("XINFO", "GROUPS", key))
	if at == nil {
		return " none"
	}
	out := " at " + strings.Trim(shortIDs(`"`+at[1]+`"`), `"`)
	for i, m := range pendingPattern.FindAllStringSubmatch(p.do("XPENDING", key, "g", "-", "+", "100"), -1) {
		if i == 0 {
			out += " pending"
		}
		out += " " + m[1] + ":" + m[2]
	}
	return out
}

func TestTrimScript(t *testing.T) {
	t.Parallel()
	runScripts(t, trimScript, []string{"S", "S:trimmed", "S:archived", "S:epoch"}, []scriptTest{
		{"no stream", "", `3 4 S:late: "" "0" S:missed: ""`, `[0 0 ""]`, "S · g none"},
		{"nothing is that old", "FILL 5 6; GROUP g 0", `3 4 S:late: "" "0" S:missed: ""`, `[0 0 ""]`, "S 5 6 · g at 0 · late at 0"},
		{"the group has read it", "FILL 1 6; GROUP g 4", `3 4 S:late: "" "0" S:missed: ""`, `[0 3 "3"]`, "S 4 5 6 · g at 4 · late at 0"},
		{"pending entries move, with their owner", "FILL 1 6; GROUP g 0; READ g m 5", `3 4 S:late: "" "0" S:missed: ""`, `[0 3 "3"]`,
			"S 4 5 6 · g at 5 pending 4:m 5:m · late 1 2 3 at 3 pending 1:m 2:m 3:m"},
		{"the group is overtaken", "FILL 1 6; GROUP g 0; READ g m 2", `4 5 S:late: "" "0" S:missed: ""`, `[0 4 "4"]`,
			"S 5 6 · g at end · late 1 2 at 2 pending 1:m 2:m"},
		{"overtaken before it read anything", "FILL 1 6; GROUP g 0", `4 5 S:late: "" "0" S:missed: ""`, `[0 4 "4"]`, "S 5 6 · g at end · late at 0"},
		{"overtaken again", "FILL 1 6; GROUP g " + laggingPosition, `4 5 S:late: "" "0" S:missed: ""`, `[0 4 "4"]`, "S 5 6 · g at end · late at 0"},
		{"only other programs use the group: it skips", "FILL 1 6; XGROUP CREATE S g 1-0", `4 5 S:late: "" "0" S:missed: ""`, `[0 4 "4" "g" "1" "0"]`, "S 5 6 · g at 4"},
		{"it skips its pending entries too", "FILL 1 6; XGROUP CREATE S g 1-0; XREADGROUP GROUP g m COUNT 4 STREAMS S >", `4 5 S:late: "" "0" S:missed: ""`,
			`[0 4 "4" "g" "1-4194303" "3"]`, "S 5 6 · g at 5 pending 5:m"},
		{"another watermark", "FILL 1 6; GROUP g 0; SET S:archived x", `4 5 S:late: "" "0" S:missed: ""`, `[-1 0 "x"]`, "S 1 2 3 4 5 6 · g at 0 · late at 0"},
		{"the stream began again at lower ids", "FILL 1 6; GROUP g 3; XADD S:late:g 9-0 x y; XDEL S:late:g 9-0", `4 5 S:late: "" "0" S:missed: ""`, `[0 4 "4"]`,
			"S 5 6 · g at end · late at 3"},
	})
}

func TestRemovalsScript(t *testing.T) {
	t.Parallel()
	const trim, call = "; XTRIM S MAXLEN 2", `"" 3 S:late: ""`
	runScripts(t, removalsScript, []string{"S", "S:trimmed", "S:archived", "S:lastids", "S:epoch"}, []scriptTest{
		{"evtlog's own trim", "FILL 1 6; GROUP g 4; HSET S:removed own 4" + trim, call, `[0 0 "0" "0" 0]`, "S 5 6 · g at 4 · late at 0"},
		{"a group that has passed stays", "FILL 1 6; GROUP g 5" + trim, call, `[0 4 "3" "4-4194303" 0]`, "S 5 6 · g at 5 · late at 0"},
		{"a group that is behind lags", "FILL 1 6; GROUP g 0; READ g m 1" + trim, call, `[0 4 "3" "4-4194303" "1"]`, "S 5 6 · g at end · late 1 at 1 pending 1:m"},
		{"only unarchived records were unread", "FILL 1 6; GROUP g 3" + trim, call, `[0 4 "3" "4-4194303" 0]`, "S 5 6 · g at 3 · late at 0"},
		{"a deletion in the middle", "FILL 1 3; GROUP g 1; XDEL S 2-0", call, `[0 1 "3" "2" 0]`, "S 1 3 · g at end · late at 1"},
	})
}

func TestFillScript(t *testing.T) {
	t.Parallel()
	catchUp := "FILL 5 6; GROUP g " + laggingPosition + "; XADD S:trimmed 4-0 t 1; "
	runScripts(t, fillScript, []string{"S", "S:late:g", "S:late:", "S:erasures"}, []scriptTest{
		{"records may follow", catchUp, `g 0-0 ""`, "1", "S 5 6 · g at end · late at 0"},
		{"another process was faster", catchUp + "XADD S:late:g 1-0 n 1", `g 0-0 ""`, "0", "S 5 6 · g at end"},
		{"the group is not late any more", "FILL 1 6; GROUP g 0", `g 0-0 ""`, "0", "S 1 2 3 4 5 6 · g at 0"},
		{"records were erased meanwhile", catchUp + "SET S:erasures 2", `g 0-0 1`, "0", "S 5 6 · g at end"},
	})
	runScripts(t, pruneScript, []string{"S", "S:late:g"}, []scriptTest{
		{"only pending and unread entries stay", catchUp + "XADD S:late:g 1-0 n 1; XADD S:late:g 2-0 n 2; XADD S:late:g 3-0 n 3; READ g m 2; XACK S:late:g g 2-0", `g`, "1",
			"S 5 6 · g at end · late 1 3 at 2 pending 1:m"},
		{"what is finished goes", catchUp + "XADD S:late:g 1-0 n 1; XADD S:late:g 2-0 n 2; READ g m 2; XACK S:late:g g 1-0", `g`, "1",
			"S 5 6 · g at end · late 2 at 2 pending 2:m"},
	})
	runScripts(t, returnScript, []string{"S", "S:late:g", "S:trimmed"}, []scriptTest{
		{"it returns", catchUp + "XADD S:late:g 4-0 n 4; READ g m 1", `g 4-0 4-0`, "1", "S 5 6 · g at 4 · late 4 at 4 pending 4:m"},
		{"it has not read everything", catchUp + "XADD S:late:g 4-0 n 4", `g 4-0 4-0`, "0", "S 5 6 · g at end · late 4 at 0"},
		{"more was trimmed meanwhile", catchUp, `g 0-0 3-0`, "0", "S 5 6 · g at end · late at 0"},
	})
}

func TestPlaceScript(t *testing.T) {
	t.Parallel()
	keys := []string{"S", "S:late:g", "S:trimmed", "S:began:g", "S:missed:g", "S:epoch"}
	runScripts(t, placeScript, keys, []scriptTest{
		{"new group, no stream", "", `g 0-0 create 0-0 ""`, "1", "S · g at 0 · late at 0"},
		{"new group at the head", "FILL 1 3", `g 0-0 create 0-0 ""`, "1", "S 1 2 3 · g at 0 · late at 0"},
		{"new group at the end", "FILL 1 3", `g $ create 0-0 ""`, "1", "S 1 2 3 · g at 3 · late at 3"},
		{"new group, and records were trimmed", "FILL 4 5; XADD S:trimmed 3-0 t 1", `g 2-0 create 0-0 ""`, "1", "S 4 5 · g at end · late at 2"},
		{"it exists", "FILL 1 3; GROUP g 2; READ g m 1", `g 0-0 create 0-0 ""`, "0", "S 1 2 3 · g at 3 pending 3:m · late at 0"},
		{"other programs created it", "FILL 1 3; XGROUP CREATE S g 2-0", `g 0-0 create 0-0 ""`, "0", "S 1 2 3 · g at 2 · late at 0"},
		{"the stream was deleted and written again", "FILL 1 2", `g 7-0 create 0-0 ""`, "1", "S 1 2 · g at 0 · late at 7"},
		{"the stream was deleted and written again, and an older id came late", "FILL 6 9", `g 7-0 create 5-0 ""`, "1", "S 6 7 8 9 · g at 0 · late at 7"},
		{"the group was deleted, and the stream has what it was given", "FILL 6 9", `g 7-0 create 8-0 ""`, "1", "S 6 7 8 9 · g at 7 · late at 7"},
		{"the stream was deleted, the late one was not", "FILL 8 9; GROUP x 0; XADD S:late:g 3-0 n 3; XADD S:late:g 4-0 n 4; XGROUP CREATE S:late:g g 3-0", `g 9-0 create 0-0 ""`, "1",
			"S 8 9 · g at end · late 3 4 at 3"},
		{"the stream was deleted, and the group lacks more than its late one has", "FILL 8 9; GROUP x 0; XADD S:late:g 5-0 n 3; XGROUP CREATE S:late:g g 5-0; XADD S:trimmed 6-0 t 1", `g 2-0 create 0-0 ""`, "1",
			"S 8 9 · g at end · late at 2"},
		{"moved back", "FILL 1 3; GROUP g 0; READ g m 3", `g 1-0 move "" ""`, "1", "S 1 2 3 · g at 1 · late at 1"},
		{"moved to before the trim", "FILL 4 5; GROUP g 5; XADD S:trimmed 3-0 t 1", `g 0-0 move "" ""`, "1", "S 4 5 · g at end · late at 0"},
		{"moved, and only other programs use it", "FILL 1 3; XGROUP CREATE S g 3-0", `g 1-0 move "" ""`, "1", "S 1 2 3 · g at 1"},
		{"such a group is moved to before the trim", "FILL 4 5; XGROUP CREATE S g 5-0; XADD S:trimmed 3-0 t 1", `g 0-0 move "" ""`, "1", "S 4 5 · g at end · late at 0"},
		{"moved behind the end", "FILL 1 3; GROUP g 0", `g 9-0 move "" ""`, "1", "S 1 2 3 · g at 3 · late at 9"},
		{"back, and it stands above", "FILL 1 3; GROUP g 0; READ g m 3; XACK S g 1-0", `g 1-0 back "" ""`, "1", "S 1 2 3 · g at 1 · late at 0"},
		{"back, and it stands below", "FILL 1 3; GROUP g 0; READ g m 1", `g 2-0 back "" ""`, "1", "S 1 2 3 · g at 1 pending 1:m · late at 0"},
		{"back, and an older entry is pending", "FILL 1 3; GROUP g 0; READ g m 3", `g 1-0 back "" ""`, "0", "S 1 2 3 · g at 3 pending 1:m 2:m 3:m · late at 0"},
		{"back, and it reads its late stream", "FILL 4 5; GROUP g " + laggingPosition + "; XADD S:trimmed 3-0 t 1; XADD S:late:g 3-0 n 3; READ g m 1; XACK S:late:g g 3-0", `g 1-0 back "" ""`, "1", "S 4 5 · g at end · late at 1"},
		{"back, and it may lack records of a stream that is gone", "FILL 8 9; GROUP g 0; XADD S:late:g 3-0 n 3; XDEL S:late:g 3-0; READ g m 2", `g 5-0 back "" ""`, "1", "S 8 9 · g at 5 · late at 0"},
		{"back, and the stream is new", "FILL 8 9; GROUP g 0; XADD S:late:g 5-0 n 3; XDEL S:late:g 5-0; XADD S:trimmed 4-0 t 1", `g 2-0 back "" ""`, "1", "S 8 9 · g at end · late at 2"},
		{"back, without a group", "FILL 1 3", `g 1-0 back "" ""`, "0", "S 1 2 3 · g none"},
	})
}

func TestCheckScript(t *testing.T) {
	t.Parallel()
	keys := []string{"S", "S:late:g", "S:trimmed", "S:began:g", "S:epoch"}
	runScripts(t, checkScript, keys, []scriptTest{
		{"everything is finished", "FILL 1 3; GROUP g 3", `g 0-0 ""`, `["" "3" "" "" ""]`, "S 1 2 3 · g at 3 · late at 0"},
		{"an entry is pending", "FILL 1 3; GROUP g 1; READ g m 2; SET S:began:g 1-0", `g 0-0 ""`, `["" "3" "2" "1" ""]`, "S 1 2 3 · g at 3 pending 2:m 3:m · late at 0"},
		{"late", "FILL 3 3; GROUP g 2; READ g m 1; XADD S:late:g 1-0 n 1; READ g m 1; XGROUP SETID S g " + laggingPosition, `g 0-0 ""`, `["" "1" "1" "" "lagging"]`,
			"S 3 · g at end pending 3:m · late 1 at 1 pending 1:m"},
		{"no group", "FILL 1 3", `g 0-0 ""`, "[]", "S 1 2 3 · g none"},
		{"ahead", "FILL 1 3; GROUP g 9", `g 2-0 ""`, `["" "2" "" "" "" "9"]`, "S 1 2 3 · g at 2 · late at 0"},
		{"ahead, and what it was given is not known", "FILL 1 3; GROUP g 9", `g 0-0 ""`, `["" "0" "" "" "" "9"]`, "S 1 2 3 · g at 0 · late at 0"},
		{"ahead, and given ids of a stream that is gone", "FILL 1 3; GROUP g 9", `g 9-0 ""`, `["" "0" "" "" "" "9"]`, "S 1 2 3 · g at 0 · late at 0"},
	})
}

func TestTouchScript(t *testing.T) {
	t.Parallel()
	runScripts(t, touchScript, []string{"S", "S:late:g"}, []scriptTest{
		{"in either stream", "FILL 2 3; GROUP g 0; XADD S:late:g 1-0 n 1; READ g m 9", `g m "0" "0" 1-0 2-0 7-0`, `["1" "2"]`, "S 2 3 · g at 3 pending 2:m 3:m · late 1 at 1 pending 1:m"},
		{"a peer's", "FILL 1 1; GROUP g 0; READ g m 1", `g other "0" "0" 1-0`, `[]`, "S 1 · g at 1 pending 1:m · late at 0"},
		{"without a body", "FILL 1 1; GROUP g 0; READ g m 1; XDEL S 1-0", `g m "0" "0" 1-0`, `["1"]`, "S · g at 1 pending 1:m · late at 0"},
	})
}

func TestRemoveMemberScript(t *testing.T) {
	t.Parallel()
	runScripts(t, removeMemberScript, []string{"S", "S:late:g"}, []scriptTest{
		{"nothing pending", "FILL 1 1; GROUP g 1; READ g m 1", `g m "" "0"`, `[0 0 0]`, "S 1 · g at 1 · late at 0"},
		{"no heir", "FILL 1 1; GROUP g 0; READ g m 1", `g m "" "0"`, `[0 0 1]`, "S 1 · g at 1 pending 1:m · late at 0"},
		{"an heir", "FILL 2 2; GROUP g 0; XADD S:late:g 1-0 n 1; READ g m 9", `g m heir "0"`, `[2 0 0]`, "S 2 · g at 2 pending 2:heir · late 1 at 1 pending 1:heir"},
		{"at work", "FILL 1 1; GROUP g 0; READ g m 1", `g m heir "60000"`, `[0 0 1]`, "S 1 · g at 1 pending 1:m · late at 0"},
		{"only other programs use the group", "FILL 1 1; XGROUP CREATE S g 0; XREADGROUP GROUP g m STREAMS S >", `g m heir "0"`, `[1 0 0]`, "S 1 · g at 1 pending 1:heir"},
	})
}

func TestScriptsSurviveAFlushedCache(t *testing.T) {
	t.Parallel()
	srv, l := realLog(t)
	for range 2 {
		srv.Do("SCRIPT", "FLUSH")
		for range 3 {
			if held, err := l.Lease("x").Acquire(t.Context(), "me", time.Hour); !held || err != nil {
				t.Fatal(held, err)
			}
		}
	}
	if stats := srv.Do("INFO", "commandstats"); !strings.Contains(stats, "cmdstat_eval:calls=2,") {
		t.Errorf("want the source once after each flush:\n%s", stats)
	}
	err := l.with(t.Context(), "test", func(s *session) error {
		replies, err := s.pipelineAll(command{"SCRIPT", "FLUSH"}, command{"MULTI"}, eval(pauseScript, []string{"p"}, "g"), command{"EXEC"})
		if err != nil {
			return err
		}
		return scan(replies[3], new(any))
	})
	if err != nil {
		t.Errorf("in a transaction: %v", err)
	}
}
