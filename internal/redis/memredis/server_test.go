package memredis_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/gomodule/redigo/redis"
	"go.uber.org/goleak"

	"github.com/evtlog/evtlog/internal/redis/memredis"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// start starts an in-process Redis on a unix socket, whose buffers are small.
func start(t *testing.T) *memredis.Server {
	t.Helper()
	server, err := memredis.Start()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(server.Close)
	return server
}

func dial(t *testing.T, url string) redis.Conn {
	t.Helper()
	conn, err := redis.DialURL(url, redis.DialReadTimeout(wait.Timeout), redis.DialWriteTimeout(wait.Timeout))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// send adds a command to the connection's buffer.
func send(t *testing.T, conn redis.Conn, words ...string) {
	t.Helper()
	if err := conn.Send(words[0], redis.Args{}.AddFlat(words[1:])...); err != nil {
		t.Fatal(err)
	}
}

// post sends a command, and does not wait for its reply.
func post(t *testing.T, conn redis.Conn, line string) {
	t.Helper()
	send(t, conn, strings.Fields(line)...)
	if err := conn.Flush(); err != nil {
		t.Fatal(err)
	}
}

// receive returns the text of the next reply.
func receive(t *testing.T, conn redis.Conn) string {
	t.Helper()
	reply, err := conn.Receive()
	if rejected := redis.Error(""); errors.As(err, &rejected) {
		return text(rejected)
	}
	if err != nil {
		t.Fatal(err)
	}
	return text(reply)
}

func do(t *testing.T, conn redis.Conn, line string) string {
	t.Helper()
	post(t, conn, line)
	return receive(t, conn)
}

func expect(t *testing.T, got, want string) {
	t.Helper()
	if got != want {
		t.Fatalf("got %s, want %s", got, want)
	}
}

// block sends a command on a new connection, and returns once n clients are blocked.
func block(t *testing.T, server *memredis.Server, line string, n int) redis.Conn {
	t.Helper()
	conn := dial(t, server.URL())
	post(t, conn, line)
	awaitBlocked(t, server, n)
	return conn
}

func awaitBlocked(t *testing.T, server *memredis.Server, n int) {
	t.Helper()
	conn := dial(t, server.URL())
	wait.For(t, fmt.Sprint(n, " blocked clients"), func() bool {
		return strings.Contains(do(t, conn, "INFO clients"), fmt.Sprintf(`blocked_clients:%d\r`, n))
	})
}

func TestClientWritesAWholePipelineBeforeItReads(t *testing.T) {
	t.Parallel()
	pipe, err := start(t).Dial(t.Context(), "", "") // unlike a socket, it buffers no reply
	if err != nil {
		t.Fatal(err)
	}
	conn := redis.NewConn(pipe, wait.Timeout, wait.Timeout)
	defer conn.Close()
	const n = 2000
	for range n {
		send(t, conn, "PING", strings.Repeat("x", 4096))
	}
	if replies, err := redis.Values(conn.Do("")); err != nil || len(replies) != n {
		t.Fatalf("%d replies: %v", len(replies), err)
	}
}

func TestBlockedReadersTakeTurns(t *testing.T) {
	t.Parallel()
	server := start(t)
	conn := dial(t, server.URL())
	do(t, conn, "XGROUP CREATE s g 0 MKSTREAM")
	first := block(t, server, "XREADGROUP GROUP g first BLOCK 0 STREAMS s >", 1)
	second := block(t, server, "XREADGROUP GROUP g second BLOCK 0 STREAMS s >", 2)
	follower := block(t, server, "XREAD BLOCK 0 STREAMS other s s 0 0 0", 3)
	post(t, first, "XACK s g 1-1") // waits behind the read
	do(t, conn, "XADD s 1-1 f v")
	do(t, conn, "XADD s 1-2 f v")
	expect(t, receive(t, first), `[["s" [["1-1" ["f" "v"]]]]]`)
	expect(t, receive(t, first), "1")
	expect(t, receive(t, second), `[["s" [["1-2" ["f" "v"]]]]]`)
	expect(t, receive(t, follower), `[["s" [["1-1" ["f" "v"]]]] ["s" [["1-1" ["f" "v"]]]]]`)
}

func TestBlockedReadEnds(t *testing.T) {
	t.Parallel()
	server := start(t)
	conn := dial(t, server.URL())
	for _, loss := range []string{"XGROUP DESTROY s g", "DEL s", "RENAME s other", "FLUSHALL"} {
		do(t, conn, "XGROUP CREATE s g 0 MKSTREAM")
		reader := block(t, server, "XREADGROUP GROUP g m BLOCK 0 STREAMS s >", 1)
		do(t, conn, loss)
		expect(t, receive(t, reader), "-NOGROUP")
	}
	expect(t, do(t, conn, "XREAD BLOCK 1 STREAMS s 0"), "<nil>")
}

func TestClosedConnectionIsGivenNoEntry(t *testing.T) {
	t.Parallel()
	server := start(t)
	conn := dial(t, server.URL())
	do(t, conn, "XGROUP CREATE s g 0 MKSTREAM")
	reader := block(t, server, "XREADGROUP GROUP g m BLOCK 0 STREAMS s >", 1)
	post(t, reader, "PING")
	_ = reader.Close()
	awaitBlocked(t, server, 0)
	do(t, conn, "XADD s 1-1 f v")
	expect(t, do(t, conn, "XPENDING s g - + 1"), "[]")
}

func TestKeysExpireWithoutBeingRead(t *testing.T) {
	t.Parallel()
	conn := dial(t, start(t).URL())
	do(t, conn, "SET renewed v PX 3600000")
	do(t, conn, "SET renewed v")
	do(t, conn, "SET kept v PX 3600000")
	do(t, conn, "SET short v PX 1")
	wait.For(t, "the key to expire", func() bool { return do(t, conn, "DBSIZE") == "2" })
	expect(t, do(t, conn, "PTTL renewed"), "-1")
	expect(t, do(t, conn, "EXISTS kept"), "1")
}

func TestSlowSubscriberIsDisconnected(t *testing.T) {
	t.Parallel()
	server := start(t)
	conn, subscriber := dial(t, server.URL()), dial(t, server.URL())
	expect(t, do(t, subscriber, "SUBSCRIBE c"), `["subscribe" "c" 1]`)
	expect(t, do(t, subscriber, "PING"), `["pong" ""]`)
	expect(t, do(t, conn, "PUBLISH c hello"), "1")
	expect(t, receive(t, subscriber), `["message" "c" "hello"]`)
	payload := strings.Repeat("x", 1<<20)
	for range 70 { // the limit is 32 MiB, beside a write of as much
		if _, err := conn.Do("PUBLISH", "c", payload); err != nil {
			t.Fatal(err)
		}
	}
	expect(t, do(t, conn, "PUBLISH c hello"), "0")
}

func TestScriptCannotReachFilesOrEndTheProcess(t *testing.T) {
	t.Parallel()
	conn := dial(t, start(t).URL())
	for _, source := range []string{
		`return dofile('/etc/passwd')`, `return io.open('/etc/passwd')`, `os.exit(1)`,
		`local function f() return 1 + f() end return f()`, `return redis.call('EVAL', 'return 1', 0)`,
	} {
		if _, err := conn.Do("EVAL", source, 0); !strings.HasPrefix(fmt.Sprint(err), "ERR") {
			t.Errorf("%s: %v", source, err)
		}
	}
	if _, err := conn.Do("EVAL", `local t = {} t[1] = t return t`, 0); err != nil {
		t.Error(err)
	}
	expect(t, do(t, conn, "PING"), "PONG")
}

// TestMain finds the goroutines that Close would leave.
func TestCloseEndsBlockedAndStuckClients(t *testing.T) {
	t.Parallel()
	server := start(t)
	reader := block(t, server, "XREAD BLOCK 3600000 STREAMS s 0", 1)
	post(t, dial(t, server.URL()), "PING "+strings.Repeat("x", 4<<20)) // its reply is never read
	server.Close()
	if reply, err := reader.Receive(); err == nil {
		t.Errorf("the reader got %v", reply)
	}
}
