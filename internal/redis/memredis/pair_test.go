package memredis_test

import (
	"crypto/sha1"
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog/internal/testing/redistest"
)

// pair is a real redis-server and an in-process Redis that receive the same commands. The first
// difference ends the test with the seed and the sequence.
type pair struct {
	t *testing.T
	// urls and conns are those of the real server and of the in-process Redis, in that order.
	urls  [2]string
	conns [2]redis.Conn
	// lazyConsumers is true for Redis 7.0, where a read or a claim creates its consumer only if it gets
	// an entry. The in-process Redis follows later versions, so empty consumers are compared only with those.
	lazyConsumers bool

	seed     seed
	sequence [][]string
	// queued contains the commands of the open transaction.
	queued [][]string

	// scriptFiles contains the code of redislog's Lua files by name, as the servers receive it.
	scriptFiles map[string]string
	// filesByScript lists the files that make up a script, both by its source and by its hash.
	filesByScript map[string][]string
	// succeeded contains the commands and the Lua files that have run without an error.
	succeeded map[string]bool
}

var (
	// throughIncludes matches a Lua file up to its last include. The rest reaches the servers in one piece.
	throughIncludes = regexp.MustCompile(`(?s)^.*\n-- include [^\n]*\n`)
	// stripped matches the comments, empty lines and indentation that redislog strips from a script.
	stripped = regexp.MustCompile(`(?m)^ *(--.*)?\n|^ +| *--.*`)
)

func startPair(t *testing.T) *pair {
	t.Helper()
	reference := redistest.Start(t, "--hz", "100") // a blocked read times out only at a tick
	p := &pair{
		t:             t,
		urls:          [2]string{reference.URL(), start(t).URL()},
		lazyConsumers: strings.Contains(reference.Do("INFO", "server"), "redis_version:7.0."),
		scriptFiles:   map[string]string{},
		filesByScript: map[string][]string{},
		succeeded:     map[string]bool{},
	}
	p.conns = p.dial()
	for file, source := range readFiles(t, "../redislog/scripts/*.lua") {
		p.scriptFiles[file] = simulateEnvironment.Replace(stripped.ReplaceAllString(throughIncludes.ReplaceAllString(source, ""), ""))
	}
	// redistest checks that the server can load its final state. Random trims can produce a stream
	// that Redis 8 cannot load; see trim_below in lib/streams.lua.
	t.Cleanup(func() { reference.Do("FLUSHALL") })
	return p
}

func (p *pair) dial() [2]redis.Conn {
	return [2]redis.Conn{dial(p.t, p.urls[0]), dial(p.t, p.urls[1])}
}

// reset begins a new sequence on empty servers.
func (p *pair) reset(s seed) {
	p.seed = s
	p.sequence = nil
	p.run([]string{"FLUSHALL"}, []string{"SCRIPT", "FLUSH"}, []string{"CLIENT", "KILL", "TYPE", "pubsub"})
}

// run adds commands to the sequence, compares their replies, and returns the normalized replies.
func (p *pair) run(commands ...[]string) []any {
	want, got := p.exchange(commands)
	for i, words := range commands {
		p.sequence = append(p.sequence, words)
		switch {
		case want[i] == "QUEUED":
			p.queued = append(p.queued, words)
		case words[0] == "EXEC":
			p.normalizeTransaction(want[i])
			p.normalizeTransaction(got[i])
			results := list(want[i])
			for j := range min(len(results), len(p.queued)) {
				p.noteSuccess(p.queued[j], results[j])
			}
			p.queued = nil
		}
		p.requireEqual(words, want[i], got[i])
		p.noteSuccess(words, want[i])
	}
	return want
}

// inspect is run for the reads of compareState, which are no part of the sequence.
func (p *pair) inspect(commands ...[]string) []any {
	want, got := p.exchange(commands)
	for i, words := range commands {
		p.requireEqual(words, want[i], got[i])
	}
	return want
}

// exchange sends a pipeline to both servers, and returns their normalized replies.
func (p *pair) exchange(commands [][]string) (want, got []any) {
	var replies [2][]any
	for server, conn := range p.conns {
		for _, words := range commands {
			send(p.t, conn, words...)
		}
		all, err := conn.Do("")
		if err != nil {
			p.sequence = append(p.sequence, commands...)
			p.fail("the connection to %s failed: %v", p.urls[server], err)
		}
		for i, reply := range list(all) {
			replies[server] = append(replies[server], p.normalize(commands[i], reply))
		}
	}
	return replies[0], replies[1]
}

func (p *pair) normalizeTransaction(reply any) {
	results := list(reply)
	for i := range min(len(results), len(p.queued)) {
		results[i] = p.normalize(p.queued[i], results[i])
	}
}

func (p *pair) noteSuccess(words []string, reply any) {
	if _, rejected := reply.(redis.Error); rejected || reply == "QUEUED" {
		return
	}
	p.succeeded[commandName(words)] = true
	for _, file := range p.filesOf(words) {
		p.succeeded[file] = true
	}
}

