package httpclient

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net"
	"net/http"
	"net/url"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/recordjson"
)

// maxBody is the server's limit of a POST.
const maxBody = 1 << 20

// AppendBatch appends records in their order. It sends no request after a failed one, so after an
// error there may be fewer receipts than records.
func (s *Stream) AppendBatch(ctx context.Context, records [][]evtlog.Field) (receipts []evtlog.Receipt, failure error) {
	for len(receipts) < len(records) && failure == nil {
		body, n := encode(records[len(receipts):], maxBody)
		r, err := s.call(ctx, request{method: http.MethodPost, query: url.Values{"records": {""}, "receipts": {""}}, body: body})
		if partly, ok := errors.AsType[*statusError](err); ok && partly.status == http.StatusConflict {
			r = partly.reply
		}
		var results []struct {
			ID    evtid.ID
			Error string
		}
		if json.Unmarshal(r.body, &results) != nil || len(results) != n {
			err = explain(cmp.Or(err, errors.New("the reply has no receipts")), n)
			return append(receipts, evtlog.Receipt{Err: err}), err
		}
		for _, result := range results {
			receipt := evtlog.Receipt{ID: result.ID}
			if result.Error != "" {
				receipt.Err = errors.New(result.Error)
			}
			receipts, failure = append(receipts, receipt), cmp.Or(failure, receipt.Err)
		}
	}
	return receipts, failure
}

// AppendAtomic appends all records or none, and returns the last id. guard must have a condition.
func (s *Stream) AppendAtomic(ctx context.Context, guard evtlog.Guard, records ...[]evtlog.Field) (evtid.ID, error) {
	query := url.Values{"records": {""}}
	if guard.IfLast != nil {
		query.Set("if-last", offset(*guard.IfLast))
	}
	body, n := encode(records, math.MaxInt)
	r, err := s.call(ctx, request{method: http.MethodPost, query: query, idempotencyKey: guard.IdempotencyKey, body: body})
	if err != nil {
		return evtid.ID{}, explain(err, n)
	}
	return r.next()
}

// encode returns an array of the first n records: as many as fit the limit, and at least one.
func encode(records [][]evtlog.Field, limit int) (array []byte, n int) {
	array = []byte{'['}
	for ; n < len(records); n++ {
		text := recordjson.Append(nil, evtlog.Record{Fields: records[n]})
		if n > 0 {
			if len(array)+len(text)+len(",]") > limit {
				break
			}
			array = append(array, ',')
		}
		array = append(array, text...)
	}
	return append(array, ']'), n
}

// explain adds a warning to the error of an append, unless it proves that nothing was written.
func explain(err error, records int) error {
	if e, ok := errors.AsType[*statusError](err); ok && (e.status < http.StatusInternalServerError || e.status == http.StatusServiceUnavailable) {
		return err
	}
	if e, ok := errors.AsType[*net.OpError](err); ok && e.Op == "dial" {
		return err
	}
	return fmt.Errorf("%w; the %d records of this request may have been appended: check with replay", err, records)
}
