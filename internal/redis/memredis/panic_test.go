package memredis

import (
	"errors"
	"io"
	"testing"

	"github.com/gomodule/redigo/redis"
)

func TestPanicClosesOneConnection(t *testing.T) {
	t.Parallel()
	server, err := Start()
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	server.mu.Lock()
	server.db.values["broken"] = &stream{} // XLEN panics on it
	server.mu.Unlock()
	do := func(name string, args ...any) (any, error) {
		conn, err := redis.DialURL(server.URL())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		return conn.Do(name, args...)
	}
	if reply, err := do("XLEN", "broken"); !errors.Is(err, io.EOF) {
		t.Errorf("a command got %v, %v", reply, err)
	}
	if reply, err := do("EVAL", "return pcall(redis.call, 'XLEN', 'broken')", 0); !errors.Is(err, io.EOF) {
		t.Errorf("a script got %v, %v", reply, err)
	}
	if n, err := redis.Int(do("EVAL", "return redis.call('DEL', 'broken')", 0)); n != 1 || err != nil {
		t.Errorf("the next client got %d, %v", n, err)
	}
}
