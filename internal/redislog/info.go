package redislog

import (
	"context"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog/evtid"
)

// StreamInfo describes a stream at one moment.
type StreamInfo struct {
	// Exists is false if the stream does not exist. Then all other fields are zero.
	Exists bool
	// Length is the number of live entries.
	Length int64
	// First and Newest are the oldest and newest live entry, zero if the stream is
	// empty. Last is the last-generated-id, which stays when its entry is trimmed. A
	// position that no EVT id can have is rounded down.
	First, Newest, Last evtid.ID
	// Deleted is the newest id that XDEL, XDELEX or XACKDEL has removed. Trims do not count.
	Deleted evtid.ID
	// Groups is the number of consumer groups.
	Groups int64
	// EntriesAdded counts all entries that were ever added, also removed ones.
	EntriesAdded int64
}

// Info describes the stream.
func (l *Log) Info(ctx context.Context) (info StreamInfo, err error) {
	key := l.stream.Key()
	err = l.with(ctx, "XINFO STREAM", func(s *session) error {
		replies, err := s.all(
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
		if err := rejection(details[0]); err != nil {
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
	if info, err = countersOf(details[0]); err != nil {
		return info, err
	}
	groups, _ := details[1].([]any)
	info.Groups = int64(len(groups))
	if info.First, _, _, err = firstID(ends[0]); err != nil {
		return info, err
	}
	if info.Newest, _, _, err = firstID(ends[1]); err != nil {
		return info, err
	}
	return info, nil
}

// counters is [Log.Info] without First, Newest and Groups. It takes one command.
func (l *Log) counters(ctx context.Context) (info StreamInfo, err error) {
	err = l.ask(ctx, "XINFO STREAM", command{"XINFO", "STREAM", l.stream.Key()}, func(reply any) (err error) {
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
	if info.Last, err = topOf(reply); err != nil {
		return info, err
	}
	if deleted, _ := redis.String(stream["max-deleted-entry-id"], nil); deleted != "" {
		info.Deleted, err = floorPosition(deleted)
	}
	return info, err
}
