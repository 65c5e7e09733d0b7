package memredis

import (
	"fmt"
	"strings"
)

// handler runs a command and returns its reply. An error means that it has changed nothing.
// A handler that stores a slice of its words must clone the slice, because scripts reuse it.
type handler func(c *client, a *arguments) (any, error)

// dataCommands are the commands that both clients and scripts may call.
var dataCommands = map[string]handler{
	"DBSIZE": dbSize, "DEL": del, "EXISTS": exists, "FLUSHALL": flushAll, "KEYS": keys, "PERSIST": persist,
	"PEXPIRE": pExpire, "PTTL": pTTL, "RENAME": rename, "SCAN": scan, "TYPE": keyType, "UNLINK": del,

	"GET": get, "INCR": incr, "MGET": mGet, "SET": setString,

	"HDEL": hDel, "HEXISTS": hExists, "HGET": hGet, "HINCRBY": hIncrBy, "HKEYS": hKeys, "HLEN": hLen, "HMGET": hmGet,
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
}

// command is a parsed command with its arguments.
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
	return command{}, errorReply(fmt.Sprintf("ERR unknown command '%.64s': the in-process Redis has only the commands that evtlog needs", words[0]))
}

// call runs the command. The parameter a is scratch space for parsing, which call overwrites. The reply
// can be an errorReply, or a *blockedRead that still refers to that scratch space.
func (cmd command) call(c *client, a *arguments) any {
	*a = arguments{words: cmd.args}
	reply, err := cmd.handler(c, a)
	c.server.calls[cmd.name]++
	if err != nil {
		return errorReply(err.Error())
	}
	return reply
}

// callWithoutBlocking is call for scripts and transactions.
func (cmd command) callWithoutBlocking(c *client, a *arguments) any {
	reply := cmd.call(c, a)
	if _, ok := reply.(*blockedRead); ok {
		return nullList{}
	}
	return reply
}

// transaction collects the commands between MULTI and EXEC.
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
		return errorReply(err.Error())
	}
	if c.transaction != nil {
		c.transaction.commands = append(c.transaction.commands, cmd)
		return status("QUEUED")
	}
	return cmd.call(c, new(arguments))
}

func (c *client) multi() any {
	if c.transaction != nil {
		return errorReply("ERR MULTI calls can not be nested")
	}
	c.transaction = &transaction{}
	return statusOK
}

func (c *client) exec() any {
	t := c.transaction
	c.transaction = nil
	switch {
	case t == nil:
		return errorReply("ERR EXEC without MULTI")
	case t.aborted:
		return errorReply("EXECABORT Transaction discarded because of previous errors.")
	}
	replies := make([]any, len(t.commands))
	for i, cmd := range t.commands {
		replies[i] = cmd.callWithoutBlocking(c, new(arguments))
	}
	return replies
}
