package main

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/runtime"
)

// checkBucket probes the bucket. If it works, it returns the archive with the bucket below it.
// local may be nil, and then so is the result.
func (f *doctorFlags) checkBucket(ctx context.Context, local archive.Archive) ([]diagnosis, archive.Archive) {
	if f.join.bucket == "" {
		return nil, local
	}
	store, err := f.join.withBucket(local)
	if err == nil {
		err = store.(*history.Archive).Check(ctx)
	}
	if err != nil {
		return []diagnosis{{Check: "bucket", State: stateFailed, Detail: err.Error(), err: err}}, local
	}
	works := []diagnosis{{Check: "bucket", State: stateOK, Detail: f.join.bucket + " can be written, and has conditional writes"}}
	if local == nil {
		return works, nil
	}
	return works, store
}

// checkHistory compares the floor of a stream with its bucket.
func checkHistory(ctx context.Context, s *runtime.Stream, arch archive.Archive) ([]diagnosis, error) {
	if arch == nil {
		return nil, nil
	}
	// In this order, so that an upload meanwhile looks like no fault.
	f, floorErr := arch.Floor(ctx, s.Name())
	u, bucketErr := s.Admin().Bucket(ctx)
	w, err := s.Admin().Watermark(ctx)
	if err := cmp.Or(floorErr, bucketErr, err); err != nil {
		return nil, err
	}
	return judgeHistory("history "+s.Name().String(), f, u, w), nil
}

func judgeHistory(check string, f archive.Floor, u archive.BucketUsage, w evtlog.ID) (list []diagnosis) {
	if len(f.Lost) > 0 {
		list = append(list, diagnosis{Check: check, State: stateWarning, Detail: "a restore lacked the records " + strings.Join(each(f.Lost, describeGap), ", and "), Next: "let readers continue after them"})
	}
	switch dropped := f.Deleted.Less(f.Dropped); {
	case dropped && u.Location == "":
		return append(list, diagnosis{Check: check, State: stateUnknown, Detail: "the records up to " + idAndTime(f.Dropped) + " are in a bucket", Next: "check it with --bucket"})
	case dropped && u.Last.Less(f.Dropped):
		return append(list, failed(check, fmt.Sprintf("the bucket ends at %q, but the archive has dropped the records up to %s", u.Last, f.Dropped), "name the right bucket"))
	case w.Less(u.Last):
		return append(list, failed(check, fmt.Sprintf("the archive ends at %q, and the bucket at %s", w, u.Last), "run evtlog restore"))
	case u.Objects > 0:
		return append(list, diagnosis{Check: check, State: stateOK, Detail: fmt.Sprintf("%d bytes in %d objects, up to %s, %s behind the archive", u.Bytes, u.Objects, idAndTime(u.Last), w.Time().Sub(u.Last.Time()))})
	case u.Location != "" && !w.IsZero():
		return append(list, diagnosis{Check: check, State: stateWarning, Detail: "nothing is uploaded", Next: "wait for upload_every, or give the writer this bucket"})
	}
	return list
}
