package console

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"strings"
	"sync"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/runtime"
)

// listLen is the number of streams on the screens of tiers and components. A search finds the others.
const listLen = 25

// tier is a stream's part of Redis, the archive or the bucket. A number is -1 if it is unknown.
type tier struct {
	// Count is the number of records, or in a bucket of objects. Over is true if it may be too high.
	Count int64 `json:"count"`
	Over  bool  `json:"over"`
	// Bytes of an archive are those of its file, which all streams share.
	Bytes int64  `json:"bytes"`
	From  int64  `json:"from"`
	To    int64  `json:"to"`
	Error string `json:"error,omitempty"`
}

// streamTiers has nil for a tier that the stream lacks.
type streamTiers struct {
	Stream  evtlog.StreamName `json:"stream"`
	Redis   *tier             `json:"redis"`
	Archive *tier             `json:"archive"`
	Bucket  *tier             `json:"bucket"`
	// Gaps are the times of the records that a restore has given up.
	Gaps [][2]int64 `json:"gaps,omitempty"`
}

// tiers serves GET tiers?stream=cm/feed, or GET tiers?find=feed for all names that contain the text.
func (c *console) tiers(w http.ResponseWriter, r *http.Request) {
	name, find := r.URL.Query().Get("stream"), r.URL.Query().Get("find")
	logs := slices.DeleteFunc(c.source.Streams(), func(s *runtime.Stream) bool {
		return name != "" && string(s.Name()) != name || !strings.Contains(string(s.Name()), find)
	})
	slices.SortFunc(logs, func(a, b *runtime.Stream) int { return cmp.Compare(a.Name(), b.Name()) })
	list := make([]streamTiers, min(len(logs), listLen))
	var wg sync.WaitGroup
	for i := range list {
		wg.Go(func() { list[i] = c.measureTiers(r.Context(), logs[i]) })
	}
	wg.Wait()
	replyJSON(w, map[string]any{"streams": list, "found": len(logs)})
}

func (c *console) measureTiers(ctx context.Context, log *runtime.Stream) streamTiers {
	e := measureExtents(ctx, log)
	redis := tier{Count: e.redis.Length, Bytes: -1, From: millis(e.redis.First), To: millis(e.redis.Newest)}
	if e.redis.Exists {
		if bytes, err := log.Admin().MemoryUsage(ctx); err == nil {
			redis.Bytes = bytes
		}
	}
	t := streamTiers{Stream: log.Name(), Redis: redis.unless(e.redisErr)}
	if e.archived {
		local := tier{Count: -1, Bytes: -1, From: millis(e.floor.Dropped), To: millis(e.edge)}
		if listed, bytes, ok := c.listing(log); ok {
			local.Count = int64(listed.Records)
			local.Bytes = bytes
			local.To = millis(listed.Watermark)
			local.Over = local.Count > 0 && !e.floor.Dropped.IsZero()
		}
		t.Archive = local.unless(e.archiveErr)
	}
	if b := e.bucket; b.Location != "" {
		t.Bucket = tier{Count: int64(b.Objects), Bytes: b.Bytes, From: millis(b.Oldest), To: millis(b.Last)}.unless(e.bucketErr)
	}
	for _, gap := range e.floor.Lost {
		t.Gaps = append(t.Gaps, [2]int64{millis(gap.First), millis(gap.Last)})
	}
	return t
}

func (t tier) unless(err error) *tier {
	if err != nil {
		return &tier{Count: -1, Bytes: -1, Error: err.Error()}
	}
	return &t
}

// archiveFile is the part of a archivefile.File that the console uses.
type archiveFile interface {
	Streams() ([]archive.Stream, error)
	Size() (int64, error)
}

// listing returns the stream's row in the archive file or at the leader, and the size of that file. ok is false if that is unknown.
func (c *console) listing(log *runtime.Stream) (listed archive.Stream, bytes int64, ok bool) {
	leader, ok := c.collector.leadingNode()
	streams, bytes := leader.streams, int64(leader.Disk)
	if file, isFile := localArchive(log).(archiveFile); isFile {
		var err error
		streams, err = file.Streams()
		if err == nil {
			bytes, err = file.Size()
		}
		ok = err == nil
	}
	if i := slices.IndexFunc(streams, func(s archive.Stream) bool { return s.Name == log.Name() }); i >= 0 {
		listed = streams[i]
	}
	return listed, bytes, ok
}

// extents says which ids each tier has. The values of a tier mean nothing if it has an error.
type extents struct {
	redis    runtime.StreamInfo
	archived bool     // the stream has an archive
	edge     evtid.ID // its watermark
	floor    archive.Floor
	bucket   archive.BucketUsage
	// readable is the id up to which reads return the records in Redis. With runtime.Commit it can be below redis.Last.
	readable evtid.ID

	redisErr, readErr, archiveErr, bucketErr error
}

// measureExtents asks the tiers at the same time, so that a silent one does not hide the others.
func measureExtents(ctx context.Context, log *runtime.Stream) (e extents) {
	ctx, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	var wg sync.WaitGroup
	wg.Go(func() {
		e.redis, e.redisErr = log.Admin().Info(ctx)
		if e.redisErr == nil {
			e.readable, e.readErr = log.Admin().End(ctx)
		}
	})
	wg.Go(func() { e.bucket, e.bucketErr = log.Admin().Bucket(ctx) })
	e.archived = log.Admin().Archive() != nil
	if e.archived {
		e.floor, e.archiveErr = localArchive(log).Floor(ctx, log.Name())
		if e.archiveErr == nil {
			e.edge, e.archiveErr = log.Admin().Watermark(ctx)
		}
	}
	wg.Wait()
	return e
}

// localArchive returns the file or the nodes of a stream, without the bucket.
func localArchive(log *runtime.Stream) archive.Archive {
	if a, ok := log.Admin().Archive().(interface{ Unwrap() archive.Archive }); ok {
		return a.Unwrap()
	}
	return log.Admin().Archive()
}

// begin returns an id below the oldest record.
func (e extents) begin() evtid.ID {
	switch {
	case e.archived:
		return e.floor.Deleted
	case e.redis.First.IsZero():
		return e.redis.Last
	}
	return e.redis.First.Prev()
}

func (e extents) end() evtid.ID { return evtid.Later(evtid.Earlier(e.readable, e.redis.Last), e.edge) }

func (e extents) clamp(id evtid.ID) evtid.ID {
	return evtid.Earlier(evtid.Later(id, e.begin()), e.end())
}

// keptIn names the tiers that have a record.
func (e extents) keptIn(id evtid.ID) string {
	var names []string
	add := func(name string, has bool, err error) {
		if err != nil {
			names = append(names, name+": unknown")
		} else if has {
			names = append(names, name)
		}
	}
	add("Redis", e.redis.Length > 0 && !id.Less(e.redis.First), e.redisErr)
	add("the archive", e.floor.Dropped.Less(id) && !e.edge.Less(id), e.archiveErr)
	add("the bucket", e.bucket.Location != "" && !evtid.Later(e.bucket.Last, e.floor.Dropped).Less(id), e.bucketErr)
	return strings.Join(names, ", ")
}
