package memredis_test

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog/internal/redis/memredis"
)

// Scripts store the server's time and replication ID, which are never equal on two servers. These Lua
// expressions read both from Redis keys instead, which also lets a sequence advance the clock and
// simulate a restart.
const (
	simulatedTime = "redis.call('MGET', 'test:seconds', 'test:microseconds')"
	simulatedInfo = "redis.call('GET', 'test:replication')"
)

// simulateEnvironment makes the only changes to the scripts under test.
var simulateEnvironment = strings.NewReplacer("redis.call('TIME')", simulatedTime, "redis.pcall('INFO', 'replication')", simulatedInfo)

// mirror passes the traffic of a redislog client to a pair.
type mirror struct {
	pair *pair
	// hashes maps the hash of a script to its hash after simulateEnvironment.
	hashes map[string]string
}

func (m *mirror) dial(context.Context, string, string) (net.Conn, error) {
	return &mirrorConn{mirror: m}, nil
}

// rewrite makes a command independent of the real time and replication ID.
func (m *mirror) rewrite(words []string) []string {
	switch {
	case words[0] == "TIME":
		return []string{"EVAL", "return " + simulatedTime, "0"}
	case slices.Equal(words, []string{"INFO", "replication"}):
		return []string{"EVAL", "return " + simulatedInfo, "0"}
	case words[0] == "EVAL":
		original := hashOf(words[1])
		words[1] = simulateEnvironment.Replace(words[1])
		m.hashes[original] = hashOf(words[1])
	case words[0] == "EVALSHA" && m.hashes[words[1]] != "":
		words[1] = m.hashes[words[1]]
	}
	// The lease of a dead letter is the only TTL that the workload cannot choose. It lasts seconds, so it
	// could expire on one server during a stall.
	if slices.Contains(m.pair.filesOf(words), "failures.lua") && slices.Contains(words, "lease") {
		words[len(words)-1] = "3600000"
	}
	return words
}

// mirrorConn runs the commands that were written to it when the client reads. Everything therefore
// happens on the test's goroutine, in a fixed order and without deadlines.
type mirrorConn struct {
	mirror            *mirror
	commands, replies bytes.Buffer
}

func (c *mirrorConn) Write(p []byte) (int, error) { return c.commands.Write(p) }

func (c *mirrorConn) Read(p []byte) (int, error) {
	var commands [][]string
	for in := bufio.NewReader(&c.commands); in.Buffered()+c.commands.Len() > 0; {
		words, err := memredis.ReadCommand(in)
		if err != nil {
			return 0, err
		}
		commands = append(commands, c.mirror.rewrite(words))
	}
	for _, reply := range c.mirror.pair.run(commands...) {
		writeReply(&c.replies, reply)
	}
	return c.replies.Read(p)
}

func (*mirrorConn) Close() error                     { return nil }
func (*mirrorConn) LocalAddr() net.Addr              { return &net.TCPAddr{} }
func (*mirrorConn) RemoteAddr() net.Addr             { return &net.TCPAddr{} }
func (*mirrorConn) SetDeadline(time.Time) error      { return nil }
func (*mirrorConn) SetReadDeadline(time.Time) error  { return nil }
func (*mirrorConn) SetWriteDeadline(time.Time) error { return nil }

// writeReply encodes a reply that redigo has decoded.
func writeReply(out *bytes.Buffer, reply any) {
	switch r := reply.(type) {
	case nil:
		out.WriteString("$-1\r\n")
	case string:
		fmt.Fprintf(out, "+%s\r\n", r)
	case redis.Error:
		fmt.Fprintf(out, "-%s\r\n", r)
	case int64:
		fmt.Fprintf(out, ":%d\r\n", r)
	case []byte:
		fmt.Fprintf(out, "$%d\r\n%s\r\n", len(r), r)
	case []any:
		fmt.Fprintf(out, "*%d\r\n", len(r))
		for _, element := range r {
			writeReply(out, element)
		}
	}
}
