package deadlines

import (
	"context"
	"encoding/binary"
	"errors"
	"maps"
	"slices"
	"strconv"
	"time"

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
	// scanSaveInterval limits how much of a scan a crash can undo.
	scanSaveInterval = time.Minute

	timersField  = "timers"
	throughField = "through"
	roundsField  = "rounds"
	scannedField = "scanned"
	timerBytes   = 16
	partBytes    = 32_768 * timerBytes

	// These values take the place of a timer's time.
	inBacklog = 0
	isKept    = -1
)

// needsCheckpoint reports whether a checkpoint is due. It requires at least as many new records as
// there are timers, which keeps the cost of checkpoints per record constant. A scan is also saved at
// intervals and at its end. age is the time since the last checkpoint.
func (x *index) needsCheckpoint(age time.Duration) bool {
	if x.scanUnsaved && (age >= scanSaveInterval || !x.scan.isRunning()) {
		return true
	}
	return x.unsaved >= max(checkpointInterval, len(x.times)+len(x.kept)+len(x.backlog.targets))
}

// isAheadOf reports whether a checkpoint leaves less work than the index in memory.
func (x *index) isAheadOf(own *index) bool {
	if x.through != own.through {
		return own.through.Less(x.through)
	}
	return x.adopted && !x.scan.isRunning() && own.scan.isRunning()
}

// encodeCheckpoint returns the records of a checkpoint, with consecutive IDs from first.
func encodeCheckpoint(x *index, first evtlog.ID) []evtlog.Record {
	data := make([]byte, 0, timerBytes*len(x.times))
	add := func(id evtlog.ID, at int64) {
		data = binary.BigEndian.AppendUint64(data, id.Snowflake())
		data = binary.BigEndian.AppendUint64(data, uint64(at))
	}
	for _, id := range slices.SortedFunc(maps.Keys(x.times), evtlog.ID.Compare) { // sorted IDs compress better
		add(id, x.times[id])
	}
	for _, t := range x.backlog.targets {
		if t.key != "" || !x.kept[t.id] { // otherwise each restart would queue a kept timer once more
			add(t.id, inBacklog)
		}
	}
	// The newest timers come first, because they are the most likely to belong to the next release.
	for _, id := range slices.Backward(slices.SortedFunc(maps.Keys(x.kept), evtlog.ID.Compare)) {
		add(id, isKept)
	}
	var fields []evtlog.Field
	for part := range slices.Chunk(data, partBytes) {
		fields = append(fields, evtlog.F(timersField, string(part)))
	}
	fields = append(fields, evtlog.F(throughField, x.through.String()))

	records := []evtlog.Record{{ID: first, Fields: fields[:1:1]}}
	continues := evtlog.F(positionlog.FirstField, first.String())
	for i, field := range fields[1:] {
		records = append(records, evtlog.Record{ID: records[i].ID.Next(), Fields: []evtlog.Field{continues, field}})
	}
	last := &records[len(records)-1]
	last.Fields = append(last.Fields, evtlog.F(VersionField, x.version),
		evtlog.F(roundsField, strconv.Itoa(x.scan.rounds)), evtlog.F(scannedField, x.scan.after.id.String()))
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
	return newIndex("")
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
	x, err := decodeProgress(records[len(records)-1])
	if err != nil {
		return nil, false
	}
	for encoded := range slices.Chunk(data, timerBytes) {
		id, err := evtid.FromSnowflake(binary.BigEndian.Uint64(encoded))
		if err != nil {
			return nil, false
		}
		at := int64(binary.BigEndian.Uint64(encoded[8:]))
		switch at {
		case isKept:
			x.kept[id] = true
			x.backlog.add(target{id: id})
		case inBacklog:
			x.backlog.add(target{id: id})
		default:
			x.set(timer{at, id})
		}
	}
	return x, true
}

// decodeProgress returns an index without timers from the last record of a checkpoint.
func decodeProgress(r evtlog.Record) (x *index, err error) {
	version, _ := r.Get(VersionField)
	x = newIndex(version)
	through, _ := r.Get(throughField)
	x.through, err = evtid.Parse(through)
	if err != nil {
		return nil, err
	}
	rounds, _ := r.Get(roundsField)
	x.scan.rounds, err = strconv.Atoi(rounds)
	if err != nil {
		return nil, err
	}
	if scanned, _ := r.Get(scannedField); scanned != "" {
		x.scan.after.id, err = evtid.Parse(scanned)
	}
	return x, err
}

// loadCheckpoint returns the index with which a version continues, which is empty if the stream has no usable checkpoint.
func loadCheckpoint(ctx context.Context, a archive.Archive, stream evtlog.StreamName, version string) (*index, error) {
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
	x := decodeNewest(records)
	x.adopted = x.version == version
	x.needsScan = !x.adopted
	x.version = version
	return x, nil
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
