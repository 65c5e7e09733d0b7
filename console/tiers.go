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

// listLen is the maximum number of entries on the tiers and components screens. Users find the
// others by searching.
const listLen = 25

// tier describes what one storage tier (Redis, the archive or the bucket) holds of a stream. Count
// and Bytes are -1 if unknown. From and To are in Unix milliseconds.
type tier struct {
	// Count is the number of records, or of objects for the bucket. Over is true if Count is an
	// upper bound.
	Count int64 `json:"count"`
	Over  bool  `json:"over"`
	// Bytes is the storage used. For the archive it is the size of the file that all streams share.
	Bytes int64  `json:"bytes"`
	From  int64  `json:"from"`
	To    int64  `json:"to"`
	Error string `json:"error,omitempty"`
}

// streamTiers describes the tiers of one stream. A tier that is not configured is nil.
type streamTiers struct {
	Stream  evtlog.StreamName `json:"stream"`
	Redis   *tier             `json:"redis"`
	Archive *tier             `json:"archive"`
	Bucket  *tier             `json:"bucket"`
	// Gaps lists the time ranges of records that a restore could not recover.
	Gaps [][2]int64 `json:"gaps,omitempty"`
}

// serveTiers serves GET tiers?stream=cm/feed, or GET tiers?find=feed for all names that contain the text.
func (c *console) serveTiers(w http.ResponseWriter, r *http.Request) {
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
	t := streamTiers{Stream: log.Name(), Redis: redis.orError(e.redisErr)}
	if e.hasArchive {
		local := tier{Count: -1, Bytes: -1, From: millis(e.floor.Dropped), To: millis(e.watermark)}
		if listed, bytes, ok := c.archiveListing(log); ok {
			local.Count = int64(listed.Records)
			local.Bytes = bytes
			local.To = millis(listed.Watermark)
			local.Over = local.Count > 0 && !e.floor.Dropped.IsZero()
		}
		t.Archive = local.orError(e.archiveErr)
	}
	if b := e.bucket; b.Location != "" {
		t.Bucket = tier{Count: int64(b.Objects), Bytes: b.Bytes, From: millis(b.Oldest), To: millis(b.Last)}.orError(e.bucketErr)
	}
	for _, gap := range e.floor.Lost {
		t.Gaps = append(t.Gaps, [2]int64{millis(gap.First), millis(gap.Last)})
	}
	return t
}

func (t tier) orError(err error) *tier {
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

// archiveListing returns the archive's entry for a stream and the size of the archive file, from
// the local file or the Raft leader. ok is false if they are unknown.
func (c *console) archiveListing(log *runtime.Stream) (listed archive.Stream, bytes int64, ok bool) {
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

// extents describes the range of IDs stored in each tier. A tier's fields are invalid if its error
// is set.
type extents struct {
	redis      runtime.StreamInfo
	hasArchive bool
	watermark  evtid.ID // the newest archived ID
	// floor records up to which ID records were dropped from the archive or deleted everywhere.
	floor  archive.Floor
	bucket archive.BucketUsage
	// readable is the newest ID that readers may see. With runtime.Commit it can be below
	// redis.Last.
	readable evtid.ID

	redisErr, readErr, archiveErr, bucketErr error
}

// measureExtents queries the tiers concurrently, so that an unresponsive tier does not hide the
// others.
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
	e.hasArchive = log.Admin().Archive() != nil
	if e.hasArchive {
		e.floor, e.archiveErr = localArchive(log).Floor(ctx, log.Name())
		if e.archiveErr == nil {
			e.watermark, e.archiveErr = log.Admin().Watermark(ctx)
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

// begin returns the exclusive lower bound of the log's IDs.
func (e extents) begin() evtid.ID {
	switch {
	case e.hasArchive:
		return e.floor.Deleted
	case e.redis.First.IsZero():
		return e.redis.Last
	}
	return e.redis.First.Prev()
}

func (e extents) end() evtid.ID {
	return evtid.Later(evtid.Earlier(e.readable, e.redis.Last), e.watermark)
}

func (e extents) clamp(id evtid.ID) evtid.ID {
	return evtid.Earlier(evtid.Later(id, e.begin()), e.end())
}

// tierNames returns a comma-separated list of the tiers that store the record with the given ID.
func (e extents) tierNames(id evtid.ID) string {
	var names []string
	add := func(name string, has bool, err error) {
		if err != nil {
			names = append(names, name+": unknown")
		} else if has {
			names = append(names, name)
		}
	}
	add("Redis", e.redis.Length > 0 && !id.Less(e.redis.First), e.redisErr)
	add("the archive", e.floor.Dropped.Less(id) && !e.watermark.Less(id), e.archiveErr)
	add("the bucket", e.bucket.Location != "" && !evtid.Later(e.bucket.Last, e.floor.Dropped).Less(id), e.bucketErr)
	return strings.Join(names, ", ")
}
