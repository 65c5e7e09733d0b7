package memredis_test

// The differential test sends the same commands to a real redis-server and to the in-process Redis, and
// requires equal replies and equal state (pair_test.go). One kind of random sequence is generated from
// command templates (randomcommands_test.go); the other calls the API of redislog, so that evtlog's Lua
// scripts get realistic arguments (randomoperations_test.go, mirror_test.go). normalize_test.go lists
// every difference that is tolerated.

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/evtlog/evtlog/internal/redis/memredis"
)

func TestRandomCommandsReplyAsInRedis(t *testing.T) {
	t.Parallel()
	p := startPair(t)
	runUntilCovered(p, runRandomCommands, 6, slices.Concat(memredis.CommandNames(), commandsOfRedislog(t)))
}

func TestRandomOperationsReplyAsInRedis(t *testing.T) {
	t.Parallel()
	p := startPair(t)
	runUntilCovered(p, runRandomOperations, 4, slices.Sorted(maps.Keys(p.scriptFiles)))
}

// runUntilCovered runs a number of sequences, and requires that the named commands or Lua files succeed.
// It adds sequences while a name is missing, because any change to a generator reshuffles all of them.
func runUntilCovered(p *pair, run func(*pair, seed), sequences uint64, missing []string) {
	for n := uint64(1); n <= 4*sequences; n++ {
		run(p, seed{n, 0})
		missing = slices.DeleteFunc(missing, func(name string) bool { return p.succeeded[name] })
		if n >= sequences && len(missing) == 0 {
			return
		}
	}
	p.t.Errorf("%q never succeeded; add a new command to templates, and the caller of a new script to operations", missing)
}

// FuzzDifferential searches with further seeds:
//
//	scripts/test.sh --fuzz -fuzztime 5m ./internal/redis/memredis
func FuzzDifferential(f *testing.F) {
	f.Fuzz(func(t *testing.T, high, low uint64) {
		p := startPair(t)
		runRandomCommands(p, seed{high, low})
		runRandomOperations(p, seed{high, low})
	})
}

// seed determines a random sequence.
type seed [2]uint64

func (s seed) rand() *rand.Rand { return rand.New(rand.NewPCG(s[0], s[1])) }

func (s seed) String() string { return fmt.Sprintf("seed{%d, %d}", s[0], s[1]) }

func pick[T any](r *rand.Rand, from ...T) T { return from[r.IntN(len(from))] }

// commandCall matches a command in Go or Lua source, and its subcommand if it has one.
var commandCall = regexp.MustCompile(`(?:(?:command|Args)\{+|Do\(|DoWithin\(ctx, |call\w*\()["']([A-Z]+)["'](?:, ["']([A-Z]+)["'])?`)

// commandsOfRedislog returns the commands that the source of redislog names, including those in rare branches.
func commandsOfRedislog(t *testing.T) (names []string) {
	t.Helper()
	for file, source := range readFiles(t, "../redislog/*.go", "../redislog/scripts/*.lua", "../redislog/scripts/lib/*.lua") {
		if strings.HasSuffix(file, "_test.go") {
			continue
		}
		for _, match := range commandCall.FindAllStringSubmatch(source, -1) {
			names = append(names, commandName(match[1:]))
		}
	}
	slices.Sort(names)
	// The in-process Redis rejects CONFIG GET, as many hosted servers do, and redislog works without it.
	return slices.DeleteFunc(slices.Compact(names), func(name string) bool { return name == "CONFIG GET" })
}

// readFiles returns the contents of the files that match the patterns, by base name.
func readFiles(t *testing.T, patterns ...string) map[string]string {
	t.Helper()
	files := map[string]string{}
	for _, pattern := range patterns {
		paths, _ := filepath.Glob(pattern)
		if len(paths) == 0 {
			t.Fatalf("no file matches %s", pattern)
		}
		for _, path := range paths {
			content, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}
			files[filepath.Base(path)] = string(content)
		}
	}
	return files
}

