package archiver

import (
	"maps"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redislog"
)

// unexplained returns the ids up to the watermark w that are below the oldest live record, and
// that no trim of evtlog explains. If the archive has one of them, another program has removed it.
func unexplained(h redislog.StreamHead, w evtid.ID) redislog.Span {
	span := redislog.Span{After: h.Trimmed, To: w}
	if h.Checkpoint.Trimmed.Less(h.Rewound) {
		span.After = h.Checkpoint.Trimmed // a loss has raised the trim mark since
	}
	if !h.Oldest.IsZero() {
		span.To = evtid.Earlier(w, h.Oldest.Prev())
	}
	return span
}

// headUnchanged reports whether the oldest record of the checkpoint is still there, with no loss since.
func headUnchanged(h redislog.StreamHead) bool {
	return h.Checkpoint.Oldest != "" && !h.OldestRemoved() && !h.Checkpoint.Trimmed.Less(h.Rewound)
}

// nextCheckpoint returns the checkpoint after a check. groups were read before h. The check has
// raised the trim mark to adopted, unless that is the zero ID.
func nextCheckpoint(h redislog.StreamHead, groups []redislog.GroupInfo, adopted, w evtid.ID) redislog.Checkpoint {
	next := redislog.Checkpoint{Trimmed: evtid.Later(h.Trimmed, adopted), Groups: map[string]evtid.ID{}}
	if !h.Oldest.IsZero() {
		next.Oldest = h.Oldest.Entry()
	} else {
		next.NextEntry = h.Removed + 1
	}
	for _, g := range groups {
		if !g.Late && !g.LastDelivered.IsZero() { // a late group has its position in its late stream
			next.Groups[g.Name] = evtid.Earlier(g.LastDelivered, w) // the check says nothing about newer records
		}
	}
	return next
}

func sameCheckpoint(a, b redislog.Checkpoint) bool {
	return a.Trimmed == b.Trimmed && a.Oldest == b.Oldest && a.NextEntry == b.NextEntry && maps.Equal(a.Groups, b.Groups)
}
