//go:build tooltests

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
	"time"

	"github.com/ncruces/go-sqlite3"
	"github.com/tetratelabs/wazero"

	"github.com/evtlog/evtlog/internal/testing/exampletest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
	"github.com/evtlog/evtlog/runtime/embedded"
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

// concurrently returns the results of ten concurrent calls.
func concurrently[T any](call func(i int) T) []T {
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

func TestRetriesAndRacesChangeAnOrderOnce(t *testing.T) {
	t.Parallel()
	s := exampletest.Start(t, t.TempDir(), "-addr", "127.0.0.1:0")
	placed := slices.Compact(concurrently(func(int) order { return place(t, s, 0) }))
	if len(placed) != 1 {
		t.Fatalf("one request has the replies %v", placed)
	}
	if status, reply := s.Do("POST /orders", `{"customer":"ada","cents":1}`, "Idempotency-Key", "0"); status != http.StatusUnprocessableEntity {
		t.Errorf("another order with the same key: %d %s", status, reply)
	}
	if status, reply := change(s, placed[0], "shipped", "early"); status != http.StatusBadRequest {
		t.Errorf("shipping before payment: %d %s", status, reply)
	}
	if status, reply := change(s, order{ID: placed[0].ID}, "paid", "unversioned"); status != http.StatusBadRequest || !strings.Contains(reply, "has no version") {
		t.Errorf("a payment without a version: %d %s", status, reply)
	}
	pay := func(i int) int { status, _ := change(s, placed[0], "paid", fmt.Sprint("pay-", i)); return status }
	first, again := concurrently(pay), concurrently(pay)
	want := append([]int{http.StatusOK}, slices.Repeat([]int{http.StatusConflict}, 9)...)
	if !slices.Equal(first, again) || !slices.Equal(slices.Sorted(slices.Values(first)), want) {
		t.Fatalf("ten payments got %v, and their retries %v", first, again)
	}
	_, paid := change(s, placed[0], "paid", fmt.Sprint("pay-", slices.Index(first, http.StatusOK)))
	if _, newest := s.Do("GET /orders/"+placed[0].ID, ""); newest != paid {
		t.Errorf("the payment has written %s, and the order is %s", paid, newest)
	}
	awaitTotals(t, s, `{"paid":{"orders":1,"cents":100}}`)
}

func TestOrdersSurviveAKillAndTheLossOfTheTable(t *testing.T) {
	t.Parallel()
	dir, args := t.TempDir(), []string{"-addr", "127.0.0.1:0", "-data", "."}
	s := exampletest.Start(t, dir, args...)
	placed := concurrently(func(i int) order { return place(t, s, i) })
	concurrently(func(i int) int { status, _ := change(s, placed[i], "paid", "pay"); return status })
	for i, lost := range []string{"nothing", "orders.sqlite"} {
		s.Kill()
		_ = os.Remove(filepath.Join(dir, lost))
		s = exampletest.Start(t, dir, args...)
		if o := place(t, s, 0); o != placed[0] {
			t.Errorf("a retry got %+v, and the first request %+v", o, placed[0])
		}
		place(t, s, 10+i)
		awaitTotals(t, s, fmt.Sprintf(`{"paid":{"orders":10,"cents":1000},"placed":{"orders":%d,"cents":%[1]d00}}`, i+1))
	}
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestATableThatIsAheadOfARestoredLogIsRebuilt(t *testing.T) {
	t.Parallel()
	ctx, original := wait.Context(t), t.TempDir()
	table, err := openProjection(filepath.Join(t.TempDir(), "orders.sqlite"))
	check(t, err)
	defer table.db.Close()
	// run places orders with the given prices before it starts the consumer, and checks the table's total.
	run := func(dir string, want int, prices ...int) {
		t.Helper()
		rt, err := embedded.Start(ctx, dir, runtime.Config{})
		check(t, err)
		defer rt.Stop(ctx)
		orders, err := rt.Open(ctx, runtime.StreamConfig{Name: "shop/orders"})
		check(t, err)
		for _, cents := range prices {
			_, err := service{orders}.place(ctx, fmt.Sprint(cents), event{Customer: "ada", Cents: cents})
			check(t, err)
		}
		check(t, table.follow(ctx, orders))
		check(t, rt.Drain(ctx))
		var got int
		check(t, table.db.QueryRow(`SELECT sum(cents) FROM orders`).Scan(&got))
		if got != want {
			t.Fatalf("the table has %d cents, want %d", got, want)
		}
	}
	run(original, 1, 1)
	backups := []string{t.TempDir(), t.TempDir()}
	for _, backup := range backups {
		check(t, os.CopyFS(backup, os.DirFS(original)))
	}
	_, err = table.db.Exec(`UPDATE orders SET cents = 2`) // shows that an ordinary restart keeps the table
	check(t, err)
	run(original, 12, 10)
	run(backups[0], 101, 100) // the log ends after the table's newest record
	run(backups[1], 1)        // the log ends before that record
}

func TestRetryAfterIdempotencyWindowReturnsLatestVersion(t *testing.T) {
	t.Parallel()
	ctx := wait.Context(t)
	rt, err := embedded.Start(ctx, t.TempDir(), runtime.Config{})
	if err != nil {
		t.Fatal(err)
	}
	defer rt.Stop(ctx)
	orders, err := rt.Open(ctx, runtime.StreamConfig{Name: "shop/orders", IdempotencyWindow: time.Second})
	if err != nil {
		t.Fatal(err)
	}
	s := service{orders}
	place := func() order {
		o, err := s.place(ctx, "cart-1", event{Customer: "ada", Cents: 100})
		if err != nil {
			t.Fatal(err)
		}
		return o
	}
	placed := place()
	paid, err := s.change(ctx, "pay", placed.ID, placed.Version, "paid")
	if err != nil {
		t.Fatal(err)
	}
	wait.For(t, "the paid order", func() bool { return place() == paid })
}
