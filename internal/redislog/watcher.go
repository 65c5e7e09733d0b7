package redislog

import (
	"cmp"
	"context"
	"slices"
	"strconv"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/redisconn"
	"github.com/evtlog/evtlog/keyspace"
)

// Watcher waits for appends to any of several streams, on one connection of its
// own. One goroutine uses it; Close may be called by any. After an error it is
// unusable: close it and make a new one.
type Watcher struct{ conn *redisconn.Conn }

// Watched is one stream of a wait.
type Watched struct {
	Log *Log
	// After is the entry id above which an entry counts; "" is the beginning. Wait
	// moves it to the first entry above it.
	After string
	// Appended is set by Wait: it reports whether there was such an entry.
	Appended bool
}

// WatchGroup returns the same text for streams that one Watcher can wait for: for all of
// them on one server, and for those of one slot in a cluster.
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
		words = append(words, streams[i].Log.stream.Key())
	}
	for _, s := range streams {
		words = append(words, cmp.Or(s.After, "0"))
	}
	w.conn.Op, w.conn.Block = "XREAD", block
	reply, err := w.conn.DoWithin(ctx, "XREAD", words...)
	if err := receiveWait(streams, reply); err != nil {
		return w.conn.Fail(err)
	}
	return err
}

// receiveWait reads the pairs of a key and its entries. Streams without an entry are left out.
func receiveWait(streams []Watched, reply any) error {
	pairs, _ := reply.([]any)
	for _, p := range pairs {
		var key string
		var entries any
		if err := scan(p, &key, &entries); err != nil {
			return err
		}
		i := slices.IndexFunc(streams, func(s Watched) bool { return s.Log.stream.Key() == key })
		if i < 0 {
			return protocolError("a stream that was not asked for")
		}
		_, entry, found, err := firstID(entries)
		if err != nil {
			return err
		}
		streams[i].Appended = true
		if found { // Redis 7.0 also ends the wait for an entry that is gone by then
			streams[i].After = entry
		}
	}
	return nil
}

// Close closes the connection. It may be called twice.
func (w *Watcher) Close() error { return w.conn.Close() }
