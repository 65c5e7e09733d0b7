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
			call := []*AtomicRequest{
				{Records: []evtlog.Record{{ID: at(1)}}},
				{Records: []evtlog.Record{{ID: at(2)}, second}},
				{Records: []evtlog.Record{{ID: at(4)}}},
			}
			for _, a := range call {
				w.AppendAtomic(a, Verification{}, evtid.ID{})
			}
			if err := w.Flush(); err != nil {
				t.Fatal(err)
			}
			for i, a := range call {
				_, err := w.ReceiveAtomic(a)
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
	tag := func(id evtid.ID, key string) *AtomicRequest {
		return &AtomicRequest{
			Precondition: evtlog.Precondition{IdempotencyKey: key}, Tag: wire.NewIdempotencyTag("", key, nil),
			Window: time.Hour, Records: []evtlog.Record{{ID: id}},
		}
	}
	call := []struct {
		*AtomicRequest
		want Outcome
	}{
		{&AtomicRequest{Records: []evtlog.Record{{ID: at(1)}, {ID: at(2)}}}, Written},
		{tag(at(3), "a"), Written},
		{&AtomicRequest{Precondition: evtlog.Precondition{IfLast: new(at(2))}, Records: []evtlog.Record{{ID: at(4)}}}, Conflict},
		{tag(at(5), "a"), Duplicate},
		{tag(at(7), "c"), Written},
	}
	for _, a := range call {
		w.AppendAtomic(a.AtomicRequest, Verification{}, evtid.ID{})
	}
	if err := w.Flush(); err != nil {
		t.Fatal(err)
	}
	for i, a := range call {
		reply, err := w.ReceiveAtomic(a.AtomicRequest)
		if err != nil || reply.Outcome != a.want || a.want != Written && reply.ID != at(3) {
			t.Errorf("append %d: %+v, %v; want %s", i, reply, err, a.want)
		}
	}
	page, _, err := l.Page(t.Context(), evtid.ID{}, evtid.Max, 10)
	if err != nil {
		t.Fatal(err)
	}
	wantIDs(t, recordIDs(page), 1, 2, 3, 7)
}
