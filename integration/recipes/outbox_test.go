//go:build tooltests

package recipes

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/ncruces/go-sqlite3"
	_ "github.com/ncruces/go-sqlite3/driver"
	_ "github.com/ncruces/go-sqlite3/embed"
	"github.com/tetratelabs/wazero"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

func TestMain(m *testing.M) {
	// Compiling SQLite would take longer than the tests.
	sqlite3.RuntimeConfig = wazero.NewRuntimeConfigInterpreter().WithMemoryLimitPages(512)
	m.Run()
}

// shop contains a database with the outbox table of docs/develop/outbox.md, a Redis server and an archive.
type shop struct {
	t       *testing.T
	db      *sql.DB
	redis   *redistest.Server
	archive *archivetest.Memory
}

func newShop(t *testing.T) *shop {
	s := &shop{t: t, db: must(sql.Open("sqlite3", "file:"+t.TempDir()+"/shop?_pragma=synchronous(off)")), redis: redistest.Start(t), archive: archivetest.NewMemory()}
	s.db.SetMaxOpenConns(1)
	t.Cleanup(func() { _ = s.db.Close() })
	page := must(os.ReadFile("../../docs/develop/outbox.md"))
	s.exec(string(regexp.MustCompile("(?s)```sql\n(CREATE.*?)```").FindSubmatch(page)[1]))
	return s
}

func (s *shop) exec(query string, args ...any) { must(s.db.ExecContext(s.t.Context(), query, args...)) }

// insert commits one row for each number in [from, to].
func (s *shop) insert(from, to int) {
	s.exec(`WITH RECURSIVE numbers(n) AS (SELECT ?1 UNION ALL SELECT n + 1 FROM numbers WHERE n < ?2)
		INSERT INTO outbox SELECT n, 'ada', 'paid', '{"Cents":' || n || '}' FROM numbers`, from, to)
}

func (s *shop) rows() (n int) {
	must(0, s.db.QueryRowContext(s.t.Context(), `SELECT count(*) FROM outbox`).Scan(&n))
	return n
}

// start starts a process with the stream.
func (s *shop) start() (*runtime.Runtime, *runtime.Stream) { return s.startWith(s.archive) }

func (s *shop) startWith(store archive.Archive) (*runtime.Runtime, *runtime.Stream) {
	rt := must(runtime.Start(wait.Context(s.t), runtime.Config{Redis: runtime.Redis{URL: s.redis.URL()}, Archive: store}))
	s.t.Cleanup(func() { _ = rt.Stop(context.Background()) })
	return rt, must(rt.Open(wait.Context(s.t), runtime.StreamConfig{Name: "shop/orders", Durability: runtime.Batch(10_000)}))
}

// startRelay starts a process that runs the relay.
func (s *shop) startRelay() (*runtime.Runtime, *runtime.Stream) {
	rt, stream := s.start()
	db := s.db
	err := rt.Go("outbox", func(ctx context.Context) error { return relay(ctx, db, stream) })
	must(0, err)
	return rt, stream
}

// wantEachOnce waits until the outbox is empty, and checks that the log contains n distinct events.
func (s *shop) wantEachOnce(stream *runtime.Stream, n int) {
	s.t.Helper()
	wait.For(s.t, "an empty table", func() bool { return s.rows() == 0 })
	type paid struct{ Cents int }
	var got []int
	for record, err := range stream.Read(wait.Context(s.t), evtlog.Window{}) {
		got = append(got, must(evtlog.Types[paid]{"paid": {}}.Unmarshal(must(record, err))).Cents)
	}
	slices.Sort(got)
	if len(got) != n || len(slices.Compact(slices.Clone(got))) != n {
		s.t.Errorf("the log has the rows %v, want 1 to %d", got, n)
	}
}

// markPaid updates an order and inserts its event in one transaction.
func markPaid(ctx context.Context, db *sql.DB, order string) error {
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	_, err = tx.ExecContext(ctx, `UPDATE orders SET status = 'paid' WHERE id = ?`, order)
	if err != nil {
		return err
	}
	const insert = `INSERT INTO outbox (key, type, data) VALUES (?, ?, ?)`
	if _, err := tx.ExecContext(ctx, insert, order, "paid", `{"customer":"ada"}`); err != nil {
		return err
	}
	return tx.Commit()
}

func TestRelayAppendsTheEventOfATransaction(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	s.exec(`CREATE TABLE orders AS SELECT 'order-42' AS id, 'placed' AS status`)
	must(0, markPaid(t.Context(), s.db, "order-42"))
	_, stream := s.startRelay()
	s.wantEachOnce(stream, 1)
	for record, err := range stream.Read(wait.Context(t), evtlog.Window{}) {
		var got string
		for _, field := range must(record, err).Fields {
			got += fmt.Sprintf("%-5s %s\n", field.Name, field.Value)
		}
		if page := must(os.ReadFile("../../docs/develop/outbox.md")); !strings.Contains(string(page), "```text\n"+got+"```") {
			t.Errorf("the page does not show the record:\n%s", got)
		}
	}
}

