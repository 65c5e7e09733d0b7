package block

import (
	"context"
	"maps"
	"slices"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// PlanForget returns the drops that carry out [archive.Archive.Forget] on a. It only reads, so the
// search delays no append, and each drop is a bounded amount of work.
func PlanForget(ctx context.Context, a archive.Archive, stream evtlog.StreamName, through map[string]evtid.ID) ([][]byte, error) {
	if len(through) == 0 {
		return nil, nil
	}
	watermark, err := a.Watermark(ctx, stream)
	if err != nil {
		return nil, err
	}
	spans := map[KeyHash][]KeySpan{}
	for key, id := range through {
		if id.IsZero() { // in a range, the zero ID would mean all records
			continue
		}
		found, err := tier.AllSpans(ctx, a, stream, archive.Range{Key: key, To: id, AtLeast: watermark})
		if err != nil {
			return nil, err
		}
		hash := HashKey(key)
		for _, s := range found {
			spans[hash] = append(spans[hash], KeySpan{Key: key, Hash: hash, Span: s})
		}
	}
	if len(spans) == 0 {
		return nil, nil
	}
	// Keys with the same hash share their spans, and among a million keys such a pair is likely. Shared
	// spans must stay, because reads of the other key would silently miss records.
	var listed []ListedKey
	for key, err := range tier.AllKeys(ctx, a, stream, "", "") {
		if err != nil {
			return nil, err
		}
		if id, ok := through[key]; ok {
			listed = append(listed, ListedKey{Key: key, ID: id})
		}
		if hash := HashKey(key); slices.ContainsFunc(spans[hash], func(s KeySpan) bool { return s.Key != key }) {
			delete(spans, hash)
		}
	}
	return encodeForget(stream, listed, spans), nil
}

// encodeForget removes the spans last, so that the retry of an interrupted call still finds work to do.
func encodeForget(stream evtlog.StreamName, listed []ListedKey, spans map[KeyHash][]KeySpan) (drops [][]byte) {
	for batch := range slices.Chunk(listed, maxListedPerDrop) {
		drops = append(drops, Drop{Stream: stream, Forget: true, Listed: batch}.Encode())
	}
	var all []KeySpan
	for _, hash := range slices.Sorted(maps.Keys(spans)) {
		all = append(all, spans[hash]...)
	}
	for ; len(all) > maxKeysPerDrop; all = all[maxKeysPerDrop:] {
		drops = append(drops, Drop{Stream: stream, Forget: true, Keys: all[:maxKeysPerDrop]}.Encode())
	}
	// This drop is needed even without spans. Compaction keeps a file's newest entry, which therefore
	// must not contain the text of an erased key.
	return append(drops, Drop{Stream: stream, Forget: true, Keys: all}.Encode())
}
