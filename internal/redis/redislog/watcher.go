package redislog

import (
	"cmp"
	"context"
	"slices"
	"strconv"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/redis/redisconn"
	"github.com/evtlog/evtlog/keyspace"
)

// Watcher waits for appends to any of several streams, on one connection of its
// own. One goroutine uses it; Close may be called by any. After an error it is
// unusable: close it and make a new one.
type Watcher struct{ conn *redisconn.Conn }

// Watched is one stream of a wait.
type Watched struct {
	Log *Log
	// Committed waits for the published watermark to pass After, instead of waiting for an append.
	Committed bool
	// After is the entry ID above which an entry counts; "" is the beginning. Wait
	// moves it to the first entry above it.
	After string
	// Appended is set by Wait: it reports whether there was such an entry.
	Appended bool
}

func (w Watched) key() string {
	if w.Committed {
		return CommittedKey(w.Log.stream)
	}
	return w.Log.stream.Key()
}

// WatchGroup returns a label that is equal for all streams that can share a [Watcher]. On Redis
// Cluster, those are the streams in one slot.
func (c *Client) WatchGroup(stream evtlog.StreamName) string {
	if !c.conns.IsCluster() {
		return ""
	}
	return strconv.Itoa(int(keyspace.Slot(stream.Key())))
}

// NewWatcher dials the connection for the streams of a WatchGroup, of which stream is one.
func (c *Client) NewWatcher(ctx context.Context, stream evtlog.StreamName) (*Watcher, error) {
	conn, err := c.conns.Dial(ctx, stream.Key(), "watcher")
	if err != nil {
		return nil, err
	}
	return &Watcher{conn}, nil
}

// Wait returns when one of the streams has an entry above its After, or after block.
// If ctx ends first, the connection is closed and the error is a [*ConnError].
func (w *Watcher) Wait(ctx context.Context, streams []Watched, block time.Duration) error {
	words := []any{"COUNT", 1, "BLOCK", millis(block), "STREAMS"}
	for i := range streams {
		streams[i].Appended = false
		words = append(words, streams[i].key())
	}
	for _, s := range streams {
		words = append(words, cmp.Or(s.After, "0"))
	}
	w.conn.Op, w.conn.Block = "XREAD", block
	return w.conn.Within(ctx, func() error {
		if err := w.conn.Send("XREAD", words...); err != nil {
			return err
		}
		if err := w.conn.Flush(); err != nil {
			return err
		}
		return w.conn.Scan(func(in *redisconn.Scanner) { scanWait(in, streams) })
	})
}

// scanWait scans the pairs of a key and its entries. Streams without an entry are omitted. It discards
// each body as it arrives, because the reply can contain a large record of every stream.
func scanWait(in *redisconn.Scanner, streams []Watched) {
	for pairs := in.Length('*'); pairs > 0 && in.Err() == nil; pairs-- {
		if in.Length('*') != 2 {
			in.Fail("expected a pair of stream key and entries")
		}
		key := string(takeText(in, in.Length('$')))
		i := slices.IndexFunc(streams, func(s Watched) bool { return s.key() == key })
		if i < 0 {
			in.Fail("the reply contains a stream that was not requested")
			return
		}
		streams[i].Appended = true // Redis 7.0 also ends the wait for an entry that is gone by then
		for n := in.Length('*'); n > 0 && in.Err() == nil; n-- {
			if in.Length('*') != 2 {
				in.Fail("expected a pair of entry ID and body")
			}
			streams[i].After = string(takeText(in, in.Length('$')))
			in.Raw()
			in.Take()
		}
	}
}

// Close closes the connection. It may be called twice.
func (w *Watcher) Close() error { return w.conn.Close() }
