package archivetest

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
)

// timeout limits one check, and every wait in it. It is long, so that no check fails because
// of a slow machine or network. No check takes that long if the archive works.
const timeout = 60 * time.Second

// Conformance tests that an archive satisfies the contract of archive.Archive. open is called for
// each check and may return the same archive every time, because each check uses new streams. Do
// not inject faults while it runs.
func Conformance(t *testing.T, open func(t *testing.T) archive.Archive) {
	for _, check := range checks() {
		t.Run(check.name, func(t *testing.T) { check.on(t, open(t), timeout) })
	}
}

type check struct {
	name string
	run  func(*conform)
}

// checks lists the contract.
func checks() []check {
	return []check{
		{"empty archive", (*conform).emptyArchive},
		{"append moves the watermark", (*conform).appendMoves},
		{"repeated append replies as it did", (*conform).duplicateAppend},
		{"another append on the same watermark conflicts", (*conform).differentAppend},
		{"no part of a conflicting append extends another history", (*conform).divergedHistory},
		{"wrong watermark conflicts", (*conform).conflict},
		{"order of an append", (*conform).order},
		{"streams are independent", (*conform).independent},
		{"append keeps nothing of the caller", (*conform).keepsNothing},
		{"records come back as they were", (*conform).recordsReturn},
		{"large records", (*conform).large},
		{"first and last id", (*conform).edgeIDs},
		{"bounds", (*conform).bounds},
		{"records belong to the receiver", (*conform).ownership},
		{"open end is pinned", (*conform).openEnd},
		{"at least: reached", (*conform).atLeastReached},
		{"at least: waits", (*conform).atLeastWaits},
		{"at least: gives up", (*conform).atLeastGivesUp},
		{"early break", (*conform).earlyBreak},
		{"ended context", (*conform).endedContext},
		{"context ends while reading", (*conform).contextEnds},
		{"one of many concurrent appends wins", (*conform).oneWins},
		{"concurrent appends of many streams", (*conform).manyStreams},
		{"reading while appending", (*conform).readWhileAppending},
		{"deleted records", (*conform).deleted},
		{"stored gap", (*conform).storedGap},
		{"counts", (*conform).counts},
		{"read by key", (*conform).byKey},
		{"spans of a key", (*conform).spans},
		{"list of keys", (*conform).listKeys},
		{"expired keys are not listed", (*conform).expiredKeys},
		{"forgotten keys", (*conform).forgottenKeys},
		{"keys with the same hash", (*conform).collidingKeys},
	}
}

// testT is the part of testing.T that the checks use, so that the suite itself
// can be tested.
type testT interface {
	Helper()
	Errorf(format string, args ...any)
	Fatalf(format string, args ...any)
}

func (c check) on(t testT, a archive.Archive, timeout time.Duration) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	suffix := strconv.FormatUint(rand.Uint64(), 36)
	c.run(&conform{testT: t, ctx: ctx, a: a, suffix: suffix, stream: evtlog.StreamName("conform/s-" + suffix)})
}

// conform is one running check.
type conform struct {
	testT
	ctx    context.Context
	a      archive.Archive
	stream evtlog.StreamName
	suffix string
}

// ID returns the ID of the nth record of [Records], for n > 0. Consecutive records do not have
// consecutive IDs.
func ID(n int) evtid.ID {
	id, err := evtid.Make(evtid.EpochMillis+int64(n), 7, 0)
	if err != nil {
		panic(err)
	}
	return id
}

// Records returns the records numbered from..to, both included. Each has its
// number in the field "n".
func Records(from, to int) []evtlog.Record {
	var records []evtlog.Record
	for n := from; n <= to; n++ {
		records = append(records, evtlog.Record{ID: ID(n), Fields: []evtlog.Field{evtlog.F("n", strconv.Itoa(n))}})
	}
	return records
}

// append appends records and fails the test unless the archive accepts them.
func (c *conform) append(prev evtid.ID, records []evtlog.Record) evtid.ID {
	c.Helper()
	return c.appendInto(c.stream, prev, records)
}

