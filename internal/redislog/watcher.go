package redislog

import (
	"cmp"
	"context"
	"slices"
	"strconv"
	"time"

	"github.com/evtlog/evtlog"
)

// Watcher waits for appends to any of several streams, on one connection of its
// own. One goroutine uses it; Close may be called by any. After an error it is
// unusable: close it and make a new one.
type Watcher struct{ w *wire }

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
// them on one server, and for those of one queue in a cluster.
func (c *Client) WatchGroup(stream evtlog.StreamName) string {
	if c.topology.isSingle() || c.ep.primary != "" {
		return ""
	}
	return stream.Queue()
}

// NewWatcher dials the connection for the streams of a WatchGroup, of which stream is one.
func (c *Client) NewWatcher(ctx context.Context, stream evtlog.StreamName) (*Watcher, error) {
	w, err := c.own(ctx, stream.Key(), "watcher")
	if err != nil {
		return nil, err
	}
	return &Watcher{w: w}, nil
}

const watchOp = "XREAD"

// Wait returns when one of the streams has an entry above its After, or after block.
// If ctx ends first, the connection is closed and the error is a *ConnError.
func (w *Watcher) Wait(ctx context.Context, streams []Watched, block time.Duration) error {
	words := []string{watchOp, "COUNT", "1", "BLOCK", strconv.FormatInt(millis(block), 10), "STREAMS"}
	for i := range streams {
		streams[i].Appended = false
		words = append(words, streams[i].Log.stream.Key())
	}
	for _, s := range streams {
		words = append(words, cmp.Or(s.After, "0"))
	}
	return w.w.within(ctx, watchOp, func() error {
		w.w.encode(words...)
		if err := w.w.flush(watchOp, block); err != nil {
			return err
		}
		reply, err := w.w.value(watchOp)
		if err != nil {
			return err
		}
		if err := receiveWait(streams, reply); err != nil {
			return w.w.fail(watchOp, err)
		}
		return nil
	})
}

// receiveWait reads the pairs of a key and its entries. Streams without an entry are left out.
func receiveWait(streams []Watched, reply any) error {
	pairs, _ := reply.([]any)
	for _, p := range pairs {
		pair, _ := p.([]any)
		if len(pair) != 2 {
			return protocolError("a stream's part is not a pair of key and entries")
		}
		key, err := word(pair[0])
		if err != nil {
			return err
		}
		i := slices.IndexFunc(streams, func(s Watched) bool { return s.Log.stream.Key() == key })
		_, entry, found, err := firstID(pair[1])
		if err != nil || !found || i < 0 {
			return cmp.Or(err, error(protocolError("a stream without an entry, or one that was not asked for")))
		}
		streams[i].After, streams[i].Appended = entry, true
	}
	return nil
}

// Close closes the connection. It may be called twice.
func (w *Watcher) Close() error { return w.w.close() }
