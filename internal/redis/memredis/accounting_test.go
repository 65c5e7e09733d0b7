package memredis

import (
	"log/slog"
	"strings"
	"testing"
)

func TestUsedMemoryCountsEveryKindOfData(t *testing.T) {
	t.Parallel()
	server := New(slog.Default())
	t.Cleanup(server.Close)
	c := &client{server: server}
	run := func(line string) (change int64) {
		before := server.db.usedMemory()
		reply := c.run(strings.Fields(line))
		if err, rejected := reply.(errorReply); rejected {
			t.Fatalf("%s: %v", line, err)
		}
		return server.db.usedMemory() - before
	}
	for _, line := range []string{
		"SET a 9", "INCR a", "PEXPIRE a 3600000", "HSET h f 1 g 1", "HINCRBY h f 10", "SADD s m n", "ZADD z 0 m 0 n 1 n",
		"XADD x 1 f v", "XADD x 2 f v", "XGROUP CREATE y g 0 MKSTREAM", "XADD y 1 f v", "XADD y 2 f v",
		"XREADGROUP GROUP g m STREAMS y >", "RENAME y renamed",
	} {
		change := run(line)
		if change <= 0 {
			t.Errorf("%s changed the memory by %d bytes, want an increase", line, change)
		}
	}
	for _, line := range []string{
		"SET a 1", "HDEL h f", "SREM s m", "ZREM z m", "XTRIM x MAXLEN 1", "XDEL x 2", "XACK renamed g 1", "XGROUP DESTROY renamed g", "FLUSHALL",
	} {
		change := run(line)
		if change >= 0 {
			t.Errorf("%s changed the memory by %d bytes, want a decrease", line, change)
		}
	}
	if used := server.db.usedMemory(); used != 0 || len(server.db.streams) != 0 {
		t.Errorf("the empty server counts %d bytes and %d streams", used, len(server.db.streams))
	}
}
