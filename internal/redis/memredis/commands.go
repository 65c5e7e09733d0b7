package memredis

import (
	"fmt"
	"strconv"
	"strings"
)

// handler runs a command and returns its reply. An error means that it has changed nothing.
type handler func(c *client, a *arguments) (any, error)

// dataCommands are the commands that a script may call, too. A subcommand follows a space.
var dataCommands = map[string]handler{
	"DBSIZE": dbSize, "DEL": del, "EXISTS": exists, "FLUSHALL": flushAll, "KEYS": keys, "PERSIST": persist,
	"PEXPIRE": pExpire, "PTTL": pTTL, "RENAME": rename, "SCAN": scan, "TYPE": keyType, "UNLINK": del,

	"GET": get, "INCR": incr, "MGET": mGet, "SET": setString,

	"HDEL": hDel, "HEXISTS": hExists, "HGET": hGet, "HINCRBY": hIncrBy, "HKEYS": hKeys, "HMGET": hmGet,
	"HSET": hSet, "HSTRLEN": hStrLen,

	"SADD": sAdd, "SMEMBERS": sUnion, "SREM": sRem, "SUNION": sUnion,

	"ZADD": zAdd, "ZCARD": zCard, "ZRANDMEMBER": zRandMember, "ZRANGE": zRange, "ZRANGEBYLEX": zRangeByLex,
	"ZREM": zRem, "ZREVRANGEBYLEX": zRevRangeByLex, "ZSCORE": zScore,

	"MEMORY USAGE": memoryUsage, "XADD": xAdd, "XDEL": xDel, "XINFO STREAM": xInfoStream, "XLEN": xLen, "XRANGE": xRange,
	"XREAD": xRead, "XREVRANGE": xRevRange, "XSETID": xSetID, "XTRIM": xTrim,

	"XACK": xAck, "XAUTOCLAIM": xAutoClaim, "XCLAIM": xClaim, "XGROUP CREATE": xGroupCreate,
	"XGROUP CREATECONSUMER": xGroupCreateConsumer, "XGROUP DELCONSUMER": xGroupDelConsumer, "XGROUP DESTROY": xGroupDestroy,
	"XGROUP SETID": xGroupSetID, "XINFO CONSUMERS": xInfoConsumers, "XINFO GROUPS": xInfoGroups, "XPENDING": xPending,
	"XREADGROUP": xReadGroup,

	"INFO": info, "PING": ping, "PUBLISH": publish, "TIME": serverTime,
}

// clientCommands are the commands that only a client may send. MULTI and EXEC are in [client.run].
var clientCommands = map[string]handler{
	"CLIENT KILL": clientKill, "CLIENT LIST": clientList, "CLIENT SETNAME": clientSetName, "CONFIG RESETSTAT": resetStat,
	"EVAL": eval, "EVALSHA": evalSHA, "SCRIPT FLUSH": scriptFlush, "SCRIPT LOAD": scriptLoad, "SUBSCRIBE": subscribe,
	"WAIT": waitForReplicas,
}

// command is a call of a known command.
type command struct {
	name    string
	handler handler
	args    []string
}

// parseCommand looks up the command of words in the tables.
func parseCommand(words []string, tables ...map[string]handler) (command, error) {
	name := ""
	for i, word := range words[:min(2, len(words))] {
		if i > 0 {
			name += " "
		}
		name += strings.ToUpper(word)
		for _, table := range tables {
			if handler := table[name]; handler != nil {
				return command{name, handler, words[i+1:]}, nil
			}
		}
	}
	return command{}, rejection(fmt.Sprintf("ERR unknown command '%.64s': the stand-in has only the commands that evtlog needs", words[0]))
}

// call runs the command. The reply can be a rejection or a *blockedRead.
func (cmd command) call(c *client) any {
	reply, err := cmd.handler(c, &arguments{words: cmd.args})
	c.server.calls[cmd.name]++
	if err != nil {
		return rejection(err.Error())
	}
	return reply
}

// callWithoutBlocking is call for scripts and transactions.
func (cmd command) callWithoutBlocking(c *client) any {
	reply := cmd.call(c)
	if read, ok := reply.(*blockedRead); ok {
		return read.timedOut
	}
	return reply
}