func (c *conform) appendInto(stream evtlog.StreamName, prev evtid.ID, records []evtlog.Record) evtid.ID {
	c.Helper()
	w, err := c.a.Append(c.ctx, stream, prev, records)
	last := records[len(records)-1].ID
	if err != nil || w != last {
		c.Fatalf("Append(%s, prev %q, %d records up to %s) = %q, %v; want the last id", stream, prev, len(records), last, w, err)
	}
	return w
}

// wantWatermark fails the test unless the watermark is w.
func (c *conform) wantWatermark(w evtid.ID) {
	c.Helper()
	c.wantWatermarkOf(c.stream, w)
}

func (c *conform) wantWatermarkOf(stream evtlog.StreamName, w evtid.ID) {
	c.Helper()
	if got, err := c.a.Watermark(c.ctx, stream); err != nil || got != w {
		c.Fatalf("Watermark(%s) = %q, %v; want %q", stream, got, err, w)
	}
}

// wantRecords fails the test unless the stream's archive holds exactly want.
func (c *conform) wantRecords(want []evtlog.Record) {
	c.Helper()
	c.wantRecordsOf(c.stream, want)
}

func (c *conform) wantRecordsOf(stream evtlog.StreamName, want []evtlog.Record) {
	c.Helper()
	c.wantRange(stream, archive.Range{}, want)
}

func (c *conform) wantRange(stream evtlog.StreamName, r archive.Range, want []evtlog.Record) {
	c.Helper()
	got, err := c.read(c.ctx, stream, r)
	if err != nil {
		c.Fatalf("Read(%s, %s) failed: %v", stream, show(r), err)
	}
	if why := differ(got, want); why != "" {
		c.Fatalf("Read(%s, %s): %s", stream, show(r), why)
	}
}

func (c *conform) read(ctx context.Context, stream evtlog.StreamName, r archive.Range) (got []evtlog.Record, err error) {
	for rec, err := range c.a.Read(ctx, stream, r) {
		if err != nil {
			return got, err
		}
		got = append(got, rec)
	}
	return got, nil
}

// differ describes the difference between got and want, or returns "".
func differ(got, want []evtlog.Record) string {
	for i := range min(len(got), len(want)) {
		switch g, w := got[i], want[i]; {
		case g.ID != w.ID:
			return fmt.Sprintf("record %d is %s, want %s", i, g.ID, w.ID)
		case !slices.Equal(g.Fields, w.Fields):
			return fmt.Sprintf("record %d (%s) has other fields: %s, want %s", i, g.ID, cut(g.Fields), cut(w.Fields))
		case g.Unbranded != w.Unbranded:
			return fmt.Sprintf("record %d (%s) has Unbranded %t, want %t", i, g.ID, g.Unbranded, w.Unbranded)
		case g.Source != evtlog.Archived:
			return fmt.Sprintf("record %d (%s) has Source %s, want %s", i, g.ID, g.Source, evtlog.Archived)
		}
	}
	if len(got) != len(want) {
		return fmt.Sprintf("%d records, want %d", len(got), len(want))
	}
	return ""
}

func cut(fields []evtlog.Field) string {
	s := fmt.Sprintf("%q", fields)
	return s[:min(len(s), 200)]
}

func show(r archive.Range) string {
	return fmt.Sprintf("after %q, to %q, at least %q, reverse %t, key %q", r.After, r.To, r.AtLeast, r.Reverse, r.Key)
}

// wantConflict fails the test unless err is the conflict of prev with w.
func (c *conform) wantConflict(err error, prev, w evtid.ID) {
	c.Helper()
	want := archive.ConflictError{Stream: c.stream, Prev: prev, Watermark: w}
	var conflict *archive.ConflictError
	switch {
	case !errors.As(err, &conflict) || !errors.Is(err, archive.ErrConflict):
		c.Fatalf("Append(prev %q) at watermark %q: error %v; want a *ConflictError", prev, w, err)
	case *conflict != want:
		c.Fatalf("Append(prev %q) at watermark %q: the conflict says %+v; want %+v", prev, w, *conflict, want)
	}
}
