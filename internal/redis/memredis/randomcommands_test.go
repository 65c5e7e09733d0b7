package memredis_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
)

// runRandomCommands runs one sequence of commands, first beside a subscriber and then beside blocked readers.
func runRandomCommands(p *pair, s seed) {
	g := generator{Rand: s.rand()}
	p.reset(s)
	subscriber := p.startClient("SUBSCRIBE c")
	for range 20 {
		var commands [][]string
		for range 100 {
			commands = append(commands, g.step()...)
		}
		p.run(commands...)
		p.compareState()
	}
	subscriber.finish()

	for range 3 {
		p.run(g.expand("XGROUP CREATE s g $ MKSTREAM; XGROUP CREATE t g $ MKSTREAM; XGROUP SETID s g $; XGROUP SETID t g $")...)
		first := p.startClient("XREADGROUP GROUP g m BLOCK 0 COUNT 2 STREAMS s t > >")
		second := p.startClient("XREADGROUP GROUP g n BLOCK 0 COUNT 2 STREAMS s t > >")
		p.run(g.expand(wakingTemplates...)...)
		p.run(g.expand(wakingTemplates...)...)
		first.finish()
		second.finish()
		p.compareState()
	}
}

// wakingTemplates each end at least one blocked read of the group g.
var wakingTemplates = []string{
	"XADD %S %NEXT f v", "MULTI; XADD s %NEXT f v; XADD s %NEXT f v; XADD s %NEXT f v; EXEC", "XGROUP DESTROY %S g",
	"MULTI; RENAME t aside; RENAME aside t; EXEC; XADD t %NEXT f v",
	// Without the new entry, Redis 7.0 alone would wake a reader of an empty stream.
	"MULTI; XGROUP DESTROY s g; XGROUP CREATE s g 0; XADD s %NEXT f v; EXEC",
}