func TestInterruptedRelaySendsNoRowTwice(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	s.insert(2, 60)
	s.exec(`CREATE TRIGGER cut BEFORE DELETE ON outbox BEGIN SELECT RAISE(ABORT, 'cut off'); END`)
	first, stream := s.startRelay()
	wait.For(t, "the relay to fail twice", func() bool {
		return slices.ContainsFunc(first.Health().Components, func(c runtime.Component) bool {
			return c.Restarts >= 2 && strings.Contains(c.Err.Error(), "cut off")
		})
	})
	if info := must(stream.Admin().Info(t.Context())); info.Length != 59 || s.rows() != 59 {
		t.Fatalf("the stream has %d records, and the table %d rows", info.Length, s.rows())
	}
	_ = first.Stop(wait.Context(t)) // it may return the relay's error
	s.redis.Do("FLUSHALL")

	// Make the next batch differ from the interrupted one: add newer rows, and a row with a lower
	// number whose transaction committed late.
	s.insert(1, 1)
	s.insert(61, 250)
	s.exec(`DROP TRIGGER cut`)
	s.startRelay()
	_, stream = s.startRelay()
	s.wantEachOnce(stream, 250)
}

func TestRelayKeepsItsRowsUntilTheArchiveHasThem(t *testing.T) {
	t.Parallel()
	s := newShop(t)
	first, stream := s.start()
	must(0, stream.Admin().Create(wait.Context(t))) // a new stream needs the archive once
	s.archive.SetHook(func(_ context.Context, step archivetest.Step) error {
		if step == archivetest.BeforeAppend {
			return errors.New("the disk is full")
		}
		return nil
	})
	s.insert(1, 5)
	must(0, relayBatch(wait.Context(t), s.db, stream))
	_ = first.Stop(wait.Context(t)) // it cannot archive

	second, stream := s.start()
	waiting, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if err := relayBatch(waiting, s.db, stream); err == nil || s.rows() != 5 {
		t.Fatalf("the table has %d rows, %v", s.rows(), err)
	}
	_ = second.Stop(wait.Context(t))
	s.redis.Do("FLUSHALL")
	s.archive.SetHook(nil)
	_, stream = s.startRelay()
	s.wantEachOnce(stream, 5)
}

// slowArchive delays the appends to shop/orders until release is closed, even if their caller gives up.
type slowArchive struct {
	archive.Archive
	entered func()
	release chan struct{}
}

func (a slowArchive) Append(ctx context.Context, stream evtlog.StreamName, prev evtlog.ID, records []evtlog.Record) (evtlog.ID, error) {
	if stream == "shop/orders" {
		a.entered()
		<-a.release
	}
	return a.Archive.Append(context.WithoutCancel(ctx), stream, prev, records)
}

func TestRelayStoresABatchOnceIfRedisLosesItDuringArchiving(t *testing.T) {
	t.Parallel()
	s, entered := newShop(t), make(chan struct{})
	slow := slowArchive{Archive: s.archive, entered: sync.OnceFunc(func() { close(entered) }), release: make(chan struct{})}
	release := sync.OnceFunc(func() { close(slow.release) })
	defer release()
	rt, stream := s.startWith(slow)
	s.insert(1, 5)
	must(0, relayBatch(wait.Context(t), s.db, stream))
	wait.Receive(t, "the archiving of the batch", entered)
	s.redis.Do("FLUSHALL")
	must(0, relayBatch(wait.Context(t), s.db, stream)) // finds an empty stream, and appends the rows again
	release()
	must(0, rt.Go("outbox", func(ctx context.Context) error { return relay(ctx, s.db, stream) }))
	s.wantEachOnce(stream, 5)
}

func TestRelayFindsItsBatchBehindTheRecordsOfAnotherWriter(t *testing.T) {
	t.Parallel()
	ctx, s := wait.Context(t), newShop(t)
	rt, stream := s.start()
	s.insert(1, batchSize)
	must(0, relayBatch(ctx, s.db, stream))
	const total = 2*batchSize + 1
	for n := batchSize + 1; n <= total; n++ {
		must(stream.Append(ctx, evtlog.F(evtlog.TypeField, "paid"), evtlog.F(evtlog.DataField, fmt.Sprintf(`{"Cents":%d}`, n))))
	}
	must(0, rt.Go("outbox", func(ctx context.Context) error { return relay(ctx, s.db, stream) }))
	s.wantEachOnce(stream, total)
}
