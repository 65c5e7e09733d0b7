package deadlines

import (
	"context"
	"encoding/binary"
	"errors"
	"maps"
	"slices"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/positionlog"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// docs/contributing/formats/wire.md describes the format of a checkpoint.

const (
	// checkpointInterval is the smallest number of records between two checkpoints.
	checkpointInterval = 10_000

	timersField  = "timers"
	throughField = "through"
	timerBytes   = 16
	partBytes    = 32_768 * timerBytes
)

// needsCheckpoint reports whether a checkpoint is due. It requires at least as many new records as
// there are timers, which keeps the cost of checkpoints per record constant. The index must also have
// reached unmarkedThrough, because a checkpoint does not store that field.
func (x *index) needsCheckpoint() bool {
	return x.unsaved >= max(checkpointInterval, len(x.times)) && !x.through.Less(x.unmarkedThrough)
}

// encodeCheckpoint returns the records of a checkpoint, with consecutive IDs from first.
func encodeCheckpoint(x *index, first evtlog.ID) []evtlog.Record {
	data := make([]byte, 0, timerBytes*len(x.times))
	for _, id := range slices.SortedFunc(maps.Keys(x.times), evtlog.ID.Compare) { // sorted IDs compress better
		data = binary.BigEndian.AppendUint64(data, id.Snowflake())
		data = binary.BigEndian.AppendUint64(data, uint64(x.times[id]))
	}
	var fields []evtlog.Field
	for part := range slices.Chunk(data, partBytes) {
		fields = append(fields, evtlog.F(timersField, string(part)))
	}
	fields = append(fields, evtlog.F(throughField, x.through.String()))

	records := []evtlog.Record{{ID: first, Fields: fields[:1]}}
	continues := evtlog.F(positionlog.FirstField, first.String())
	for i, field := range fields[1:] {
		records = append(records, evtlog.Record{ID: records[i].ID.Next(), Fields: []evtlog.Field{continues, field}})
	}
	return records
}

// decodeNewest returns the newest complete checkpoint in records, or an empty index. An interrupted
// append can leave an incomplete one.
func decodeNewest(records []evtlog.Record) *index {
	end := len(records)
	for i, r := range slices.Backward(records) {
		if _, continued := r.Get(positionlog.FirstField); continued {
			continue
		}
		if x, ok := decodeCheckpoint(records[i:end]); ok {
			return x
		}
		end = i
	}
	return newIndex()
}

func decodeCheckpoint(records []evtlog.Record) (x *index, ok bool) {
	var data []byte
	for i, r := range records {
		if first, _ := r.Get(positionlog.FirstField); i > 0 && first != records[0].ID.String() {
			return nil, false
		}
		part, _ := r.Get(timersField)
		data = append(data, part...)
	}
	if len(data)%timerBytes != 0 {
		return nil, false
	}
	text, _ := records[len(records)-1].Get(throughField)
	through, err := evtid.Parse(text)
	if err != nil {
		return nil, false
	}
	x = newIndex()
	x.through = through
	for encoded := range slices.Chunk(data, timerBytes) {
		id, err := evtid.FromSnowflake(binary.BigEndian.Uint64(encoded))
		if err != nil {
			return nil, false
		}
		x.set(timer{int64(binary.BigEndian.Uint64(encoded[8:])), id})
	}
	return x, true
}

// loadCheckpoint returns an empty index if the stream has no usable checkpoint.
func loadCheckpoint(ctx context.Context, a archive.Archive, stream evtlog.StreamName) (*index, error) {
	last, err := a.Watermark(ctx, stream.Deadlines())
	if err != nil {
		return nil, err
	}
	var records []evtlog.Record
	for r, err := range tier.SkipGaps(ctx, a, stream.Deadlines(), archive.Range{AtLeast: last}) {
		if err != nil {
			return nil, err
		}
		records = append(records, r)
	}
	return decodeNewest(records), nil
}

// saveCheckpoint stores a checkpoint, and drops the older ones.
func saveCheckpoint(ctx context.Context, a archive.Archive, stream evtlog.StreamName, x *index) error {
	prev, err := a.Watermark(ctx, stream.Deadlines())
	if err != nil {
		return err
	}
	records := encodeCheckpoint(x, evtid.Later(prev.Next(), x.through))
	_, err = a.Append(ctx, stream.Deadlines(), prev, records)
	if errors.Is(err, archive.ErrConflict) { // another process has just stored a checkpoint
		return nil
	}
	if err != nil {
		return err
	}
	if prev.IsZero() {
		return nil
	}
	return a.Drop(ctx, stream.Deadlines(), archive.Floor{Deleted: prev})
}
