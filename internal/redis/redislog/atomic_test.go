package redislog

import (
	"errors"
	"slices"
	"strconv"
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
			wantRemovalsCounted(t, l)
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

// wantOutcomes sends an append once for each expected outcome, and returns the last reply.
func wantOutcomes(t *testing.T, w *Writer, a *AtomicRequest, v Verification, outcomes ...Outcome) (reply AtomicReply) {
	t.Helper()
	for _, want := range outcomes {
		w.AppendAtomic(a, v, evtid.ID{})
		err := w.Flush()
		if err != nil {
			t.Fatal(err)
		}
		reply, err = w.ReceiveAtomic(a)
		if err != nil || reply.Outcome != want {
			t.Fatalf("got %s, %v; want %s", reply.Outcome, err, want)
		}
	}
	return reply
}

func TestVerificationEndsWithItsEpoch(t *testing.T) {
	t.Parallel()
	_, l := realLog(t)
	readyState(t, l)
	w := writerOf(t, l)
	a := &AtomicRequest{Precondition: evtlog.Precondition{IfLast: &evtid.ID{}}, Records: []evtlog.Record{{ID: at(1)}}}
	old := wantOutcomes(t, w, a, Verification{}, Behind, Verify).Verification
	if err := l.Epoch().End(t.Context()); err != nil {
		t.Fatal(err)
	}
	wantOutcomes(t, w, a, old, Recovering)
	readyState(t, l)
	current := wantOutcomes(t, w, a, old, Behind, Verify).Verification
	wantOutcomes(t, w, a, current, Written)
}

func TestUndoRevertsRecordsAndIdempotencyKeys(t *testing.T) {
	t.Parallel()
	_, l := realLog(t)
	state, w := readyState(t, l), writerOf(t, l)
	batch := func(n int, first, last evtid.ID) *AtomicRequest {
		a := &AtomicRequest{Window: time.Hour, Records: []evtlog.Record{{ID: first}, {ID: last}}}
		a.IdempotencyKey = strconv.Itoa(n)
		a.Tag = wire.NewIdempotencyTag("", a.IdempotencyKey, nil)
		return a
	}
	wantOutcomes(t, w, batch(0, at(1), at(2)), Verification{}, Behind, Written)
	wantOutcomes(t, w, batch(1, at(3), at(4)), Verification{}, Written)
	wantOutcomes(t, w, batch(2, at(5), at(6)), Verification{}, Written)
	state.Published = at(2)
	if undone, err := l.Epoch().Undo(t.Context(), state, at(2)); err != nil || undone.Records != 4 {
		t.Fatalf("undid %+v, %v", undone, err)
	}
	wantOutcomes(t, w, batch(0, at(7), at(8)), Verification{}, Duplicate)
	wantOutcomes(t, w, batch(1, at(7), at(8)), Verification{}, Written)
	wantRemovalsCounted(t, l)
}

// wantRemovalsCounted fails if a removal would be mistaken for that of another Redis client.
func wantRemovalsCounted(t *testing.T, l *Log) {
	t.Helper()
	info, infoErr := l.Info(t.Context())
	epoch, epochErr := l.Epoch().Info(t.Context())
	if infoErr != nil || epochErr != nil || epoch.Removed != info.EntriesAdded-info.Length {
		t.Errorf("%d removals are counted in %+v; %v, %v", epoch.Removed, info, infoErr, epochErr)
	}
}

// The watermark can lie between the appends of one script call.
func TestUndoStartsTheWindowsOfTheIdempotencyKeysThatRemain(t *testing.T) {
	t.Parallel()
	srv, l := realLog(t)
	l = l.client.ArchivedLog(l.stream)
	state, w := readyState(t, l), writerOf(t, l)
	request := func(id evtid.ID, hash string) *AtomicRequest {
		return &AtomicRequest{
			Precondition: evtlog.Precondition{IdempotencyKey: hash}, Tag: wire.IdempotencyTag{Hash: hash},
			Window: time.Hour, Records: []evtlog.Record{{ID: id}},
		}
	}
	wantOutcomes(t, w, request(at(1), "archived"), Verification{}, Behind)
	w.AppendAtomic(request(at(1), "archived"), Verification{}, evtid.ID{})
	wantOutcomes(t, w, request(at(2), "undone"), Verification{}, Written)
	if err := l.PublishWatermark(t.Context(), state, at(1)); err != nil {
		t.Fatal(err)
	}
	if ttl := srv.Do("PTTL", IdempotencyKey(l.stream, "undone")); ttl != ":-1" {
		t.Errorf("PTTL replies %s for the unarchived record, want no expiry", ttl)
	}
	state.Published = at(1)
	if _, err := l.Epoch().Undo(t.Context(), state, at(1)); err != nil {
		t.Fatal(err)
	}
	if ttl := srv.Do("PTTL", IdempotencyKey(l.stream, "archived")); ttl == ":-1" || ttl == ":-2" {
		t.Errorf("PTTL replies %s for the archived record, want the rest of the window", ttl)
	}
}
