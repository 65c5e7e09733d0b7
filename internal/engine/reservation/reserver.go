package reservation

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	mathrand "math/rand/v2"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/positionlog"
)

// dropInterval is the number of writes after which the outdated tables are dropped from the archive.
const dropInterval = 16

// A Reserver reserves the IDs of one publisher. It is not safe for concurrent use.
type Reserver struct {
	archive archive.Archive
	stream  evtlog.StreamName
	owner   string
}

// New returns a Reserver for a stream. It performs no I/O.
func New(a archive.Archive, stream evtlog.StreamName) *Reserver {
	return &Reserver{archive: a, stream: stream, owner: rand.Text()}
}

// Reserve returns a range that no other Reserver has received or will receive. The range begins at the
// Unix millisecond from, or at the timestamp of the stream's watermark if that is later. It has the
// preferred writer number if possible. After an error, the caller may call Reserve again.
func (r *Reserver) Reserve(ctx context.Context, preferred int, from int64) (granted Range, err error) {
	err = r.update(ctx, func(t table) (bool, error) {
		// The watermark is read after the table, so it is above every reservation that has been pruned.
		watermark, err := r.archive.Watermark(ctx, r.stream)
		if err != nil {
			return false, err
		}
		t.prune(watermark.UnixMilli())
		from = max(from, watermark.UnixMilli())
		// A random number is unlikely to be one that Redis has leased to a process without the archive.
		for _, number := range append([]int{preferred}, mathrand.Perm(evtid.MaxNode+1)...) {
			granted = Range{Number: number, First: from, Last: from + length.Milliseconds()}
			reserved := t.reserve(r.owner, granted)
			if reserved {
				return true, nil
			}
		}
		return false, fmt.Errorf("all %d writer numbers belong to running or recently crashed processes; let fewer processes append", evtid.MaxNode)
	})
	return granted, err
}

// Release gives up the reserved timestamps after that of lastUsed, so that the next process can have the
// same writer number. Even if Release fails, the caller must call Reserve before it generates another ID.
func (r *Reserver) Release(ctx context.Context, lastUsed evtid.ID) error {
	return r.update(ctx, func(t table) (bool, error) { return t.release(r.owner, lastUsed), nil })
}

// update applies change to the newest table, and starts over if another process writes first.
func (r *Reserver) update(ctx context.Context, change func(table) (changed bool, err error)) error {
	for {
		t, version, err := r.read(ctx)
		if err != nil {
			return err
		}
		changed, err := change(t)
		if err != nil {
			return err
		}
		if !changed {
			return nil
		}
		err = r.write(ctx, version, t)
		if !errors.Is(err, archive.ErrConflict) {
			return err
		}
	}
}

// read returns the newest table, and the ID of its record.
func (r *Reserver) read(ctx context.Context) (t table, version evtid.ID, err error) {
	t = table{}
	version, err = r.archive.Watermark(ctx, r.stream.Writers())
	if err != nil {
		return nil, version, err
	}
	if version.IsZero() {
		return t, version, nil
	}
	records, err := positionlog.Read(ctx, r.archive, r.stream.Writers(), version)
	if errors.Is(err, evtlog.ErrGap) {
		// Either the stream was deleted, or a newer table exists and the write will conflict.
		return t, version, nil
	}
	if err != nil {
		return nil, version, err
	}
	err = records[0].Unmarshal(&t)
	return t, version, err
}

// write stores t as the successor of version. The IDs of the tables are consecutive, and depend on no clock.
func (r *Reserver) write(ctx context.Context, version evtid.ID, t table) error {
	text, err := json.Marshal(t)
	if err != nil {
		return err
	}
	record := evtlog.Record{ID: version.Next(), Fields: []evtlog.Field{evtlog.F("data", string(text))}}
	if _, err := r.archive.Append(ctx, r.stream.Writers(), version, []evtlog.Record{record}); err != nil {
		return err
	}
	if record.ID.Seq()%dropInterval == dropInterval-1 {
		_ = r.archive.Drop(ctx, r.stream.Writers(), archive.Floor{Deleted: version}) // otherwise the next drop removes them
	}
	return nil
}
