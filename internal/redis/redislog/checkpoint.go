package redislog

import (
	"context"
	"encoding/json"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog/evtid"
)

// Checkpoint describes an archived stream at a moment when no other Redis client had trimmed it. If
// another client trims the stream later, the checkpoint tells how far each group must be moved
// back. It is stored in Redis, so it survives a restart of the process and is rolled back together
// with the stream.
type Checkpoint struct {
	// Trimmed is the trim mark: groups get the records up to it from the archive.
	Trimmed evtid.ID `json:"trimmed,omitzero"`
	// Oldest is the ID of the oldest entry in Redis, or "" for an empty stream. evtlog updates it
	// with every trim, so if that entry is missing, another client has trimmed it.
	Oldest string `json:"oldest"`
	// NextEntry is set only for an empty stream. It is one more than the number of entries ever
	// added.
	NextEntry int64 `json:"next_entry,omitzero"`
	// Groups maps each group's name to a position up to which it has missed nothing. The default is
	// Trimmed.
	Groups map[string]evtid.ID `json:"groups,omitempty"`
}

// StreamHead describes the oldest part of a stream, for detecting trims by other clients.
type StreamHead struct {
	// Oldest is the oldest live record, the zero ID for an empty stream.
	Oldest evtid.ID
	// OldestUnbranded is true if the oldest record was appended by another Redis client.
	OldestUnbranded bool
	// Empty reports whether the stream has no entries. Last and Deleted are described at
	// [StreamInfo]. These fields and Removed are read atomically, after Oldest.
	Empty         bool
	Last, Deleted evtid.ID
	// Removed counts the entries that have left the stream.
	Removed int64
	// Trimmed and Rewound are the results of [Log.Trimmed] and [Log.Rewound].
	Trimmed, Rewound evtid.ID
	// Checkpoint is the last one that was saved, or the zero value.
	Checkpoint Checkpoint
}

// OldestRemoved reports whether the oldest record of the checkpoint has left the stream.
func (h StreamHead) OldestRemoved() bool {
	kept, err := evtid.ParseEntry(h.Checkpoint.Oldest)
	return err == nil && (h.Oldest.IsZero() || kept.Less(h.Oldest))
}

// RemovedSinceEmpty reports whether the stream was empty at the checkpoint, and has lost a newer entry.
func (h StreamHead) RemovedSinceEmpty() bool {
	return h.Checkpoint.NextEntry > 0 && h.Removed >= h.Checkpoint.NextEntry
}

// RemovedBeforeCheckpoint reports whether entries have left a stream that has no checkpoint yet. That is
// also true after a wipe, because [Log.Compare] adds and removes an entry to raise the stream's last ID.
func (h StreamHead) RemovedBeforeCheckpoint() bool {
	return h.Checkpoint.Oldest == "" && h.Checkpoint.NextEntry == 0 && h.Removed > 0
}

// MayHaveForeignTrim reports whether the stream has lost entries that its checkpoint does not account for.
func (h StreamHead) MayHaveForeignTrim() bool {
	return h.RemovedBeforeCheckpoint() || h.OldestRemoved() || h.RemovedSinceEmpty()
}

// Head describes the oldest part of the stream. It reads the trim mark after the oldest record, so
// that a concurrent trim by evtlog is not mistaken for a trim by another client.
func (l *Log) Head(ctx context.Context) (h StreamHead, err error) {
	oldest, _, err := l.Page(ctx, evtid.ID{}, evtid.Max, 1)
	if err != nil {
		return h, err
	}
	if len(oldest) > 0 {
		h.Oldest, h.OldestUnbranded = oldest[0].ID, oldest[0].Unbranded
	}
	info, err := l.counters(ctx)
	if err != nil {
		return h, err
	}
	h.Empty, h.Last, h.Deleted = info.Length == 0, info.Last, info.Deleted
	h.Removed = info.EntriesAdded - info.Length
	h.Checkpoint, err = l.checkpoint(ctx)
	if err != nil {
		return h, err
	}
	h.Trimmed, err = l.Trimmed(ctx)
	if err != nil {
		return h, err
	}
	h.Rewound, err = l.Rewound(ctx)
	return h, err
}

func (l *Log) checkpoint(ctx context.Context) (c Checkpoint, err error) {
	err = l.exec(ctx, "checkpoint", command{"GET", CheckpointKey(l.stream)}, func(reply any) error {
		c = checkpointOf(reply)
		return nil
	})
	return c, err
}

func checkpointOf(reply any) (c Checkpoint) {
	text, _ := redis.Bytes(reply, nil)
	if json.Unmarshal(text, &c) != nil {
		return Checkpoint{} // without a checkpoint, groups are merely moved back further
	}
	return c
}

// SaveCheckpoint replaces the checkpoint, also at the server's memory limit. It does nothing
// unless w is the published watermark.
func (l *Log) SaveCheckpoint(ctx context.Context, c Checkpoint, w evtid.ID) error {
	text, err := json.Marshal(c)
	if err != nil {
		return err
	}
	keys := []string{l.stream.Key(), l.stream.Archived(), CheckpointKey(l.stream)}
	return l.exec(ctx, "save checkpoint", eval(checkpointScript, keys, textOf(w), string(text)), nil)
}

// AdoptTrim handles a trim by another Redis client. It moves each group back to its position in c,
// so that the group receives the trimmed span from the archive, and reports in moved whether any
// group was affected. skipped lists the groups of other clients, which may have missed records.
// AdoptTrim does nothing unless w is the published watermark.
func (l *Log) AdoptTrim(ctx context.Context, span Span, w evtid.ID, c Checkpoint) (skipped []string, moved bool, err error) {
	err = l.with(ctx, "adopt trim", func(s *session) (err error) {
		var state rewindState
		state, skipped, err = l.rewind(s, span, w.String(), w, c.Groups)
		moved = state == rewindAdopted
		return err
	})
	return skipped, moved, err
}