// These cases cover what the random sequences do not reach: corners of the Lua language and the largest IDs.
func TestScriptsAndTransactionsReplyAsInRedis(t *testing.T) {
	t.Parallel()
	const top = "18446744073709551615-18446744073709551615"
	script := func(source string, args ...string) []string { return append([]string{"EVAL", source, "0"}, args...) }
	commands := [][]string{
		script(`return {1, 2.9, -2.9, 'a', true, false, {}, {ok = 'fine'}, nil, 'after nil'}`),
		script(`return {err = 'BEHIND it is'}`),
		script(`return nothing.field`),
		script(`return (`),
		script(`redis.call('SET', 'k', 1700000000000) redis.call('XLEN', 'k') redis.call('DEL', 'k')`), {"GET", "k"},
		script(`return redis.call('SET', 'k', {})`),
		script(`return {redis.call('SET', 'k', 0.5), redis.call('GET', 'k'), redis.call('GET', 'none')}`),
		script(`return string.format('%.0f %s', 1700000000000 - 1, tostring(12)) .. (ARGV[1] + 1) .. tonumber('0000010')`, "41"),
		script(`return string.format('%.0f %.0f', tonumber(ARGV[1]) - 1, ARGV[1] - 1)`, "18446744073709551615"),
		script(`return {ARGV[1]:match('^(%d+) (%d+) (.*)$')}`, "1 2 "+strings.Repeat("\x00\xff\n", 2000)),
		script(`return table.concat(ARGV, '', 9)`, slices.Repeat([]string{"m"}, 10000)...),
		// A closure still shares its variables after an error.
		script(`local n = 0 local function add() n = n + 1 end pcall(function() redis.call('XLEN', 'k') end) add() return n`),
		script(`local ok, err = pcall(redis.call, 'XLEN', 'k') return {err = type(err) == 'table' and err.err or err}`),
		script(`return redis.call('XADD', 'wide', '1-1', unpack(ARGV))`, slices.Repeat([]string{"f"}, 7900)...),
		script(`return {select('#', unpack({}, 1, 7997)), (pcall(unpack, {}, 1, 7998))}`),
		script(`return #redis.call('XRANGE', 'wide', '-', '+')[1][2]`),
		// An entry keeps its fields when the script calls further commands.
		script(`redis.call('XADD', 'two', '1-1', 'a', 'b') redis.call('XADD', 'two', '1-2', 'c', 'd') return redis.call('XRANGE', 'two', '-', '+')`),
		script(`return arg.n`),
		// EVAL loads a script again after a flush.
		script(`return 1`), {"SCRIPT", "FLUSH"}, script(`return 1`), {"EVALSHA", "e0e1f9fabfc9d4800c877a703b823ac0578ff8db", "0"},
		{"EVALSHA", strings.Repeat("0", 40), "0"},

		{"SET", "due", "v", "PX", "3600000"}, {"PEXPIRE", "due", "7200000", "GT"}, {"PEXPIRE", "due", "3600000", "GT"},

		{"MULTI"}, {"XADD", "s", "1-1", "f", "v"}, {"XLEN", "k"}, {"XGROUP", "CREATE", "s", "g", "$"}, {"XGROUP", "SETID", "s", "g", "0"},
		script(`return redis.call('XLEN', 's')`), {"XREAD", "BLOCK", "0", "STREAMS", "s", "1-1"}, {"EXEC"},
		{"MULTI"}, {"DEL", "s"}, {"NOSUCH"}, {"EXEC"}, {"XLEN", "s"}, {"EXEC"},

		{"XADD", "s", "9999999999999-5", "f", "v"}, {"XADD", "s", "*", "f", "v"}, {"XSETID", "s", "2-0"},
		{"XADD", "s", top, "f", "v"}, {"XADD", "s", "*", "f", "v"}, {"XRANGE", "s", "(" + top, "+"}, {"XREAD", "STREAMS", "s", top},
		{"XREADGROUP", "GROUP", "g", "m", "STREAMS", "s", ">"}, {"XAUTOCLAIM", "s", "g", "n", "0", "0", "JUSTID"},
	}
	p := startPair(t)
	p.run(commands...)
	p.compareState()
}
