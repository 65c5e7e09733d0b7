package trimming

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/actors/recovery"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/recoverytest"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/notice"
)

const feed = evtlog.StreamName("cm/feed")

// records makes the first n records of a stream.
func records(t *testing.T, n int) []evtlog.Record {
	t.Helper()
	out := make([]evtlog.Record, n)
	for i := range out {
		id, err := evtid.Make(time.Date(2026, 5, 1, 12, 0, 0, 0, time.UTC).UnixMilli()+int64(i), 1, 0)
		if err != nil {
			t.Fatal(err)
		}
		out[i] = evtlog.Record{ID: id, Fields: []evtlog.Field{evtlog.F("n", "1")}}
	}
	return out
}

// newLaggingGroup creates the group "g", which has read nothing, on a stream whose records exist
// only in the archive.
func newLaggingGroup(t *testing.T, all []evtlog.Record) (*redislog.Log, *archivetest.Memory) {
	t.Helper()
	client, err := redislog.Open(t.Context(), redislog.Config{URL: redistest.Start(t).URL()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = client.Close() })
	log, arch := client.Log(feed), archivetest.NewMemory()
	_, err = arch.Append(t.Context(), feed, evtid.ID{}, all)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := recoverytest.New(log, arch, nil).Await(t.Context()); err != nil {
		t.Fatal(err)
	}
	if _, err := log.Group("g").Create(t.Context(), redislog.Oldest()); err != nil {
		t.Fatal(err)
	}
	return log, arch
}

// A catch-up stream contains the chunk that its group is reading and the next chunk, even if
// several processes fill it.
func TestFillerStaysOneChunkAhead(t *testing.T) {
	all := records(t, 5*chunkRecords)
	log, arch := newLaggingGroup(t, all)
	consumer, err := log.Group("g").NewReader(t.Context(), "m")
	if err != nil {
		t.Fatal(err)
	}
	defer consumer.Close()
	read := func(n int) {
		t.Helper()
		if records, err := consumer.ReadNew(n, 0); err != nil || len(records) != n {
			t.Fatalf("%d records, %v; want %d", len(records), err, n)
		}
	}
	// filled runs a filler until it makes no progress, and returns the total number of records
	// copied so far.
	filled := func(f *Filler) int {
		t.Helper()
		for progress := true; progress; {
			var err error
			_, progress, err = f.FillOnce(t.Context())
			if err != nil {
				t.Fatal(err)
			}
		}
		lagging, err := log.CatchUp().LaggingGroups(t.Context())
		if err != nil || len(lagging) != 1 {
			t.Fatalf("%+v, %v", lagging, err)
		}
		n := 0
		for n < len(all) && !lagging[0].Filled.Less(all[n].ID) {
			n++
		}
		return n
	}
	expect := func(when string, got, chunks int) {
		t.Helper()
		if want := chunks * chunkRecords; got != want {
			t.Errorf("%s: %d records were added, want %d", when, got, want)
		}
	}
	first, second := &Filler{CatchUp: log.CatchUp(), State: log.Epoch().State, Stream: feed, Archive: arch}, &Filler{CatchUp: log.CatchUp(), State: log.Epoch().State, Stream: feed, Archive: arch}
	expect("nothing is read", filled(first), 2)
	read(chunkRecords - 1)
	expect("the first chunk is being read", filled(first), 2)
	read(1)
	expect("the first chunk is read", filled(first), 3)
	expect("another process takes over", filled(second), 3)
	read(2 * chunkRecords)
	expect("everything is read", filled(second), 5)
	if _, err := log.Group("g").Seek(t.Context(), evtid.ID{}, all[len(all)-1].ID, false); err != nil {
		t.Fatal(err)
	}
	expect("the group was moved back", filled(second), 2)
}

// Some or all of the remaining records expire while a lagging group is reading.
func TestDeletedRecordsAreReportedOnce(t *testing.T) {
	t.Parallel()
	all := records(t, 3*chunkRecords)
	for _, left := range []int{5, 0} {
		log, arch := newLaggingGroup(t, all)
		consumer, err := log.Group("g").NewReader(t.Context(), "m")
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { consumer.Close() })
		var lost []notice.Lost
		f := &Filler{CatchUp: log.CatchUp(), State: log.Epoch().State, Stream: feed, Archive: arch, OnLost: func(l notice.Lost) { lost = append(lost, l) }}
		read, deleted := 0, all[len(all)-1-left].ID
		for lagging := true; lagging; {
			lagging, _, err = f.FillOnce(t.Context())
			records, readErr := consumer.ReadNew(chunkRecords, 0)
			if err := errors.Join(err, readErr, arch.Drop(t.Context(), feed, archive.Floor{Deleted: deleted})); err != nil {
				t.Fatal(err)
			}
			read += len(records)
		}
		if read != chunkRecords+left || len(lost) != 1 || lost[0].After != all[chunkRecords-1].ID || lost[0].To != deleted {
			t.Errorf("%d records left: read %d, lost %v", left, read, lost)
		}
	}
}

// Another program archives the stream. A process without that archive must not let a group skip records.
func TestGroupsWaitForTheArchiveThatHasTheirRecords(t *testing.T) {
	t.Parallel()
	log, _ := newLaggingGroup(t, records(t, 3))
	for name, arch := range map[string]archive.Archive{"an empty archive": archivetest.NewMemory(), "no archive": nil} {
		f := Filler{CatchUp: log.CatchUp(), State: log.Epoch().State, Stream: feed, Archive: arch, OnLost: func(l notice.Lost) { t.Errorf("%s: reported %+v", name, l) }}
		if lagging, progress, err := f.FillOnce(t.Context()); !lagging || progress || err != nil {
			t.Errorf("%s: lagging %v, progress %v, %v; want that the group waits", name, lagging, progress, err)
		}
	}
}

func TestFillerRejectsTheWrongArchive(t *testing.T) {
	t.Parallel()
	log, arch := newLaggingGroup(t, records(t, 3))
	wrong := &recovery.WrongArchiveError{Stream: feed, OtherLog: true}
	f := Filler{CatchUp: log.CatchUp(), Stream: feed, Archive: arch, State: func(context.Context) (redislog.State, error) { return redislog.State{}, wrong }}
	if _, progress, err := f.FillOnce(t.Context()); progress || !errors.Is(err, wrong) {
		t.Errorf("progress %v, %v", progress, err)
	}
}

func TestFillerWaitsForRecovery(t *testing.T) {
	t.Parallel()
	log, arch := newLaggingGroup(t, records(t, 3))
	if err := log.Epoch().End(t.Context()); err != nil {
		t.Fatal(err)
	}
	f := Filler{CatchUp: log.CatchUp(), State: log.Epoch().State, Stream: feed, Archive: arch}
	if lagging, progress, err := f.FillOnce(t.Context()); !lagging || progress || err != nil {
		t.Errorf("lagging %v, progress %v, %v; want that the group waits", lagging, progress, err)
	}
}
