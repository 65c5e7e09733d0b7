package console

import (
	"context"
	"strings"
	"sync"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/runtime"
)

// extents says which ids each tier has. The values of a tier mean nothing if it has an error.
type extents struct {
	redis    runtime.StreamInfo
	archived bool     // the stream has an archive
	edge     evtid.ID // its watermark
	floor    archive.Floor
	bucket   archive.BucketUsage

	redisErr, archiveErr, bucketErr error
}

// measureExtents asks the tiers at the same time, so that a silent one does not hide the others.
func measureExtents(ctx context.Context, log *runtime.Stream) (e extents) {
	ctx, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	var wg sync.WaitGroup
	wg.Go(func() { e.redis, e.redisErr = log.Admin().Info(ctx) })
	wg.Go(func() { e.bucket, e.bucketErr = log.Admin().Bucket(ctx) })
	e.archived = log.Admin().Archive() != nil
	if e.archived {
		if e.floor, e.archiveErr = localArchive(log).Floor(ctx, log.Name()); e.archiveErr == nil {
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

func (e extents) end() evtid.ID { return evtid.Later(e.redis.Last, e.edge) }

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
