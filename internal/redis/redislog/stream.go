package redislog

import (
	"context"
	"slices"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/keyspace"
)

// StreamInfo describes a stream at one moment.
type StreamInfo struct {
	// Exists is false if the stream does not exist. Then all other fields are zero.
	Exists bool
	// Length is the number of live entries.
	Length int64
	// First and Newest are the oldest and newest live entry, zero if the stream is
	// empty. Last is the last-generated-id, which stays when its entry is trimmed. A
	// position that no record ID can have is rounded down.
	First, Newest, Last evtid.ID
	// Groups is the number of consumer groups.
	Groups int64
	// EntriesAdded counts all entries that were ever added, also removed ones.
	EntriesAdded int64
}

// Info describes the stream.
func (l *Log) Info(ctx context.Context) (info StreamInfo, err error) {
	key := l.stream.Key()
	err = l.with(ctx, "XINFO STREAM", func(s *session) error {
		replies, err := s.pipelineAll(
			command{"XRANGE", key, "-", "+", "COUNT", 1},
			command{"XREVRANGE", key, "+", "-", "COUNT", 1},
		)
		if err != nil {
			return err
		}
		details, err := s.pipeline(command{"XINFO", "STREAM", key}, command{"XINFO", "GROUPS", key})
		if err != nil {
			return err
		}
		if err := firstError(details[0]); err != nil {
			if isNoKey(err) {
				return nil
			}
			return err
		}
		info, err = infoOf(replies, details)
		return err
	})
	return info, err
}

func infoOf(ends, details []any) (info StreamInfo, err error) {
	info, err = countersOf(details[0])
	if err != nil {
		return info, err
	}
	groups, err := groupsOf(details[1])
	if err != nil {
		return info, err
	}
	info.Groups = int64(len(groups))
	info.First, _, _, err = firstID(ends[0])
	if err != nil {
		return info, err
	}
	info.Newest, _, _, err = firstID(ends[1])
	return info, err
}

// counters is [Log.Info] without First, Newest and Groups. It takes one command.
func (l *Log) counters(ctx context.Context) (info StreamInfo, err error) {
	err = l.exec(ctx, "XINFO STREAM", command{"XINFO", "STREAM", l.stream.Key()}, func(reply any) (err error) {
		info, err = countersOf(reply)
		return err
	})
	if isNoKey(err) {
		return StreamInfo{}, nil
	}
	return info, err
}

// countersOf decodes the reply of XINFO STREAM.
func countersOf(reply any) (info StreamInfo, err error) {
	stream := flatMap(reply)
	info = StreamInfo{Exists: true, Length: intOr(stream["length"], 0), EntriesAdded: intOr(stream["entries-added"], 0)}
	info.Last, err = topOf(reply)
	return info, err
}

// Create creates the stream without a record, unless it exists.
func (l *Log) Create(ctx context.Context) error {
	return l.exec(ctx, "create", eval(createStreamScript, []string{l.stream.Key()}), nil)
}

// Delete removes the stream with its groups and all keys that belong to it: the
// published watermark, the trim mark, the catch-up streams, and all leases except
// [RecoveryLease]. Do not use it to trim: records that are not archived are lost. Stop
// the stream's writers and consumers first, because they create the keys again.
func (l *Log) Delete(ctx context.Context) error {
	if l.stream.Adopted() { // UNLINK would also remove another program's key that is no stream
		if err := l.exec(ctx, "XLEN", command{"XLEN", l.stream.Key()}, nil); err != nil {
			return err
		}
	}
	addr, err := l.client.locate(ctx, l.stream.Key())
	if err != nil {
		return err
	}
	keys, err := l.client.scan(ctx, addr, escapeGlob(l.stream.Prefix())+"*")
	if err != nil {
		return err
	}
	keys = slices.DeleteFunc(keys, func(key string) bool { return key == LeaseKey(l.stream, RecoveryLease) })
	keys = append(keys, l.Snapshots().hashes()...) // a snapshot may have been stored during the scan
	return l.exec(ctx, "UNLINK", command(redis.Args{"UNLINK", l.stream.Key()}.AddFlat(keys)), nil)
}

