package redisconn

import (
	"fmt"
	"io"
	"net"
	"reflect"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog/internal/testing/redistest"
)

func redigoOn(source io.Reader) (redis.Conn, *socket) {
	end, _ := net.Pipe()
	s := &socket{Conn: end, in: Scanner{Source: source}}
	return redis.NewConn(s, 0, 0), s
}

func TestRepliesAreBounded(t *testing.T) {
	t.Parallel()
	for reply, want := range map[string]string{
		"$536870912\r\nab": "EOF", "*536870912\r\n:1\r\n": "EOF",
		"$536870913\r\n": "length", "*99999999999999999999\r\n": "length", "$-2\r\n": "length",
		"$1\r\nabc": "longer", strings.Repeat("+", maxLine+1): "longer", strings.Repeat("*1\r\n", 99): "deep",
	} {
		conn, s := redigoOn(strings.NewReader(reply))
		if n, _ := s.Read(make([]byte, 1)); n != 0 || len(s.in.memory) > 2*readBuffer {
			t.Errorf("%.20q: %d bytes are passed on, %d allocated", reply, n, len(s.in.memory))
		}
		if _, err := conn.Receive(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%.20q: got %v, want %q", reply, err, want)
		}
	}
}

func TestLargeBufferIsReleased(t *testing.T) {
	t.Parallel()
	big := strings.Repeat("x", 4*readBuffer)
	conn, s := redigoOn(strings.NewReader(fmt.Sprintf("+a\r\n$%d\r\n%s\r\n+b\r\n", len(big), big)))
	for _, want := range []string{"a", big, "b", ""} {
		if got, err := redis.String(conn.Receive()); got != want {
			t.Fatalf("got %.20q, %v", got, err)
		}
	}
	if len(s.in.memory) != readBuffer {
		t.Errorf("%d bytes are kept", len(s.in.memory))
	}
}

func TestLargeRepliesReuseABuffer(t *testing.T) {
	reply := fmt.Sprintf("$%d\r\n%s\r\n", 4*readBuffer, strings.Repeat("x", 4*readBuffer))
	source := new(strings.Reader)
	s := Scanner{Source: source, spares: make(spareBuffers, 1)}
	allocations := testing.AllocsPerRun(20, func() {
		source.Reset(reply)
		s.Raw()
		if string(s.Take()) != reply {
			t.Fatalf("the reply has changed: %v", s.Err())
		}
	})
	if allocations > 0 {
		t.Errorf("%v allocations for each reply, want none", allocations)
	}
}

func TestConnectionKeepsNoBufferOfALargeRecord(t *testing.T) {
	t.Parallel()
	c := openAt(t, withLongTimeouts(redistest.Start(t).URL()))
	conn, err := c.Dial(t.Context(), "k", "test")
	if err != nil {
		t.Fatal(err)
	}
	for _, value := range []string{strings.Repeat("x", 500_000), "small"} {
		if _, err := conn.Do("SET", "k", value); err != nil {
			t.Fatal(err)
		}
		if got, err := redis.String(conn.Do("GET", "k")); got != value {
			t.Fatalf("got %.20q, %v", got, err)
		}
	}
	if kept := cap(conn.socket.out) + len(conn.socket.in.memory); kept > 200_000 {
		t.Errorf("the connection keeps %d bytes", kept)
	}
}

// redigo and the socket agree where a reply ends, however its bytes arrive.
func FuzzReply(f *testing.F) {
	for _, seed := range []string{"+OK\r\n:1\r\n", "-ERR\r\n", "$4\r\na\r\nb\r\n", "*3\r\n:1\r\n*0\r\n*2\r\n$0\r\n\r\n*-1\r\n", "%1\r\n"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, reply string) {
		source := strings.NewReader(reply)
		pieces, _ := redigoOn(iotest.OneByteReader(source))
		want, wantErr := pieces.Receive()
		whole, _ := redigoOn(strings.NewReader(strings.Repeat(reply[:len(reply)-source.Len()], 2)))
		for range 2 {
			if got, err := whole.Receive(); wantErr == nil && (err != nil || !reflect.DeepEqual(got, want)) {
				t.Fatalf("got %#v, %v; in pieces %#v", got, err, want)
			}
		}
	})
}