// compareState compares all keys with their types, TTLs and values, and all consumer groups.
func (p *pair) compareState() {
	keys, _ := redis.Strings(p.inspect([]string{"KEYS", "*"})[0], nil)
	var types, reads [][]string
	for _, key := range keys {
		types = append(types, []string{"TYPE", key})
		reads = append(reads, []string{"PTTL", key})
	}
	for i, kind := range p.inspect(types...) {
		reads = append(reads, p.readsOf(keys[i], kind.(string))...)
	}
	p.inspect(reads...)
}

// readsOf returns the commands that read the whole value of a key.
func (p *pair) readsOf(key, kind string) [][]string {
	switch kind {
	case "string":
		return [][]string{{"GET", key}}
	case "set":
		return [][]string{{"SMEMBERS", key}}
	case "zset":
		return [][]string{{"ZRANGE", key, "0", "-1", "WITHSCORES"}}
	case "hash":
		fields, _ := redis.Strings(p.inspect([]string{"HKEYS", key})[0], nil)
		return [][]string{append([]string{"HMGET", key}, fields...)}
	case "stream":
		reads := [][]string{{"XRANGE", key, "-", "+"}, {"XINFO", "STREAM", key}}
		for _, group := range list(p.inspect([]string{"XINFO", "GROUPS", key})[0]) {
			name := string(list(group)[1].([]byte))
			reads = append(reads, []string{"XINFO", "CONSUMERS", key, name}, []string{"XPENDING", key, name, "-", "+", "1000000"})
		}
		return reads
	}
	p.fail("the key %q has the type %s; add that type to readsOf", key, kind)
	return nil
}

func (p *pair) requireEqual(words []string, want, got any) {
	if reflect.DeepEqual(want, got) { // much cheaper than formatting
		return
	}
	if text(want) != text(got) {
		p.fail("the replies to %s differ\nreal:       %s\nin-process: %s", p.describe(words), text(want), text(got))
	}
}

func (p *pair) fail(format string, args ...any) {
	var sequence strings.Builder
	for _, words := range p.sequence {
		fmt.Fprintln(&sequence, p.describe(words))
	}
	p.t.Fatalf("after this sequence:\n%s\n%v: %s", &sequence, p.seed, fmt.Sprintf(format, args...))
}

// describe formats a command, with file names in place of a script of redislog.
func (p *pair) describe(words []string) string {
	if files := p.filesOf(words); files != nil {
		words = slices.Concat(words[:1], []string{strings.Join(files, "+")}, words[2:])
	}
	return fmt.Sprintf("%q", words)
}

// filesOf returns the Lua files of redislog that a command runs.
func (p *pair) filesOf(words []string) []string {
	if !strings.HasPrefix(words[0], "EVAL") {
		return nil
	}
	files, known := p.filesByScript[words[1]]
	if known || words[0] == "EVALSHA" {
		return files
	}
	for file, code := range p.scriptFiles {
		if strings.Contains(words[1], code) {
			files = append(files, file)
		}
	}
	slices.Sort(files)
	p.filesByScript[words[1]] = files
	p.filesByScript[hashOf(words[1])] = files
	return files
}

func hashOf(script string) string { return fmt.Sprintf("%x", sha1.Sum([]byte(script))) }

// commandName returns the name of a command, including its subcommand.
func commandName(words []string) string {
	switch words[0] {
	case "CLIENT", "CONFIG", "MEMORY", "SCRIPT", "XGROUP", "XINFO":
		return words[0] + " " + words[1]
	}
	return words[0]
}

// waitingClient is a subscriber or a blocked reader, with its own connection to each server.
type waitingClient struct {
	pair  *pair
	words []string
	conns [2]redis.Conn
}

// startClient returns once both servers have begun the command. A server runs all commands of one
// small write before it sends a reply, so the reply to the preceding PING proves that.
func (p *pair) startClient(line string) waitingClient {
	c := waitingClient{pair: p, words: strings.Fields(line), conns: p.dial()}
	p.sequence = append(p.sequence, []string{"on another connection:", line})
	for _, conn := range c.conns {
		send(p.t, conn, "PING")
		post(p.t, conn, line)
		expect(p.t, receive(p.t, conn), "PONG")
	}
	return c
}

// finish compares everything that the client has received.
func (c waitingClient) finish() {
	want, got := c.drain(c.conns[0]), c.drain(c.conns[1])
	c.pair.requireEqual(c.words, want, got)
	c.pair.noteSuccess(c.words, want[0])
}

func (c waitingClient) drain(conn redis.Conn) (replies []any) {
	post(c.pair.t, conn, "PING drained")
	for {
		reply, err := conn.Receive()
		switch {
		case conn.Err() != nil:
			c.pair.fail("no reply to %q: %v", c.words, err)
		case err != nil:
			replies = append(replies, err)
		case strings.Contains(text(reply), "drained"):
			return replies
		default:
			replies = append(replies, reply)
		}
	}
}