// templates are the forms of the random commands. A word in capitals after % is replaced by one of its choices.
// A semicolon separates commands that are sent together.
var templates = []string{
	"XADD %S %NEXT f %V", "XADD %S %NEXT f %V g %V", "XADD %S %NEXT f %V", "XADD %S %NEXT f %V", "XADD %S %ID f v", "XADD %S 3-* f v",
	"XADD %S NOMKSTREAM %NEXT f v", "XADD %S MAXLEN %N %NEXT f v", "XADD %S MINID %ID %NEXT f v", "XADD %S 0-0 f v", "XADD %S %NEXT f v g",
	"XADD %S NOMKSTREAM 0-0 f v",
	// XSETID only raises the ID, as in evtlog. Redis versions disagree on how far it can be lowered.
	"XTRIM %S MAXLEN %N", "XTRIM %S MINID %ID", "XDEL %S %ID %ID", "XSETID %S %NEXT", "XLEN %S",
	"XRANGE %S %BOUND %BOUND", "XRANGE %S %BOUND + COUNT %N", "XREVRANGE %S %BOUND %BOUND", "XREVRANGE %S %BOUND - COUNT %N",
	"XREAD COUNT %N STREAMS %S %S %ID %ID", "XINFO STREAM %S", "XINFO STREAM %S FULL COUNT 1", "XINFO GROUPS %S", "XINFO CONSUMERS %S %G",

	"XGROUP CREATE %S %G 0 MKSTREAM", "XGROUP CREATE %S %G %POSITION MKSTREAM", "XGROUP CREATE %S %G %POSITION", "XGROUP SETID %S %G %POSITION",
	"XGROUP DESTROY %S %G", "XGROUP DELCONSUMER %S %G %M",
	// The consumer is deleted first because Redis versions disagree on whether it exists; see pair.lazyConsumers.
	"XGROUP DELCONSUMER s g m; XGROUP CREATECONSUMER s g m; XGROUP CREATECONSUMER s g m",
	"XREADGROUP GROUP %G %M COUNT %N STREAMS %S >", "XREADGROUP GROUP %G %M COUNT %N STREAMS %S >", "XREADGROUP GROUP %G %M STREAMS s t > >",
	"XREADGROUP GROUP %G %M COUNT %N STREAMS %S %ID", "XREADGROUP GROUP %G %M COUNT %N STREAMS %S 0", "XACK %S %G %ID %ID",
	"XPENDING %S %G", "XPENDING %S %G - + 100", "XPENDING %S %G %BOUND %BOUND %N", "XPENDING %S %G IDLE %MINIDLE %BOUND + %N %M",
	"XCLAIM %S %G %M %MINIDLE %ID %ID", "XCLAIM %S %G %M 0 %ID IDLE %IDLE JUSTID", "XCLAIM %S %G %M 0 %ID IDLE %IDLE RETRYCOUNT %N FORCE JUSTID",
	"XCLAIM s g m 0 %ID %ID IDLE 7200000 FORCE JUSTID; XREADGROUP GROUP g %M COUNT %N STREAMS s 0; XPENDING s g - + 100",
	"XAUTOCLAIM %S %G %M %MINIDLE %BOUND COUNT %N JUSTID", "XAUTOCLAIM %S %G %M %MINIDLE 0 COUNT %N",

	"SET %K %V", "SET %K %V NX", "SET %K %V PX 7200000", "SET %K %V EX 7200", "GET %K", "MGET %K %K z", "INCR %K",
	"PEXPIRE %K 7200000", "PEXPIRE %K 0", "PEXPIRE %K 3600000 GT", "PERSIST %K", "DEL %K %K", "UNLINK %K", "EXISTS %ANY %ANY", "TYPE %ANY", "RENAME %K %K", "DBSIZE",
	"PEXPIRE %ANY 7200000", "PEXPIRE %K 7200000 NX", "PTTL %ANY", "SET %K %INTEGER; INCR %K", "KEYS %PATTERN", "SCAN 0 MATCH %PATTERN COUNT 1000 TYPE stream",
	"SET %ODDKEY v", "SCAN 0 MATCH %PREFIX COUNT 1000",

	"HSET h %V %V", "HGET h %V", "HMGET h %V %V", "HDEL h %V %V", "HEXISTS h %V", "HSTRLEN h %V", "HKEYS h", "HLEN h", "HINCRBY h %V -3",
	"HSET h %V %INTEGER %V %V", "HINCRBY h %V %INTEGER",
	"SADD %SET %V", "SREM %SET %V %V", "SMEMBERS %SET", "SUNION %SET %SET",
	"ZADD z %N %V", "ZADD z NX 1700000000000 %V 0 %V", "ZREM z %V %V", "ZCARD z", "ZSCORE z %V", "ZRANGE z %RANK %RANK WITHSCORES", "ZRANDMEMBER z 100",
	"ZADD lex 0 %V 0 %V", "ZREM lex %V", "ZRANGEBYLEX lex %LEX %LEX", "ZRANGEBYLEX lex %LEX %LEX LIMIT 0 %N", "ZREVRANGEBYLEX lex %LEX %LEX LIMIT %N %N",

	"GET %S", "XLEN %K", "HGET %ANY f", "ZCARD %ANY", "SMEMBERS %ANY", "XADD %ANY NOMKSTREAM %NEXT f v", "XPENDING %ANY %G", "XINFO GROUPS %ANY",
	"XTRIM %ANY MINID 0-1", "XACK %ANY %G %ID", "XGROUP DESTROY %ANY %G", "SUNION %ANY %ANY", "HDEL %ANY %V", "ZREM %ANY %V",

	"PING", "PING %V", "PUBLISH %CHANNEL %V", "TIME", "INFO replication", "MEMORY USAGE %S",
}

// rareTemplates destroy much of the state that the others need.
var rareTemplates = []string{"DEL %S", "RENAME %S %S", "SET %S v; XLEN s; DEL s t", "DEL %ANY", "FLUSHALL"}

