package redislog

import (
	"errors"
	"slices"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
)

func TestAnAtomicAppendThatFailsHalfwayLeavesNothing(t *testing.T) {
	t.Parallel()
	for fault, second := range map[string]evtlog.Record{
		"the second id is rejected":  {ID: at(2)},
		"the stack of Lua overflows": {ID: at(3), Fields: slices.Repeat([]evtlog.Field{{}}, 2*evtlog.MaxFields)},
	} {
		t.Run(fault, func(t *testing.T) {
			t.Parallel()
			_, l := realLog(t)
			w := writerOf(t, l)
			call := []*Atomic{
				{Records: []evtlog.Record{{ID: at(1)}}},
				{Records: []evtlog.Record{{ID: at(2)}, second}},
				{Records: []evtlog.Record{{ID: at(4)}}},
			}
			for _, a := range call {
				w.AppendAtomic(a, evtid.ID{})
			}
			if err := w.Flush(); err != nil {
				t.Fatal(err)
			}
			for i, a := range call {
				err := w.ReceiveAtomic(a)
				if rejected := errors.As(err, new(*ServerError)); rejected != (i == 1) || isConnError(err) {
					t.Errorf("append %d: %v", i, err)
				}
			}
			page, _, err := l.Page(t.Context(), evtid.ID{}, evtid.Max, 10)
			if err != nil {
				t.Fatal(err)
			}
			wantIDs(t, recordIDs(page), 1, 4)
		})
	}
}