// Delete removes a group with its pending entries, failure notes, catch-up stream, redrive queue,
// pause and delay. It does nothing if the group does not exist. Stop its members first, because
// they create it again.
func (g *Group) Delete(ctx context.Context) error {
	if err := keyspace.CheckGroup(g.name); err != nil {
		return err
	}
	keys := append(memberKeys(g.log.stream, g.name), GroupStartKey(g.log.stream, g.name), PausedKey(g.log.stream))
	keys = append(keys, redriveKeys(g.log.stream, g.name).list()...)
	keys = append(keys, MissedKey(g.log.stream, g.name), DelaysKey(g.log.stream))
	if err := g.log.exec(ctx, "delete group "+g.name, eval(deleteGroupScript, keys, g.name, g.name+redriveSuffix), nil); err != nil {
		return err
	}
	return g.deleteFailures(ctx)
}

// Empty reports, for the stream and for its dead-letter stream, whether Redis contains neither the
// stream nor any trace of earlier records.
func (l *Log) Empty(ctx context.Context) (stream, dead bool, err error) {
	exists := func(s keyspace.StreamName) command {
		return command{"EXISTS", s.Key(), s.Archived(), TrimMarkKey(s), EpochKey(s)}
	}
	err = l.with(ctx, "EXISTS", func(s *session) error {
		replies, err := s.pipelineAll(exists(l.stream), exists(l.stream.Dead()))
		if err != nil {
			return err
		}
		stream, dead = intOr(replies[0], 1) == 0, intOr(replies[1], 1) == 0
		return nil
	})
	return stream, dead, err
}

var countScript = script("count")

// Count is the number of records from First to Last, both included.
type Count struct {
	N           int64
	First, Last evtid.ID
	// Full is true if the count has ended at a limit.
	Full bool
}

// Count counts the first records of a span on the server, up to about the given numbers of records
// and bytes. N is 0 if the live stream has none of them, or may lack the first one.
func (l *Log) Count(ctx context.Context, span Span, records, bytes int) (c Count, err error) {
	cmd := eval(countScript, []string{l.stream.Key()}, span.After.Entry(), span.To.Entry(), records, bytes)
	err = l.exec(ctx, "count", cmd, func(reply any) (err error) {
		var first, last string
		values, _ := reply.([]any)
		if _, err := redis.Scan(values, &c.N, &first, &last, &c.Full); err != nil {
			return err
		}
		c.First, err = idAtOrBelow(first)
		if err != nil {
			return err
		}
		c.Last, err = idAtOrBelow(last)
		return err
	})
	return c, err
}

// MemoryUsage returns the server's estimate of the bytes of the live stream.
func (l *Log) MemoryUsage(ctx context.Context) (int64, error) {
	return query(ctx, l, "MEMORY USAGE", command{"MEMORY", "USAGE", l.stream.Key()}, redis.Int64)
}

// Removed returns an upper bound on the IDs that have left the live stream, or the zero ID if none
// has. It combines evtlog's trim mark with evidence of other removals: Redis's count of added
// entries reveals a foreign trim, and the published watermark reveals a deleted stream.
func (l *Log) Removed(ctx context.Context) (removed evtid.ID, err error) {
	published, err := l.PublishedWatermark(ctx)
	if err != nil {
		return evtid.ID{}, err
	}
	info, err := l.Info(ctx)
	if err != nil {
		return evtid.ID{}, err
	}
	epoch, err := l.Epoch().Info(ctx)
	if err != nil {
		return evtid.ID{}, err
	}
	mark, err := l.Trimmed(ctx)                                       // last, so that it covers each trim that info shows
	if info.EntriesAdded-info.Length > epoch.Removed+epoch.accepted { // another client may have trimmed beyond the mark
		mark = evtid.Later(mark, belowOldest(info))
	}
	return removedOf(info, mark, published), err
}

func removedOf(info StreamInfo, mark, published evtid.ID) evtid.ID {
	removed := mark
	if mark.IsZero() && info.EntriesAdded > info.Length {
		removed = belowOldest(info)
	}
	if info.Length == 0 || published.Less(info.First) {
		return evtid.Later(removed, published)
	}
	return removed
}

// belowOldest returns the highest ID that a removed record can have had.
func belowOldest(info StreamInfo) evtid.ID {
	if info.Length == 0 {
		return info.Last
	}
	return info.First.Prev()
}

// Span selects After < id <= To.
type Span struct{ After, To evtid.ID }

// Empty reports whether no ID lies in the span.
func (r Span) Empty() bool { return !r.After.Less(r.To) }
