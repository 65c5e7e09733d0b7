package operation

import (
	"context"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/runtime"
)

// maxPageRecords is the largest number of records in the result of [ReadPage].
const maxPageRecords = 1000

// Record is a record whose JSON encoding preserves binary field values.
type Record struct {
	ID     evtlog.ID
	Fields Fields
}

// ReadPage reads the first records of a window, up to 1,000 records or about [wire.PageBytes]. If
// the read fails partway, the records read so far are returned with the error. An empty Key selects
// the whole stream. Unlike the HTTP protocol for streams, ReadPage can read in reverse.
type ReadPage struct {
	Stream evtlog.StreamName
	Key    Key
	Window evtlog.Window
}

// Needs implements [Request].
func (ReadPage) Needs() Permission { return Read }

// Run implements [Operation].
func (op ReadPage) Run(ctx context.Context, sys *System) ([]Record, error) {
	return withStream(ctx, sys, op.Stream, func(s *runtime.Stream) (page []Record, _ error) {
		var log runtime.Log = s
		if len(op.Key) > 0 {
			log = s.Key(string(op.Key))
		}
		size := 0
		for r, err := range log.Read(ctx, op.Window) {
			if err != nil {
				return page, err
			}
			page = append(page, Record{ID: r.ID, Fields: r.Fields})
			size += evtlog.Size(r.Fields)
			if len(page) == maxPageRecords || size >= wire.PageBytes {
				break
			}
		}
		if len(page) == 0 && !sys.isServed(op.Stream) {
			return nil, CheckExists(ctx, s)
		}
		return page, nil
	})
}
