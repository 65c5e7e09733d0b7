package redislog

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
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

func TestAppendsOfOneFlushKeepTheirOwnPreconditions(t *testing.T) {
	t.Parallel()
	_, l := realLog(t)
	w := writerOf(t, l)
	tag := func(id evtid.ID, key string, source KeySource) *Atomic {
		return &Atomic{
			Precondition: evtlog.Precondition{IdempotencyKey: key}, Tag: wire.NewIdempotencyTag("", key, nil),
			Window: time.Hour, Source: source, Records: []evtlog.Record{{ID: id}},
		}
	}
	call := []struct {
		*Atomic
		want Outcome
	}{
		{&Atomic{Records: []evtlog.Record{{ID: at(1)}, {ID: at(2)}}}, Written},
		{tag(at(3), "a", NoKeySource), Written},
		{&Atomic{Precondition: evtlog.Precondition{IfLast: new(at(2))}, Records: []evtlog.Record{{ID: at(4)}}}, Conflict},
		{tag(at(5), "a", NoKeySource), Duplicate},
		{tag(at(6), "b", KeysFromArchive), Unrestored},
		{tag(at(7), "c", NoKeySource), Written},
	}
	for _, a := range call {
		w.AppendAtomic(a.Atomic, evtid.ID{})
	}
	if err := w.Flush(); err != nil {
		t.Fatal(err)
	}
	for i, a := range call {
		if err := w.ReceiveAtomic(a.Atomic); err != nil || a.Outcome != a.want {
			t.Errorf("append %d: %s, %v; want %s", i, a.Outcome, err, a.want)
		}
	}
	if first := call[3].First.ID; first != at(3) {
		t.Errorf("the repeat names %s as the first append, want %s", first, at(3))
	}
	page, _, err := l.Page(t.Context(), evtid.ID{}, evtid.Max, 10)
	if err != nil {
		t.Fatal(err)
	}
	wantIDs(t, recordIDs(page), 1, 2, 3, 7)
}
