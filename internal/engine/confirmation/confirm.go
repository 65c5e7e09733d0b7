package confirmation

import (
	"context"
	"errors"
	"fmt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
)

// ErrRemoved is the cause of an uncertain append whose record the archive may have stored and dropped since.
var ErrRemoved = errors.New("the record was lost by Redis, was erased or has expired")

var errLost = fmt.Errorf("%w: the record was lost before it was archived; append it again", evtlog.ErrUnavailable)

// Confirm turns the publisher's result into the result of the append. With Commit durability, it
// waits for the archive.
func (w *Waiters) Confirm(ctx context.Context, id evtid.ID, err error) error {
	if err != nil {
		return err
	}
	if !w.AppendsWait {
		return nil
	}
	if result := w.awaitAppended(ctx, id)[0]; result != nil {
		return w.unconfirmedError(ctx, id, result)
	}
	return nil
}

// ConfirmBatch is like Confirm for the results of AppendBatch. It updates the receipts in place.
func (w *Waiters) ConfirmBatch(ctx context.Context, receipts []evtlog.Receipt, err error) error {
	if !w.AppendsWait {
		return err
	}
	var written []*evtlog.Receipt
	var ids []evtid.ID
	for i, r := range receipts {
		if r.Err == nil {
			written = append(written, &receipts[i])
			ids = append(ids, r.ID)
		}
	}
	for i, result := range w.awaitAppended(ctx, ids...) {
		if result == nil {
			continue
		}
		written[i].Err = w.unconfirmedError(ctx, ids[i], result)
		if err == nil {
			err = fmt.Errorf("not all %d records of the batch were archived (see the receipts): %w", len(receipts), written[i].Err)
		}
	}
	return err
}

// unconfirmedError converts a failed wait for the archive into the error of an append. The append
// is rejected only if the record is known to be lost; otherwise its outcome is uncertain.
func (w *Waiters) unconfirmedError(ctx context.Context, id evtid.ID, result error) error {
	if errors.Is(result, evtlog.ErrNotArchived) {
		f, err := w.Archive.Floor(ctx, w.Stream)
		if err == nil && f.Dropped.Less(id) {
			return &evtlog.RejectedError{Stream: w.Stream, ID: id, Err: errLost}
		}
		result = ErrRemoved
	}
	return &evtlog.UncertainError{Stream: w.Stream, ID: id, Err: fmt.Errorf("Redis accepted the record, but the archive has not confirmed it: %w", result)}
}
