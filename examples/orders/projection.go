package main

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"log/slog"
	"time"

	_ "github.com/ncruces/go-sqlite3/driver" // SQLite without cgo
	_ "github.com/ncruces/go-sqlite3/embed"  // the SQLite binary that the driver runs

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/runtime"
)

const (
	schema = `CREATE TABLE IF NOT EXISTS orders (id TEXT PRIMARY KEY, version TEXT, status TEXT, customer TEXT, cents INTEGER)`

	// An event can be delivered twice. IDs sort correctly as text, so the WHERE clause ignores
	// duplicates.
	upsert = `INSERT INTO orders VALUES (?, ?, ?, ?, ?)
		ON CONFLICT (id) DO UPDATE SET version = excluded.version, status = excluded.status
		WHERE excluded.version > version`

	newestRow = `SELECT id, version FROM orders ORDER BY version DESC LIMIT 1`

	totals = `SELECT json_group_object(status, json_object('orders', n, 'cents', cents))
		FROM (SELECT status, count(*) AS n, sum(cents) AS cents FROM orders GROUP BY status ORDER BY status)`
)

// projection is a SQLite table with one row per order. It is updated asynchronously, so it lags
// slightly behind the log.
type projection struct{ db *sql.DB }

func openProjection(file string) (projection, error) {
	db, err := sql.Open("sqlite3", file)
	return projection{db}, err
}

// follow starts the consumer that updates the table. The group is ordered, because an order's first
// event must be applied first: it alone contains the customer and the price.
func (p projection) follow(ctx context.Context, orders *runtime.Stream) error {
	if _, err := p.db.ExecContext(ctx, schema); err != nil {
		return err
	}
	if err := p.clearIfAhead(ctx, orders); err != nil {
		return err
	}
	var hasRows bool
	if err := p.db.QueryRowContext(ctx, `SELECT EXISTS (SELECT 1 FROM orders)`).Scan(&hasRows); err != nil {
		return err
	}
	group := orders.Group("sqlite")
	if !hasRows { // the database may have been deleted, so restart the group from the first record
		if err := group.Delete(ctx); err != nil && !errors.Is(err, evtlog.ErrNoGroup) {
			return err
		}
	}
	_, err := group.ConsumeBatches(ctx, p.apply, runtime.ConsumerConfig{
		Ordered:       true,
		Workers:       500,             // the maximum batch size
		MaxDeliveries: -1,              // retry forever, so that a database outage skips no events
		MinIdle:       5 * time.Second, // with your own Redis, the wait for a takeover after a crash
	})
	return err
}

// clearIfAhead empties the table if the log was restored from a backup that lacks the table's newest
// record. Comparing that record's ID with the end of the log would not do, because one new append
// moves the end past the lost records.
func (p projection) clearIfAhead(ctx context.Context, orders *runtime.Stream) error {
	var key, version string
	err := p.db.QueryRowContext(ctx, newestRow).Scan(&key, &version)
	if errors.Is(err, sql.ErrNoRows) {
		return nil
	}
	if err != nil {
		return err
	}
	id, err := evtid.Parse(version)
	if err != nil {
		return err
	}
	for _, err := range orders.Key(key).Read(ctx, evtlog.Window{After: id.Prev(), To: id}) {
		if !errors.Is(err, evtlog.ErrGap) {
			return err // nil if the record exists
		}
	}
	slog.Warn("the log lacks the table's newest record, rebuilding the table", "id", id)
	_, err = p.db.ExecContext(ctx, `DELETE FROM orders`)
	return err
}

// apply writes a batch in one transaction. evtlog acknowledges the records after apply returns nil.
func (p projection) apply(ctx context.Context, batch []evtlog.Delivery) error {
	tx, err := p.db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer func() { _ = tx.Rollback() }()
	for _, d := range batch {
		var e event
		if err := d.Unmarshal(&e); err != nil {
			return evtlog.Dead(err.Error())
		}
		row := []any{d.Key(), d.ID.String(), e.Status, e.Customer, e.Cents}
		if _, err := tx.ExecContext(ctx, upsert, row...); err != nil {
			return err
		}
	}
	return tx.Commit()
}

// totals returns the count and the total value of the orders in each status.
func (p projection) totals(ctx context.Context) (json.RawMessage, error) {
	var result []byte
	err := p.db.QueryRowContext(ctx, totals).Scan(&result)
	return result, err
}
