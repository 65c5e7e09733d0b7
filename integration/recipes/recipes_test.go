// Package recipes runs the Go code of the manual. Each Go block of a page is an excerpt of a file in
// this directory or in examples, and archtest.TestManualQuotesTestedCode fails if the two differ.
package recipes

import (
	"context"
	"database/sql"
	"errors"
	"time"

	"github.com/asynkron/protoactor-go/actor"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/runtime"
)

// toActor sends each delivery to an actor, which responds with nil or an error.
func toActor(root *actor.RootContext, pid *actor.PID) evtlog.Handler {
	return func(_ context.Context, d evtlog.Delivery) error {
		reply, err := root.RequestFuture(pid, d, 30*time.Second).Result()
		refusal, _ := reply.(error)
		return errors.Join(err, refusal)
	}
}

const batchSize = 100

// relay moves the rows of the outbox table to a stream until ctx is cancelled.
func relay(ctx context.Context, db *sql.DB, stream *runtime.Stream) error {
	for {
		var hasRows bool
		err := db.QueryRowContext(ctx, `SELECT EXISTS (SELECT 1 FROM outbox)`).Scan(&hasRows)
		if err != nil {
			return err
		}
		if !hasRows {
			select {
			case <-ctx.Done():
				return nil
			case <-time.After(100 * time.Millisecond):
				continue
			}
		}
		// A conflict means that another relay has appended the batch.
		err = relayBatch(ctx, db, stream)
		if err != nil && !errors.Is(err, evtlog.ErrConflict) {
			return err
		}
	}
}

// relayBatch deletes the rows of the previous batch, and appends the next batch.
func relayBatch(ctx context.Context, db *sql.DB, stream *runtime.Stream) error {
	last, err := stream.Last(ctx)
	if err != nil {
		return err
	}
	if err := deleteSent(ctx, db, stream, last); err != nil {
		return err
	}
	records, err := readRows(ctx, db)
	if err != nil {
		return err
	}
	if len(records) == 0 {
		return nil
	}
	_, _, err = stream.AppendAtomic(ctx, evtlog.Precondition{IfLast: &last}, records...)
	return err
}

// deleteSent waits until last is archived, and deletes the rows of the newest batch.
func deleteSent(ctx context.Context, db *sql.DB, stream *runtime.Stream, last evtlog.ID) error {
	if last.IsZero() {
		return nil
	}
	if err := stream.WaitArchived(ctx, last); err != nil {
		return err
	}
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	found := 0
	for record, err := range stream.Read(ctx, evtlog.Window{To: last, Reverse: true}) {
		if errors.Is(err, evtlog.ErrGap) {
			break // the older records have expired
		}
		if err != nil {
			return err
		}
		row, isOwn := record.Get("row")
		if !isOwn && found > 0 {
			break // a batch is atomic, so it contains no record of another writer
		}
		if !isOwn {
			continue
		}
		if _, err := tx.ExecContext(ctx, `DELETE FROM outbox WHERE n = ?`, row); err != nil {
			return err
		}
		found++
		if found == batchSize {
			break
		}
	}
	return tx.Commit()
}

// readRows returns the oldest rows as records.
func readRows(ctx context.Context, db *sql.DB) (records [][]evtlog.Field, err error) {
	const query = `SELECT n, key, type, data FROM outbox ORDER BY n LIMIT ?`
	rows, err := db.QueryContext(ctx, query, batchSize)
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	for rows.Next() {
		var n, key, eventType, data string
		if err := rows.Scan(&n, &key, &eventType, &data); err != nil {
			return nil, err
		}
		records = append(records, []evtlog.Field{
			evtlog.F("row", n),
			evtlog.F(evtlog.KeyField, key),
			evtlog.F(evtlog.TypeField, eventType),
			evtlog.F(evtlog.DataField, data),
		})
	}
	return records, rows.Err()
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
