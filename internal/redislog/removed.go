package redislog

import (
	"context"

	"github.com/evtlog/evtlog/evtid"
)

// Removed returns an id above which no record has left the stream, the zero ID if none ever
// has. Trims of this program leave a mark. Without one, the server's count of added entries
// shows whether something is missing, which then was below the oldest record. If the stream was
// deleted, the published watermark shows that it had older records.
func (l *Log) Removed(ctx context.Context) (removed evtid.ID, err error) {
	published, err := l.PublishedWatermark(ctx)
	if err != nil {
		return evtid.ID{}, err
	}
	info, err := l.Info(ctx)
	if err != nil {
		return evtid.ID{}, err
	}
	checkpoint, err := l.checkpoint(ctx)
	if err != nil {
		return evtid.ID{}, err
	}
	mark, err := l.Trimmed(ctx) // last, so that it covers each trim that info shows
	if kept, _ := evtid.ParseEntry(checkpoint.Oldest); mark.Less(kept) && (info.Length == 0 || kept.Less(info.First)) {
		mark = evtid.Later(kept, belowOldest(info)) // another program has trimmed beyond the mark
	}
	return removedOf(info, mark, published), err
}

// Hole returns the newest archived record that Redis has lost while it kept older ones, as after a
// start from an old snapshot. It returns the zero ID if the archiver has found no such loss.
func (l *Log) Hole(ctx context.Context) (evtid.ID, error) {
	rewound, err := l.Rewound(ctx)
	if err != nil || rewound.IsZero() {
		return evtid.ID{}, err
	}
	newest, err := l.PageBefore(ctx, evtid.ID{}, rewound, 1)
	if err != nil || len(newest) == 0 || newest[0].ID == rewound {
		return evtid.ID{}, err
	}
	return rewound, nil
}

func removedOf(info StreamInfo, mark, published evtid.ID) evtid.ID {
	removed := mark
	if mark.IsZero() && info.EntriesAdded > info.Length {
		removed = belowOldest(info)
	}
	if info.Length == 0 || published.Less(info.First) {
		return evtid.Later(removed, published)
	}
	return removed
}

// belowOldest returns the highest id that a removed record can have had.
func belowOldest(info StreamInfo) evtid.ID {
	if info.Length == 0 {
		return info.Last
	}
	return info.First.Prev()
}
