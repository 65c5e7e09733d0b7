package keys_test

import (
	"strings"
	"testing"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/testing/archivetest"
	"github.com/evtlog/evtlog/internal/testing/redistest"
	"github.com/evtlog/evtlog/internal/testing/wait"
	"github.com/evtlog/evtlog/runtime"
)

// keyed returns archivetest.Records(from, to) with key added to each record.
func keyed(key string, from, to int) []evtlog.Record {
	records := archivetest.Records(from, to)
	for i := range records {
		records[i].Fields = append(records[i].Fields, evtlog.F(evtlog.KeyField, key))
	}
	return records
}

// archiveAhead describes the contents of Redis and of an archive whose watermark has reached or
// passed the watermark in Redis. No archiver runs that could reconcile the two.
type archiveAhead struct {
	archived, live [][]evtlog.Record
	// published and expired are numbers for archivetest.ID, or 0.
	published, expired int
	// erased is a key that was erased from the archive.
	erased string
	// otherSystem is true if Redis and the archive were initialised separately.
	otherSystem bool
}

// initialise creates the stream, which stores the archive's identity in Redis and in the archive.
func initialise(t *testing.T, url string, store archive.Archive) {
	t.Helper()
	s := open(t, url, runtime.StreamConfig{Archive: store, Durability: runtime.Batch(10_000)})
	check(t, s.Admin().Create(wait.Context(t)))
	check(t, s.Close(wait.Context(t)))
}

func (c archiveAhead) open(t *testing.T) *runtime.Stream {
	t.Helper()
	ctx, srv := wait.Context(t), redistest.Start(t)
	store, err := history.New(archivetest.NewMemory(), history.Config{Bucket: t.TempDir()})
	check(t, err)
	if c.otherSystem {
		initialise(t, srv.URL(), archivetest.NewMemory())
		initialise(t, startInProcessRedis(t).URL(), store)
	} else {
		initialise(t, srv.URL(), store)
	}
	var w evtid.ID
	for _, run := range c.archived {
		w, err = store.Append(ctx, name, w, run)
		check(t, err)
	}
	if c.erased != "" {
		_, err := store.Erase(ctx, name, evtid.Max, c.erased)
		check(t, err)
	}
	if c.expired > 0 {
		check(t, store.Drop(ctx, name, archive.Floor{Deleted: archivetest.ID(c.expired)}))
	}
	for _, run := range c.live {
		for _, r := range run {
			srv.Do("XADD", name.Key(), r.ID.Entry(), "id", r.ID.String(), "n", r.Fields[0].Value, evtlog.KeyField, r.Key())
		}
	}
	if c.published > 0 {
		srv.Do("SET", name.Archived(), archivetest.ID(c.published).String())
	}
	s, err := start(t, srv.URL()).Open(ctx, runtime.StreamConfig{Name: name, ReadOnly: true, Archive: store})
	check(t, err)
	return s
}

func batches(all ...[]evtlog.Record) [][]evtlog.Record { return all }

func TestEraseTrimAndDeleteRejectTheArchiveOfAnotherSystem(t *testing.T) {
	t.Parallel()
	live := batches(keyed("a", 11, 14))
	for what, c := range map[string]archiveAhead{
		"newer":             {live: live, published: 12, archived: batches(keyed("b", 20, 21))},
		"nothing published": {live: live, archived: batches(keyed("b", 20, 21))},
		"the same ids":      {live: live, published: 12, archived: batches(keyed("b", 11, 21))},
		"in the bucket":     {live: live, published: 12, archived: batches(keyed("b", 1, 2), keyed("c", 20, 21)), erased: "c"},
		"the same key":      {live: live, published: 12, archived: batches(append(keyed("a", 1, 2), keyed("a", 18, 19)...), keyed("c", 20, 21)), erased: "c"},
		"partly expired":    {live: live, published: 12, archived: batches(keyed("b", 1, 2), keyed("b", 20, 21)), expired: 13},
	} {
		t.Run(what, func(t *testing.T) {
			t.Parallel()
			ctx := wait.Context(t)
			c.otherSystem = true
			s := c.open(t)
			before, err := s.Admin().Info(ctx)
			check(t, err)
			_, eraseErr := s.Erase(ctx, "a")
			_, trimErr := s.Trim(ctx, evtlog.KeepLast(1))
			for call, err := range map[string]error{"Erase": eraseErr, "Trim": trimErr, "Delete": s.Delete(ctx)} {
				if err == nil || !strings.Contains(err.Error(), "another deployment") {
					t.Errorf("%s returns %v", call, err)
				}
			}
			after, err := s.Admin().Info(ctx)
			check(t, err)
			if after.Length != 4 || after.Archived != before.Archived {
				t.Errorf("Redis had %+v, and has %+v", before, after)
			}
		})
	}
}

func TestEraseAcceptsItsArchiveEvenIfItLacksRecordsOfRedis(t *testing.T) {
	t.Parallel()
	a, b := keyed("a", 1, 3), keyed("b", 4, 5)
	for what, c := range map[string]archiveAhead{
		"only erased records":    {live: batches(a), published: 1, archived: batches(a, b), erased: "a"},
		"another key was erased": {live: batches(a, b), archived: batches(a, b), erased: "b"},
		"both were removed":      {live: batches(a, b), archived: batches(a, b), erased: "b", expired: 3},
		"only expired records":   {live: batches(a), archived: batches(a, b), expired: 3},
		"below the watermark":    {live: batches(a, keyed("a", 10, 120)), published: 3, archived: batches(a, keyed("b", 200, 201))},
		"watermark is published": {live: batches(a), published: 5, archived: batches(b)},
	} {
		t.Run(what, func(t *testing.T) {
			t.Parallel()
			ctx := wait.Context(t)
			s := c.open(t)
			_, err := s.Erase(ctx, "a")
			check(t, err)
			for r, err := range s.Key("a").Read(ctx, evtlog.Window{}) {
				t.Errorf("a read returns %v, %v", r, err)
			}
		})
	}
}

func TestTrimAcceptsItsArchiveEvenIfItLacksTheNewestRecord(t *testing.T) {
	t.Parallel()
	a := keyed("a", 1, 3)
	s := archiveAhead{live: batches(a, keyed("b", 4, 4)), published: 3, archived: batches(a, keyed("c", 5, 6))}.open(t)
	removed, err := s.Trim(wait.Context(t), evtlog.KeepLast(1))
	if removed != 3 || err != nil {
		t.Errorf("%d records removed, %v", removed, err)
	}
}
