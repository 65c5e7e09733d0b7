package main

import (
	"context"
	"time"

	"github.com/gomodule/redigo/redis"
)

// xadd returns the arguments of an XADD command that lets Redis choose the entry ID.
func xadd(key string) []any {
	args := []any{key, "*", "id", "EVT0KHTOWnGLuC"}
	for i := range fieldNames {
		args = append(args, fieldNames[i], fieldValues[i])
	}
	return args
}

// entry is a decoded entry of a Redis stream.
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

// entries decodes an array of stream entries.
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

// appendInterval separates the appends, so that the reader is blocked again when the next one
// arrives.
const appendInterval = time.Millisecond

// redigoEndToEnd measures the latency from sending an XADD until a reader that was blocked in
// XREADGROUP has decoded the entry. It is the baseline for evtlog's latency from append to handler.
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
	return measureFunc(j.records, latencies, func() error {
		for i := range latencies {
			time.Sleep(appendInterval)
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
