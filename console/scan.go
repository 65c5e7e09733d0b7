package console

import (
	"context"
	"errors"
	"iter"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/runtime"
)

// One request reads at most scanRecords records, and about scanBytes.
const scanRecords, scanBytes = 100_000, 32 << 20

var errBudget = errors.New("the request has read its share of the log")

// scan reads a log backward for one request.
type scan struct {
	log            *runtime.Stream
	records, bytes int // the remaining budget
	gaps           []*evtlog.GapError
}

func newScan(log *runtime.Stream) *scan {
	return &scan{log: log, records: scanRecords, bytes: scanBytes}
}

// read yields the records of w, newest first, or ends with errBudget. It notes and skips the gaps
// that another attempt would not close.
func (s *scan) read(ctx context.Context, w evtlog.Window) iter.Seq2[evtlog.Record, error] {
	w.Reverse = true
	return func(yield func(evtlog.Record, error) bool) {
		for r, err := range s.log.Read(ctx, w) {
			var gap *evtlog.GapError
			if errors.As(err, &gap) && (gap.Permanent || s.log.Archive() == nil) {
				s.gaps = append(s.gaps, gap)
				if w.After.Less(gap.After) && gap.After != w.To {
					w.To = gap.After
					s.read(ctx, w)(yield)
				}
				return
			}
			if err == nil {
				err = s.spend(r)
			}
			if !yield(r, err) || err != nil {
				return
			}
		}
	}
}

func (s *scan) spend(r evtlog.Record) error {
	if s.records <= 0 || s.bytes <= 0 {
		return errBudget
	}
	s.records--
	for _, f := range r.Fields {
		s.bytes -= len(f.Name) + len(f.Value)
	}
	return nil
}

func (s *scan) between(ctx context.Context) readBack {
	return func(after, to evtid.ID) iter.Seq2[evtlog.Record, error] {
		return s.read(ctx, evtlog.Window{After: after, To: to})
	}
}
