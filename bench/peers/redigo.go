package main

import (
	"context"
	"time"

	"github.com/gomodule/redigo/redis"
)

// xadd are the arguments of one append; '*' lets the server choose the id.
func xadd(key string) []any {
	args := []any{key, "*", "id", "EVT0KHTOWnGLuC"}
	for i := range names {
		args = append(args, names[i], values[i])
	}
	return args
}

// entry is one record of Redis's reply.
type entry struct {
	id     string
	fields []string
}

// streamEntries decodes a reply of XREADGROUP on one stream.
func streamEntries(reply any, err error) ([]entry, error) {
	streams, err := redis.Values(reply, err)
	if err != nil {
		return nil, err
	}
	stream, err := redis.Values(streams[0], nil)
	if err != nil {
		return nil, err
	}
	return entries(stream[1])
}

// entries decodes a reply of XRANGE.
func entries(reply any) ([]entry, error) {
	items, err := redis.Values(reply, nil)
	if err != nil {
		return nil, err
	}
	out := make([]entry, len(items))
	for i, item := range items {
		pair, err := redis.Values(item, nil)
		if err != nil {
			return nil, err
		}
		out[i].id, err = redis.String(pair[0], nil)
		if err != nil {
			return nil, err
		}
		out[i].fields, err = redis.Strings(pair[1], nil)
		if err != nil {
			return nil, err
		}
	}
	return out, nil
}

// pause is the time between two lone records, after which the reader is blocked again.
const pause = time.Millisecond

// redigoEndToEnd measures from the append of a lone record to the moment at which
// a reader that was blocked has decoded it.
func redigoEndToEnd(_ context.Context, j job) (Result, error) {
	writer, err := redis.Dial("tcp", j.redis)
	if err != nil {
		return Result{}, err
	}
	defer writer.Close()
	reader, err := redis.Dial("tcp", j.redis)
	if err != nil {
		return Result{}, err
	}
	defer reader.Close()
	if _, err := writer.Do("XGROUP", "CREATE", j.stream, "g", "$", "MKSTREAM"); err != nil {
		return Result{}, err
	}
	seen, failed := make(chan time.Time), make(chan error, 1)
	go func() {
		for range j.records {
			got, err := streamEntries(reader.Do("XREADGROUP", "GROUP", "g", "c", "COUNT", 100, "BLOCK", 1000, "STREAMS", j.stream, ">"))
			if err != nil {
				failed <- err
				return
			}
			seen <- time.Now()
			if _, err := reader.Do("XACK", j.stream, "g", got[0].id); err != nil {
				failed <- err
				return
			}
		}
	}()
	latencies := make([]time.Duration, j.records)
	return timed(j.records, latencies, func() error {
		for i := range latencies {
			time.Sleep(pause)
			start := time.Now()
			if _, err := writer.Do("XADD", xadd(j.stream)...); err != nil {
				return err
			}
			select {
			case at := <-seen:
				latencies[i] = at.Sub(start)
			case err := <-failed:
				return err
			}
		}
		return nil
	})
}
