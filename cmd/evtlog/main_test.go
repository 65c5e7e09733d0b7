package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive/archivefile"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/admin/operation"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/long"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

// cli runs one command line in this process.
func cli(t *testing.T, stdin string, args ...string) (code int, stdout, stderr string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	var out, errOut bytes.Buffer
	code = run(ctx, args, strings.NewReader(stdin), &out, &errOut)
	return code, out.String(), errOut.String()
}

func TestAppendAndReplay(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	where := []string{"--redis", srv.URL(), "q/s"}

	code, receipts, stderr := cli(t, `{"event":"opened","n":1}`+"\n\n"+`{"event":"scored","n":2,"event":"again"}`+"\n", append([]string{"append"}, where...)...)
	if code != exitOK {
		t.Fatalf("exit %d: %s", code, stderr)
	}
	ids := strings.Fields(receipts)
	if len(ids) != 2 || ids[0] >= ids[1] {
		t.Fatalf("receipts %q", receipts)
	}
	code, out, stderr := cli(t, "", append([]string{"replay"}, where...)...)
	if code != exitOK {
		t.Fatalf("exit %d: %s", code, stderr)
	}
	lines := strings.Split(strings.TrimSpace(out), "\n")
	if len(lines) != 2 || !strings.HasPrefix(lines[0], `{"id":"`+ids[0]) || !strings.HasSuffix(lines[1], `"data":{"event":"scored","n":2,"event":"again"}}`) {
		t.Errorf("replay printed %q", lines)
	}

	for _, c := range []struct {
		args []string
		want string
	}{
		{[]string{"-o", "id", "--reverse", "--limit", "1"}, ids[1] + "\n"},
		{[]string{"-o", "id", "--from", ids[1]}, ids[1] + "\n"},
		{[]string{"-o", "id", "--to", ids[0]}, ids[0] + "\n"},
		{[]string{"-o", "id", "--to", "2000-01-01T00:00:00Z"}, ""},
		{[]string{"-o", "json", "--from", "2099-01-01T00:00:00Z"}, "[]\n"},
	} {
		code, out, stderr := cli(t, "", append(append([]string{"replay"}, where...), c.args...)...)
		if code != exitOK || out != c.want {
			t.Errorf("replay %v: exit %d, printed %q, want %q; %s", c.args, code, out, c.want, stderr)
		}
	}
}