// clientTemplates are sent outside scripts and transactions.
var clientTemplates = []string{
	"CLIENT SETNAME %M", "CLIENT LIST", "CLIENT KILL ID 999999999", "CONFIG RESETSTAT", "SCRIPT FLUSH",
	"SCRIPT LOAD return; EVALSHA %HASH 0", "EVALSHA %HASH 0", "MULTI; INCR %K; NOSUCH; EXEC", "EXEC",
	// In a transaction, Redis rejects too few arguments earlier than the in-process Redis; see the package comment.
	"XADD %S %NEXT f",
}

var choices = map[string][]string{
	"%S": {"s", "s", "s", "t"}, "%G": {"g", "g", "g", "h"}, "%M": {"m", "n"}, "%K": {"k", "l"}, "%SET": {"x", "y"},
	"%ANY": {"s", "k", "h", "x", "z"}, "%N": {"0", "1", "2", "3", "9"}, "%V": {"", "1", "a", "a\x00b", "ab", "b"},
	"%RANK": {"0", "1", "-1", "-9", "9"}, "%LEX": {"[", "[a", "(a", "(a\x01", "[ab", "(b", "[c"}, "%PATTERN": {"*", "s*", `\s`, "?e*"},
	"%ODDKEY":  {"{a*}:1", "{ab}:1", "[a]?", `a\`, `a\b`, "a*", "é:1", "\xff:1", "\xfe:1"},
	"%PREFIX":  {`{a\*}:*`, `\[a\]\?*`, `a\\*`, `a\**`, "é:*", "\xff:*"},
	"%INTEGER": {"0", "-7", "007", "+7", "-0", "9223372036854775807"}, "%CHANNEL": {"c", "d"}, "%HASH": {hashOf("return")},
	// No test runs for an hour, so an entry is either idle for one or it is not.
	"%MINIDLE": {"0", "3600000"}, "%IDLE": {"0", "7200000"},
}

// generator makes random commands. Their IDs are near the newest one, so that they meet entries.
type generator struct {
	*rand.Rand
	newest int
}

// step returns the commands of one template, or a transaction.
func (g *generator) step() [][]string {
	switch g.IntN(40) {
	case 0:
		return g.expand(clientTemplates...)
	case 1, 2:
		return slices.Concat(g.expand("MULTI"), g.dataCommands(), g.dataCommands(), g.dataCommands(), g.expand("EXEC"))
	}
	return g.dataCommands()
}

// forwardScript runs the command in its arguments, which tests the conversion of the reply to Lua and back.
const forwardScript = "return redis.pcall(unpack(ARGV))"

func (g *generator) dataCommands() [][]string {
	from := templates
	if g.IntN(200) == 0 {
		from = rareTemplates
	}
	commands := g.expand(from...)
	if g.IntN(3) == 0 {
		commands[0] = append([]string{"EVAL", forwardScript, "0"}, commands[0]...)
	}
	return commands
}

// expand fills in one of the templates.
func (g *generator) expand(from ...string) (commands [][]string) {
	for line := range strings.SplitSeq(pick(g.Rand, from...), ";") {
		words := strings.Fields(line)
		for i, word := range words {
			words[i] = g.fill(word)
		}
		commands = append(commands, words)
	}
	return commands
}

func (g *generator) fill(word string) string {
	n := max(g.newest-g.IntN(12), 0)
	id, ms := fmt.Sprintf("%d-%d", n/3, n%3), strconv.Itoa(n/3)
	switch word {
	case "%NEXT":
		g.newest++
		return fmt.Sprintf("%d-%d", g.newest/3, g.newest%3)
	case "%ID":
		return pick(g.Rand, id, id, id, ms)
	case "%BOUND":
		return pick(g.Rand, id, ms, "("+id, "("+ms, "-", "+")
	case "%POSITION":
		return pick(g.Rand, id, id, "0", "$", "9223372036854775807-0")
	}
	if from := choices[word]; from != nil {
		return pick(g.Rand, from...)
	}
	return word
}