// transaction has the commands between MULTI and EXEC.
type transaction struct {
	commands []command
	// aborted is true if a command was rejected.
	aborted bool
}

// run runs a command that the client has sent, or adds it to the client's transaction.
func (c *client) run(words []string) any {
	switch {
	case strings.EqualFold(words[0], "MULTI"):
		return c.multi()
	case strings.EqualFold(words[0], "EXEC"):
		return c.exec()
	}
	cmd, err := parseCommand(words, dataCommands, clientCommands)
	if err == nil && c.server.lacksMemoryFor(cmd) {
		err = errOutOfMemory
	}
	if err != nil {
		if c.transaction != nil {
			c.transaction.aborted = true
		}
		return rejection(err.Error())
	}
	if c.transaction != nil {
		c.transaction.commands = append(c.transaction.commands, cmd)
		return status("QUEUED")
	}
	return cmd.call(c)
}

func (c *client) multi() any {
	if c.transaction != nil {
		return rejection("ERR MULTI calls can not be nested")
	}
	c.transaction = &transaction{}
	return statusOK
}

func (c *client) exec() any {
	t := c.transaction
	c.transaction = nil
	switch {
	case t == nil:
		return rejection("ERR EXEC without MULTI")
	case t.aborted:
		return rejection("EXECABORT Transaction discarded because of previous errors.")
	}
	replies := make([]any, len(t.commands))
	for i, cmd := range t.commands {
		replies[i] = cmd.callWithoutBlocking(c)
	}
	return replies
}

const (
	errSyntax     rejection = "ERR syntax error"
	errArguments  rejection = "ERR wrong number of arguments"
	errNotInteger rejection = "ERR value is not an integer or out of range"
)

// arguments reads the words of a command from left to right. It keeps the first error and then
// returns zero values, so a command reads all of its arguments and checks once, with end.
type arguments struct {
	words []string
	err   error
}

func (a *arguments) fail(err error) {
	if a.err == nil {
		a.err = err
	}
	a.words = nil
}

// end returns the first error, or an error if words are left.
func (a *arguments) end() error {
	if a.more() {
		a.fail(errSyntax)
	}
	return a.err
}

func (a *arguments) more() bool { return len(a.words) > 0 }

func (a *arguments) word() string {
	if !a.more() {
		a.fail(errArguments)
		return ""
	}
	word := a.words[0]
	a.words = a.words[1:]
	return word
}

// keyword returns the next word in upper case.
func (a *arguments) keyword() string { return strings.ToUpper(a.word()) }

// next reports whether the next word is one of the given ones.
func (a *arguments) next(names ...string) bool {
	for _, name := range names {
		if a.more() && strings.EqualFold(a.words[0], name) {
			return true
		}
	}
	return false
}

// option skips the next word if it is name, and reports whether it did.
func (a *arguments) option(name string) bool {
	found := a.next(name)
	if found {
		a.word()
	}
	return found
}

func (a *arguments) integer() int64 {
	n, err := parseInteger(a.word())
	if err != nil {
		a.fail(err)
	}
	return n
}

// parseInteger accepts only the canonical form of an integer. Like Redis, it rejects "+7", "007" and "-0".
func parseInteger(text string) (int64, error) {
	n, err := strconv.ParseInt(text, 10, 64)
	if err != nil {
		return 0, errNotInteger
	}
	var canonical [20]byte
	if string(strconv.AppendInt(canonical[:0], n, 10)) != text {
		return 0, errNotInteger
	}
	return n, nil
}

// integerOption reads name and an integer. It returns otherwise if name is not next.
func (a *arguments) integerOption(name string, otherwise int64) int64 {
	if !a.option(name) {
		return otherwise
	}
	return a.integer()
}

// rest returns the remaining words, of which there must be at least one.
func (a *arguments) rest() []string {
	if !a.more() {
		a.fail(errArguments)
	}
	words := a.words
	a.words = nil
	return words
}

// pairs is rest for an even number of words.
func (a *arguments) pairs() []string {
	if len(a.words)%2 != 0 {
		a.fail(errArguments)
	}
	return a.rest()
}