func TestTableShowsEventsWithoutControlCharacters(t *testing.T) {
	got := fieldsText([]evtlog.Field{evtlog.F("data", "{\n\t\"a\":\"é\u009b\"}"), evtlog.F("\x1b", "\xff")})
	if want := `\x1b="\xff" {"a":"é\u009b"}`; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestDeadLettersArePrintedAsRecords(t *testing.T) {
	var out strings.Builder
	letter := operation.DeadLetter{Fields: []evtlog.Field{evtlog.F("data", `{"a":"<b>"}`), evtlog.F("b", "\xff\x00\x80")}}
	err := (&app{stdout: &out, output: "jsonl"}).showDeadLetters([]operation.DeadLetter{letter})
	if err != nil || !strings.Contains(out.String(), `"data":{"a":"<b>"},"fields_base64":[["Yg==","/wCA"]]`) {
		t.Errorf("%s, %v", &out, err)
	}
}

// TestAppendAndReplayPreserveArbitraryUTF8 sends 100,000 lines of arbitrary UTF-8 through append and back
// through replay.
func TestAppendAndReplayPreserveArbitraryUTF8(t *testing.T) {
	long.SkipIfShort(t)
	t.Parallel()
	srv := redistest.Start(t)
	seed := uint64(time.Now().UnixNano())
	t.Logf("seed %d", seed)
	rnd := rand.New(rand.NewPCG(seed, 1))
	const n = 100_000
	values := make([]string, n)
	var in strings.Builder
	for i := range values {
		values[i] = randomText(rnd)
		in.Write(wire.AppendFields(nil, []evtlog.Field{evtlog.F(fmt.Sprintf("k%d", i%7), values[i])}))
		in.WriteByte('\n')
	}
	where := []string{"--redis", srv.URL(), "q/s"}
	code, receipts, stderr := cli(t, in.String(), append([]string{"append"}, where...)...)
	if code != exitOK {
		t.Fatalf("exit %d: %s", code, stderr)
	}
	ids := strings.Fields(receipts)
	if len(ids) != n {
		t.Fatalf("%d receipts for %d lines", len(ids), n)
	}
	code, out, stderr := cli(t, "", append([]string{"replay"}, where...)...)
	if code != exitOK {
		t.Fatalf("exit %d: %s", code, stderr)
	}
	lines := strings.Split(strings.TrimSuffix(out, "\n"), "\n")
	if len(lines) != n {
		t.Fatalf("%d lines came back of %d", len(lines), n)
	}
	for i, line := range lines {
		var got struct {
			ID   string            `json:"id"`
			Data map[string]string `json:"data"`
		}
		if err := json.Unmarshal([]byte(line), &got); err != nil {
			t.Fatalf("line %d: %v: %s", i+1, err, line)
		}
		if got.ID != ids[i] || got.Data[fmt.Sprintf("k%d", i%7)] != values[i] {
			t.Fatalf("line %d: got %s, want id %s and value %q", i+1, line, ids[i], values[i])
		}
	}
}

// randomText makes a string of arbitrary runes, control characters and the
// separators of JSON and RESP included.
func randomText(rnd *rand.Rand) string {
	special := []rune{0, '\n', '\r', '\t', '"', '\\', '/', 0x7f, 0x85, 0x2028, 0x2029, 0xfffd, 0x1f600, 0x10ffff}
	runes := make([]rune, rnd.IntN(24))
	for i := range runes {
		switch r := rune(rnd.IntN(0x110000)); {
		case rnd.IntN(3) == 0:
			runes[i] = special[rnd.IntN(len(special))]
		case r >= 0xd800 && r < 0xe000:
			runes[i] = 'x'
		default:
			runes[i] = r
		}
	}
	return string(runes)
}

// The publisher rejects a batch that is larger than its queue.
func TestLongLinesAreSentInSmallBatches(t *testing.T) {
	t.Parallel()
	lines := make(chan inputLine, maxBatchLines)
	long := []evtlog.Field{evtlog.F("data", strings.Repeat("1", 1_000_000))}
	for range maxBatchLines {
		lines <- inputLine{fields: long}
	}
	const queueBytes = 64 << 20 // the default of publisher.Config.MaxQueuedBytes
	if batch, err := nextLines(t.Context(), lines); err != nil || len(batch)*evtlog.Size(long) > queueBytes/2 {
		t.Errorf("a batch of %d lines, %v", len(batch), err)
	}
}

func TestAppendRejectsInvalidLines(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	where := []string{"append", "--redis", srv.URL(), "q/s"}
	for _, c := range []struct{ name, in, want string }{
		{name: "not JSON", in: "1\n\nplain\n2\n", want: "line 3: invalid JSON at byte 1"},
		{name: "not UTF-8", in: "1\n\"Jos\xe9\"\n2\n", want: "line 2: invalid UTF-8 at byte 5"},
		{name: "two values", in: "1\n{} {}\n", want: "line 2: invalid JSON at byte 4"},
		{name: "broken off", in: "{\"a\":\"1\"}\n{\"a\":\"2\"", want: "line 2"},
		{name: "too long", in: "{\"a\":\"1\"}\n{\"a\":\"" + strings.Repeat("x", 9<<20) + "\"}\n", want: "line 2: the line exceeds the record size limit"},
		{name: "too large", in: "{\"a\":\"1\"}\n{\"a\":\"" + strings.Repeat("x", 1<<20) + "\"}\n", want: "line 2"},
	} {
		t.Run(c.name, func(t *testing.T) {
			srv.Do("FLUSHALL")
			code, receipts, stderr := cli(t, c.in, where...)
			if code != exitFailed || !strings.Contains(stderr, c.want) {
				t.Errorf("exit %d, stderr %q; want exit 1 and %q", code, stderr, c.want)
			}
			if got := srv.Do("XLEN", "emq:{q}:stream:s"); got != ":1" || len(strings.Fields(receipts)) != 1 {
				t.Errorf("the stream holds %s records and %q was printed; the line before the bad one is kept, nothing else", got, receipts)
			}
		})
	}
}

func TestExitCodes(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	srv.Do("SET", "emq:{q}:stream:string", "x")
	unused := redistest.FreeAddr(t)
	at := func(command string, args ...string) []string {
		return append(append(strings.Fields(command), "--redis", srv.URL()), args...)
	}
	for _, c := range []struct {
		want int
		args []string
		text string
	}{
		{exitOK, []string{"version"}, ""},
		{exitOK, []string{"help", "exit-codes"}, ""},
		{exitUsage, []string{"replay"}, "missing argument STREAM"},
		{exitUsage, []string{"nonsense"}, "nonsense"},
		{exitUsage, at("replay", "a b/s"), "a b"},
		{exitUsage, at("replay", "q/s:x"), "s:x"},
		{exitUsage, at("replay", "q/s", "-o", "xml"), "xml"},
		{exitUsage, at("replay", "q/s", "--limit", "-1"), "-1"},
		{exitUsage, at("replay", "q/s", "--from", "soon"), "soon"},
		{exitUsage, at("replay", "q/s", "--from", "1969-12-31T23:59:59Z"), "1969"},
		{exitUsage, at("replay", "q/s", "--from", "2026-01-02T00:00:00Z", "--to", "2026-01-01T00:00:00Z"), "before"},
		{exitUsage, at("append", "q/s", "--timeout", "-3s"), "-3s"},
		{exitUsage, at("stream info", "emq:q"), "queue/name"},
		{exitNotFound, at("replay", "q/absent"), "absent"},
		{exitNotFound, at("group list", "q/absent"), "absent"},
		{exitNotFound, at("stream info", "q/absent"), "absent"},
		{exitNotFound, at("group info", "q/absent", "g"), "absent"},
		{exitFailed, at("stream info", "q/string"), "string"},
		{exitUnavailable, []string{"replay", "--redis", "redis://" + unused, "q/s"}, unused},
		{exitUnavailable, []string{"append", "--redis", "redis://" + unused, "q/s"}, unused},
		{exitUnavailable, []string{"archive", "status", "--nodes", unused}, unused},
		{exitUnavailable, []string{"archive", "status", "--nodes", srv.Addr}, srv.Addr}, // something else replies
		{exitUsage, []string{"replay", "--redis", "redis://stranger:secret@" + srv.Addr, "q/s"}, "password"},
		{exitUsage, []string{"replay", "--redis", "http://:secret@x", "q/s"}, "URL"},
	} {
		code, _, stderr := cli(t, "", c.args...)
		if code != c.want || !strings.Contains(stderr, c.text) {
			t.Errorf("%v: exit %d, want %d with %q; stderr: %s", c.args, code, c.want, c.text, stderr)
		}
		if strings.Contains(stderr, "secret") {
			t.Errorf("%v: the password is printed: %s", c.args, stderr)
		}
	}
}

// TestAppendInterrupted interrupts an append that waits for more input.
func TestAppendInterrupted(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	in, typed := io.Pipe()
	defer typed.Close()
	receipts, out := io.Pipe()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	code := make(chan int, 1)
	go func() {
		code <- run(ctx, []string{"append", "--redis", srv.URL(), "q/s"}, in, out, io.Discard)
	}()
	if _, err := io.WriteString(typed, "{\"a\":\"1\"}\n"); err != nil {
		t.Fatal(err)
	}
	if receipt, err := bufio.NewReader(receipts).ReadString('\n'); err != nil || len(receipt) != 15 {
		t.Fatalf("receipt %q, %v", receipt, err)
	}
	cancel()
	if got := wait.Receive(t, "the end of append", code); got != exitInterrupted {
		t.Errorf("exit %d", got)
	}
}

func TestHelpDoesNotPrintPassword(t *testing.T) {
	t.Setenv("EVTLOG_REDIS_URL", "redis://:secret@127.0.0.1:1")
	for _, args := range [][]string{{"--help"}, {"append", "--help"}, {"replay", "q/s"}} {
		if _, out, stderr := cli(t, "", args...); strings.Contains(out+stderr, "secret") {
			t.Errorf("%v prints the password of the environment: %s%s", args, out, stderr)
		}
	}
}

func TestStreamInfo(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	where := []string{"--redis", srv.URL(), "q/s"}
	if code, _, stderr := cli(t, "{\"a\":\"1\"}\n{\"a\":\"2\"}\n", append([]string{"append"}, where...)...); code != exitOK {
		t.Fatal(stderr)
	}
	srv.Do("XGROUP", "CREATE", "emq:{q}:stream:s", "g", "0")
	srv.Do("XREADGROUP", "GROUP", "g", "m", "COUNT", "1", "STREAMS", "emq:{q}:stream:s", ">")

	code, out, stderr := cli(t, "", append([]string{"stream", "info", "-o", "json"}, where...)...)
	var stream streamView
	if err := json.Unmarshal([]byte(out), &stream); code != exitOK || err != nil {
		t.Fatalf("exit %d, %v: %s", code, err, stderr)
	}
	if stream.RedisRecords != 2 || stream.Groups != 1 || stream.Last != stream.Newest || !stream.Oldest.Less(stream.Newest) || stream.Watermark != (evtid.ID{}) {
		t.Errorf("stream info: %s", out)
	}
	code, out, stderr = cli(t, "", append([]string{"group", "list", "-o", "json"}, where...)...)
	var groups []groupView
	if err := json.Unmarshal([]byte(out), &groups); code != exitOK || err != nil {
		t.Fatalf("exit %d, %v: %s", code, err, stderr)
	}
	if len(groups) != 1 || groups[0].Pending != 1 || groups[0].LastDelivered != stream.Oldest || len(groups[0].Members) != 1 {
		t.Errorf("group info: %s", out)
	}
	for _, command := range [][]string{{"stream", "info"}, {"group", "list"}} {
		if code, out, _ := cli(t, "", append(command, where...)...); code != exitOK || !strings.Contains(out, stream.Oldest.String()) {
			t.Errorf("%v as a table: exit %d: %s", command, code, out)
		}
	}
}

func TestReplayRefusesAMissingArchive(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	path := filepath.Join(t.TempDir(), "absent.db")
	code, _, stderr := cli(t, "", "replay", "--redis", srv.URL(), "q/s", "--archive", path)
	if code == exitOK || !strings.Contains(stderr, path) {
		t.Errorf("exit %d: %s", code, stderr)
	}
}

// The exit codes, as scripts know them.
const (
	exitOK          = 0
	exitFailed      = 1
	exitUsage       = 2
	exitNotFound    = 3
	exitUnavailable = 4
	exitNotAppended = 5
	exitIntegrity   = 6
	exitTimeout     = 7
	exitInterrupted = 130
)

// Each code that "evtlog help exit-codes" lists occurs.
func TestEachExitCode(t *testing.T) {
	redis, stopped := redistest.Start(t), redistest.Start(t)
	redis.Do("XADD", "emq:{q}:stream:full", "18446744073709551615-18446744073709551615", "n", "1")
	stopped.Pause()
	t.Setenv("EVTLOG_REDIS_URL", redis.URL())
	commands := map[int]string{
		exitOK:          "append q/s",
		exitFailed:      "append q/s", // the line is not JSON
		exitUsage:       "append",
		exitNotFound:    "stream info q/absent",
		exitUnavailable: "stream list --redis redis://" + redistest.FreeAddr(t),
		exitNotAppended: "append q/full",
		exitIntegrity:   "archive verify --archive " + damagedArchive(t),
		exitTimeout:     "archive verify --timeout 100ms --nodes " + stopped.Addr,
		exitInterrupted: "tail q/s",
	}
	for _, m := range regexp.MustCompile(`(?m)^  (\d+) `).FindAllStringSubmatch(exitCodesHelp().Long, -1) {
		want, err := strconv.Atoi(m[1])
		if err != nil {
			t.Fatal(err)
		}
		ctx, interrupt := context.WithCancel(t.Context())
		in := `{"event":"hello"}`
		switch want {
		case exitFailed:
			in = "hello"
		case exitInterrupted:
			interrupt()
		}
		var stderr strings.Builder
		if code := run(ctx, strings.Fields(commands[want]), strings.NewReader(in), io.Discard, &stderr); code != want {
			t.Errorf("evtlog %s: exit %d, want %d: %s", commands[want], code, want, &stderr)
		}
		interrupt()
	}
}

// damagedArchive returns the path of an archive file in which a bit was flipped.
func damagedArchive(t *testing.T) (path string) {
	t.Helper()
	path = filepath.Join(t.TempDir(), "archive.db")
	v, err := archivefile.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := v.Append(t.Context(), "q/s", evtid.ID{}, archivetest.Records(1, 5)); err != nil {
		t.Fatal(err)
	}
	if err := v.Close(); err != nil {
		t.Fatal(err)
	}
	corruptBlocks(t, path)
	return path
}

func TestCommonMistakesIncludeAdvice(t *testing.T) {
	node := redistest.Start(t, "--cluster-enabled", "yes", "--cluster-port", strings.TrimPrefix(redistest.FreeAddr(t), "127.0.0.1:"))
	trimmed := redistest.Start(t)
	for range 2 {
		trimmed.Do("XADD", "orders", "MAXLEN", "1", "*", "n", "1")
	}
	for _, c := range []struct {
		line, want string
		code       int
	}{
		{"dead retry orders --group mial --yes --redis " + trimmed.URL(), "mial", exitNotFound},
		{"stream list --redis " + node.URL(), "redis-cli --cluster create", exitUnavailable},
		{"replay orders --from 1h --redis " + trimmed.URL(), "--server, --data, --archive", exitFailed},
	} {
		if code, _, stderr := cli(t, "", strings.Fields(c.line)...); code != c.code || !strings.Contains(stderr, c.want) {
			t.Errorf("evtlog %s: exit %d, %q; want %d, %q", c.line, code, stderr, c.code, c.want)
		}
	}
}

// It runs no command, because the host may have a Redis at the default address.
func TestOnlyTheDefaultRedisIsExplained(t *testing.T) {
	t.Parallel()
	for url, want := range map[string]bool{"": true, "redis://named": false} {
		err := (&app{redisURL: url}).explainDefaultRedis(evtlog.ErrUnavailable)
		if strings.Contains(err.Error(), "--redis URL") != want || exitCode(t.Context(), err) != exitUnavailable {
			t.Errorf("with the URL %q: %v", url, err)
		}
	}
}
