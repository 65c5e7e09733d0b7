package logfile

import (
	"cmp"
	"context"
	"errors"
	"io"
	"math"
	"os"
	"path/filepath"
	"runtime"
	"time"

	"go.etcd.io/bbolt"
)

// endOfTime is later than every entry, whichever clock has stamped it.
var endOfTime = time.Unix(0, math.MaxInt64)

// CompactSize estimates the size of the file after Compact. It changes nothing.
func (v *Volume) CompactSize() (size int64, err error) {
	p := &sweepPlan{sweepPosition: new(sweepPosition), before: endOfTime, applied: v.State().Sequence, budget: math.MaxInt64}
	err = v.view(func(tx *bbolt.Tx) error {
		size = tx.Size()
		return p.choose(tx)
	})
	return size - v.freeBytes() - p.freed, err
}

// Compact sweeps entries of any age, copies the other rows to a new file, verifies that and
// renames it over the old one. Then it closes the volume, which must not be in use. After an error
// or a crash the path has a complete archive. The copied bytes are also written to progress.
func (v *Volume) Compact(ctx context.Context, progress io.Writer) error {
	path, err := filepath.EvalSymlinks(v.path)
	for more := true; more && err == nil; {
		more, err = v.sweepStep(ctx, endOfTime)
	}
	if err != nil {
		return err
	}
	temporary := path + ".compact"
	defer func() { _ = os.Remove(temporary) }()
	if err := v.copyTo(ctx, temporary, progress); err != nil {
		return cmp.Or(ctx.Err(), err)
	}
	if runtime.GOOS == "windows" { // it cannot replace an open file; elsewhere the lock must last
		_ = v.Close()
	}
	return errors.Join(Rename(temporary, path), v.Close())
}

func (v *Volume) copyTo(ctx context.Context, path string, progress io.Writer) (err error) {
	s, err := v.Snapshot()
	if err != nil {
		return err
	}
	defer s.Close()
	defer context.AfterFunc(ctx, func() { _ = s.Close() })()
	to, err := Load(path, io.TeeReader(s, progress))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, to.Close()) }()
	// A node has confirmed the entries that it has not applied yet, so it must keep them.
	for sequence := s.State.Sequence + 1; sequence <= v.Last(); sequence++ {
		e, err := v.Entry(sequence)
		if err == nil {
			err = to.Store([]Entry{e})
		}
		if err != nil {
			return err
		}
	}
	_, err = to.Verify(ctx)
	return err
}
