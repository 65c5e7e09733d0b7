// Package recipes tests the functions that the manual offers for copying. This file contains exact
// copies of them, and integration.TestDocumentedCode fails if a page differs.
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

// relay moves the rows of the table outbox to a stream, until ctx ends.
func relay(ctx context.Context, db *sql.DB, stream *runtime.Stream) error {
	for {
		var hasRows bool
		if err := db.QueryRowContext(ctx, `SELECT EXISTS (SELECT 1 FROM outbox)`).Scan(&hasRows); err != nil {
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
		err := relayBatch(ctx, db, stream)
		if err != nil && !errors.Is(err, evtlog.ErrConflict) { // after a conflict, another relay has sent the batch
			return err
		}
	}
}

// relayBatch deletes the rows of the last batch, and appends the next one.
func relayBatch(ctx context.Context, db *sql.DB, stream *runtime.Stream) error {
	last, err := stream.Last(ctx)
	if err != nil {
		return err
	}
	if err := deleteSentRows(ctx, db, stream, last); err != nil {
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

// deleteSentRows deletes the rows of the batch that ends at last, once the archive has it.
func deleteSentRows(ctx context.Context, db *sql.DB, stream *runtime.Stream, last evtlog.ID) error {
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
	for record, err := range stream.Read(ctx, evtlog.Window{To: last, Reverse: true, Limit: batchSize}) {
		if errors.Is(err, evtlog.ErrGap) {
			break // the older records have expired
		}
		if err != nil {
			return err
		}
		row, _ := record.Get("row")
		if _, err := tx.ExecContext(ctx, `DELETE FROM outbox WHERE n = ?`, row); err != nil {
			return err
		}
	}
	return tx.Commit()
}

// readRows returns the oldest rows as records.
func readRows(ctx context.Context, db *sql.DB) (records [][]evtlog.Field, err error) {
	rows, err := db.QueryContext(ctx, `SELECT n, key, type, data FROM outbox ORDER BY n LIMIT ?`, batchSize)
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	for rows.Next() {
		fields := []evtlog.Field{{Name: "row"}, {Name: evtlog.KeyField}, {Name: evtlog.TypeField}, {Name: evtlog.DataField}}
		if err := rows.Scan(&fields[0].Value, &fields[1].Value, &fields[2].Value, &fields[3].Value); err != nil {
			return nil, err
		}
		records = append(records, fields)
	}
	return records, rows.Err()
}
