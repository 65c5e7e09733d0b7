package main

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/ncruces/go-sqlite3"
	"github.com/tetratelabs/wazero"

	"github.com/evtlog/evtlog/internal/testing/exampletest"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
)

func TestMain(m *testing.M) {
	// The driver compiles SQLite at each start, which takes long under the race detector.
	sqlite3.RuntimeConfig = wazero.NewRuntimeConfigInterpreter().WithMemoryLimitPages(512)
	exampletest.Main(m, main)
}

func place(t *testing.T, s exampletest.Server, request int) (o order) {
	status, reply := s.Do("POST /orders", `{"customer":"ada","cents":100}`, "Idempotency-Key", fmt.Sprint(request))
	if json.Unmarshal([]byte(reply), &o) != nil {
		t.Errorf("%d %s", status, reply)
	}
	return o
}

func change(s exampletest.Server, o order, status, request string) (int, string) {
	return s.Do("POST /orders/"+o.ID, fmt.Sprintf(`{"version":%q,"status":%q}`, o.Version, status), "Idempotency-Key", request)
}

// atOnce returns the results of ten concurrent calls.
func atOnce[T any](call func(i int) T) []T {
	results := make([]T, 10)
	var calls sync.WaitGroup
	for i := range results {
		calls.Go(func() { results[i] = call(i) })
	}
	calls.Wait()
	return results
}

func awaitTotals(t *testing.T, s exampletest.Server, want string) {
	t.Helper()
	wait.For(t, want, func() bool { _, got := s.Do("GET /totals", ""); return strings.TrimSpace(got) == want })
}

func TestRepeatsAndRacesChangeAnOrderOnce(t *testing.T) {
	t.Parallel()
	srv := redistest.Start(t)
	s := exampletest.Start(t, t.TempDir(), "-addr", "127.0.0.1:0", "-redis", srv.URL())
	placed := slices.Compact(atOnce(func(int) order { return place(t, s, 0) }))
	if len(placed) != 1 {
		t.Fatalf("one request has the replies %v", placed)
	}
	if status, reply := change(s, placed[0], "shipped", "early"); status != http.StatusBadRequest {
		t.Errorf("shipping before payment: %d %s", status, reply)
	}
	pay := func(i int) int { status, _ := change(s, placed[0], "paid", fmt.Sprint("pay-", i)); return status }
	first, again := atOnce(pay), atOnce(pay)
	want := append([]int{http.StatusOK}, slices.Repeat([]int{http.StatusConflict}, 9)...)
	if !slices.Equal(first, again) || !slices.Equal(slices.Sorted(slices.Values(first)), want) {
		t.Errorf("ten payments got %v, and their repeats %v", first, again)
	}
	if n := srv.Do("XLEN", "emq:{shop}:stream:orders"); n != ":2" {
		t.Errorf("the log has %s records", n)
	}
	awaitTotals(t, s, `{"paid":{"orders":1,"cents":100}}`)
}

func TestOrdersSurviveAKillAndTheLossOfRedisAndTable(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	s := exampletest.Start(t, dir, "-addr", "127.0.0.1:0")
	atOnce(func(i int) int { status, _ := change(s, place(t, s, i), "paid", "pay"); return status })
	for i, lost := range []string{"nothing", "orders.sqlite"} {
		s.Kill()
		_ = os.Remove(filepath.Join(dir, lost))
		s = exampletest.Start(t, dir, "-addr", "127.0.0.1:0")
		if o := place(t, s, 0); o.Status != "placed" {
			t.Errorf("a repeat got %+v, not the first reply", o)
		}
		place(t, s, 10+i)
		awaitTotals(t, s, fmt.Sprintf(`{"paid":{"orders":10,"cents":1000},"placed":{"orders":%d,"cents":%[1]d00}}`, i+1))
	}
}
