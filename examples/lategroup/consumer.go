package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/runtime"
)

// consume is the consumer's process. All it knows is the Redis URL. It prints "joined", and
// then the id of each record.
func consume(ctx context.Context, stream evtlog.StreamName, out io.Writer) error {
	joined := sync.OnceFunc(func() { fmt.Fprintln(out, "joined") })
	rt, err := runtime.Start(ctx, runtime.Config{Redis: runtime.Redis{URL: os.Getenv(urlVariable)}})
	if err != nil {
		return err
	}
	log, err := rt.Open(ctx, runtime.StreamConfig{Name: stream, ReadOnly: true})
	if err != nil {
		return errors.Join(err, rt.Stop(ctx))
	}
	handler := func(_ context.Context, d evtlog.Delivery) error {
		joined() // a record can come before Start has returned
		_, err := fmt.Fprintln(out, d.ID)
		return err
	}
	_, err = log.Group(group).Consume(ctx, handler, runtime.ConsumerConfig{Name: "a", Start: evtlog.FromHead})
	if err != nil {
		return errors.Join(err, rt.Stop(ctx))
	}
	joined()
	<-ctx.Done()
	return rt.Stop(context.WithoutCancel(ctx))
}

// consumePlain does the same with the commands of any Redis client: a member reads the live
// stream and the late stream of its group, and acknowledges an entry in the one that gave it.
func consumePlain(ctx context.Context, stream evtlog.StreamName, out io.Writer) error {
	conn, err := dial(ctx, os.Getenv(urlVariable))
	if err != nil {
		return err
	}
	defer conn.Close()
	live, late := stream.Key(), stream.Late(group)
	for _, key := range []string{live, late} {
		// A group that exists is rejected with BUSYGROUP.
		if _, err := conn.Do("XGROUP", "CREATE", key, group, "0", "MKSTREAM"); err != nil && !isRejection(err) {
			return err
		}
	}
	fmt.Fprintln(out, "joined")
	for ctx.Err() == nil {
		reply, err := redis.Values(conn.Do("XREADGROUP", "GROUP", group, "a", "COUNT", 100, "BLOCK", 1000, "STREAMS", live, late, ">", ">"))
		if errors.Is(err, redis.ErrNil) {
			continue
		}
		if err != nil {
			return err
		}
		for _, part := range reply {
			if err := handlePart(conn, part, out); err != nil {
				return err
			}
		}
	}
	return nil
}

// dial also takes the URL of a Unix socket, as the private server has one.
func dial(ctx context.Context, url string) (redis.Conn, error) {
	if path, ok := strings.CutPrefix(url, "unix://"); ok {
		path, _, _ = strings.Cut(path, "?")
		return redis.DialContext(ctx, "unix", path)
	}
	return redis.DialURLContext(ctx, url)
}

// handlePart handles the entries of one stream: its key, and a list of ids with fields.
func handlePart(conn redis.Conn, part any, out io.Writer) error {
	pair, err := redis.Values(part, nil)
	if err != nil {
		return err
	}
	entries, err := redis.Values(pair[1], nil)
	if err != nil {
		return err
	}
	for _, entry := range entries {
		fields, err := redis.Values(entry, nil)
		if err != nil {
			return err
		}
		position, err := redis.String(fields[0], nil)
		if err != nil {
			return err
		}
		id, err := evtid.ParseEntry(position)
		if err != nil {
			return err
		}
		fmt.Fprintln(out, id)
		if _, err := conn.Do("XACK", pair[0], group, position); err != nil {
			return err
		}
	}
	return nil
}

func isRejection(err error) bool {
	var rejected redis.Error
	return errors.As(err, &rejected)
}
