package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/gomodule/redigo/redis"
)

// redisDo sends one command over a connection of its own.
func redisDo(ctx context.Context, url string, command string, args ...any) (any, error) {
	conn, err := dial(ctx, url)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	return redis.DoContext(conn, ctx, command, args...)
}

func dial(ctx context.Context, url string) (redis.Conn, error) {
	timeouts := []redis.DialOption{redis.DialConnectTimeout(2 * time.Second), redis.DialReadTimeout(10 * time.Second), redis.DialWriteTimeout(2 * time.Second)}
	return redis.DialURLContext(ctx, url, timeouts...)
}

// publishedMark returns the published watermark.
func publishedMark(ctx context.Context, url, stream string) (at id, err error) {
	text, err := redis.String(redisDo(ctx, url, "GET", keyOf(stream)+publishedSuffix))
	if errors.Is(err, redis.ErrNil) || err == nil && text == "" {
		return at, nil
	}
	if err != nil {
		return at, err
	}
	return parseID(text)
}

// liveRecords returns the records in Redis that have IDs from the given entry ID on.
func liveRecords(ctx context.Context, url, from string) ([]record, error) {
	return entries(ctx, url, "XRANGE", streamKey, from, "+")
}

// ends returns the IDs of the oldest and the newest record in Redis, zero if the stream is
// empty.
func ends(ctx context.Context, url string) (first, last id, err error) {
	oldest, err := entries(ctx, url, "XRANGE", streamKey, "-", "+", "COUNT", 1)
	if err != nil {
		return first, last, err
	}
	if len(oldest) == 0 {
		return first, last, nil
	}
	newest, err := entries(ctx, url, "XREVRANGE", streamKey, "+", "-", "COUNT", 1)
	if err != nil {
		return first, last, err
	}
	if len(newest) == 0 {
		return first, last, nil
	}
	return oldest[0].ID, newest[0].ID, nil
}

// entries returns the records in the reply of a command.
func entries(ctx context.Context, url, command string, args ...any) ([]record, error) {
	reply, err := redis.Values(redisDo(ctx, url, command, args...))
	records := make([]record, len(reply))
	for i, e := range reply {
		parts, _ := redis.Values(e, nil)
		if len(parts) != 2 {
			return nil, fmt.Errorf("%s replied %v", command, e)
		}
		entry, _ := redis.String(parts[0], nil)
		fields, _ := redis.Strings(parts[1], nil)
		at, err := parseID(entry)
		if err != nil {
			return nil, err
		}
		records[i] = fromRedis(at, fields)
	}
	return records, err
}

// info returns one value of INFO.
func info(ctx context.Context, url, name string) string {
	text, _ := redis.String(redisDo(ctx, url, "INFO"))
	for line := range strings.Lines(text) {
		if value, found := strings.CutPrefix(line, name+":"); found {
			return strings.TrimSpace(value)
		}
	}
	return ""
}
