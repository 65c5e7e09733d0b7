package trimming

import (
	"errors"
	"testing"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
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

// lateGroup makes a group that has read nothing of a stream that was archived and then lost.
func lateGroup(t *testing.T, all []evtlog.Record) (*redislog.Log, *archivetest.Memory) {
	t.Helper()
	client, err := redislog.Open(t.Context(), redislog.Config{URL: redistest.Start(t).URL()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = client.Close() })
	log, arch := client.Log(feed), archivetest.NewMemory()
	w, err := arch.Append(t.Context(), feed, evtid.ID{}, all)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := log.Compare(t.Context(), w); err != nil {
		t.Fatal(err)
	}
	if _, err := log.Group("g").Create(t.Context(), redislog.Oldest()); err != nil {
		t.Fatal(err)
	}
	return log, arch
}

// A late stream holds the chunk that its group reads and the next one, also if several
// processes fill it.
func TestNextChunk(t *testing.T) {
	all := records(t, 5*chunkRecords)
	log, arch := lateGroup(t, all)
	member, err := log.Group("g").NewReader(t.Context(), "m")
	if err != nil {
		t.Fatal(err)
	}
	defer member.Close()
	read := func(n int) {
		t.Helper()
		if records, err := member.ReadNew(n, 0); err != nil || len(records) != n {
			t.Fatalf("%d records, %v; want %d", len(records), err, n)
		}
	}
	// filled lets a filler add what it will, and returns how many records were ever added.
	filled := func(f *Filler) int {
		t.Helper()
		for progress := true; progress; {
			var err error
			_, progress, err = f.FillOnce(t.Context())
			if err != nil {
				t.Fatal(err)
			}
		}
		late, err := log.LaggingGroups(t.Context())
		if err != nil || len(late) != 1 {
			t.Fatalf("%+v, %v", late, err)
		}
		n := 0
		for n < len(all) && !late[0].Filled.Less(all[n].ID) {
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
	first, second := &Filler{Log: log, Stream: feed, Archive: arch}, &Filler{Log: log, Stream: feed, Archive: arch}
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

// Records expire while a late group reads: some of the rest, or all.
func TestDeletedRecordsAreReportedOnce(t *testing.T) {
	t.Parallel()
	all := records(t, 3*chunkRecords)
	for _, left := range []int{5, 0} {
		log, arch := lateGroup(t, all)
		member, err := log.Group("g").NewReader(t.Context(), "m")
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { member.Close() })
		var lost []notice.Lost
		f := &Filler{Log: log, Stream: feed, Archive: arch, OnLost: func(l notice.Lost) { lost = append(lost, l) }}
		read, deleted := 0, all[len(all)-1-left].ID
		for late := true; late; {
			late, _, err = f.FillOnce(t.Context())
			records, readErr := member.ReadNew(chunkRecords, 0)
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
	log, _ := lateGroup(t, records(t, 3))
	for name, arch := range map[string]archive.Archive{"an empty archive": archivetest.NewMemory(), "no archive": nil} {
		f := Filler{Log: log, Stream: feed, Archive: arch, OnLost: func(l notice.Lost) { t.Errorf("%s: reported %+v", name, l) }}
		if late, progress, err := f.FillOnce(t.Context()); !late || progress || err != nil {
			t.Errorf("%s: late %v, progress %v, %v; want that the group waits", name, late, progress, err)
		}
	}
}
