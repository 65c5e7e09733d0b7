package redislog

import (
	"context"
	"fmt"

	"github.com/evtlog/evtlog/evtid"
)

// Summary changes with each append and trim, and each move of a group. It is zero for a stream
// that does not exist.
type Summary struct {
	// First is the oldest live entry, Last the last-generated-id.
	First, Last evtid.ID
	length      int64
	groups      string
}

// Summary reads the summary of the stream with one command.
func (l *Log) Summary(ctx context.Context) (s Summary, err error) {
	err = l.ask(ctx, "XINFO STREAM", command{"XINFO", "STREAM", l.stream.Key(), "FULL", "COUNT", 1}, func(reply any) (err error) {
		stream := flatMap(reply)
		groups, _ := stream["groups"].([]any)
		s = Summary{length: intOr(stream["length"], 0)}
		for _, group := range groups {
			g := flatMap(group)
			s.groups += fmt.Sprintf("%s %s %d\n", g["name"], g["last-delivered-id"], g["pel-count"])
		}
		if s.Last, err = topOf(reply); err == nil {
			s.First, _, _, err = firstID(stream["entries"])
		}
		return err
	})
	if isNoKey(err) {
		return Summary{}, nil
	}
	return s, err
}
