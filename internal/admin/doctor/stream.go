package doctor

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/timearg"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/runtime"
)

// checkAdoption reports what evtlog would change on an adopted stream, which is an existing Redis
// stream that other clients use. It reads the whole stream to verify that every record can be
// archived.
func checkAdoption(ctx context.Context, log *redislog.Log) []Diagnosis {
	info, infoErr := log.Info(ctx)
	trimmed, trimErr := log.Trimmed(ctx)
	groups, groupErr := log.Groups().List(ctx)
	if errors.Join(infoErr, trimErr, groupErr) != nil {
		return nil // checkStream reports Redis errors
	}
	if !info.Exists {
		return nil
	}
	name := log.Stream()
	list := []Diagnosis{
		{Check: "adds", State: OK, Detail: fmt.Sprintf("evtlog adds the Redis keys %s*, %s* and {emq}:*, and the empty group evtlog:epoch, and leaves your producers, records and groups unchanged", name.Prefix(), name.Dead().Key())},
		{Check: "trims", State: OK, Detail: "evtlog trims only for retention, expiry or erasure, after which other Redis clients cannot read the trimmed records"},
	}
	for _, g := range groups {
		if !g.HasCatchUp {
			list = append(list, Diagnosis{Check: "trims", State: OK, Detail: fmt.Sprintf("evtlog trims only records that group %q has read and acknowledged", g.Name)})
		}
	}
	if removed := info.EntriesAdded - info.Length; removed > 0 && trimmed.IsZero() {
		list = append(list, Diagnosis{
			Check: "trims", State: Warning, Next: useRetention,
			Detail: fmt.Sprintf("another Redis client has removed %d records, and may remove new records before they are archived", removed),
		})
	}
	return append(list, diagnoseArchivable(log.Unarchivable(ctx, evtid.Max)))
}

func diagnoseArchivable(held *redislog.HeldError, err error) Diagnosis {
	const check = "archives"
	switch {
	case err != nil:
		return Diagnosis{Check: check, State: Unknown, Detail: err.Error()}
	case held != nil:
		return failed(check, held.Error(), "")
	}
	return Diagnosis{Check: check, State: OK, Detail: "every record can be archived"}
}

const (
	// maxPendingScanned limits how many pending records of a group are searched for failures.
	maxPendingScanned = 1000
	// stuckRecordAge is the lag at which the report starts to name a group's oldest unfinished
	// record.
	stuckRecordAge = time.Minute
)

// pendingFacts summarizes the pending records that can explain why a group is stuck. A zero ID in
// oldest or failed means that no such record was found.
type pendingFacts struct {
	// oldest is the record of [runtime.Lag.Oldest], and failed the first record whose handler has returned an error.
	oldest, failed runtime.PendingRecord
	// blockedCount is the number of records that wait behind failed, and otherFailures the number
	// of further failed records.
	blockedCount, otherFailures int
	// partial is true if the group has more than maxPendingScanned pending records.
	partial bool
}

func readPending(ctx context.Context, g *runtime.Group, lag runtime.Lag) (f pendingFacts, _ error) {
	if lag.Records == 0 {
		return f, nil
	}
	read := 0
	for p, err := range g.Pending(ctx) {
		if err != nil {
			return f, err
		}
		if read == maxPendingScanned {
			f.partial = true
			break
		}
		read++
		f.add(p, lag.Oldest)
	}
	return f, nil
}

func (f *pendingFacts) add(p runtime.PendingRecord, oldest evtlog.ID) {
	if p.ID == oldest {
		f.oldest = p
	}
	switch {
	case !p.FailedAt.IsZero() && f.failed.ID.IsZero():
		f.failed = p
	case !p.FailedAt.IsZero():
		f.otherFailures++
	case !p.Behind.IsZero() && p.Behind == f.failed.ID:
		f.blockedCount++
	}
}

// addStuckRecord adds the record that blocks a group to the diagnosis d. An old record that has not
// failed causes no warning, because the group may be working through a backlog.
func addStuckRecord(d Diagnosis, stream string, lag runtime.Lag, f pendingFacts) Diagnosis {
	switch {
	case !f.failed.ID.IsZero():
		d.State = Warning
		d.Detail += ", " + f.describeFailed()
		d.Next = fmt.Sprintf(`run "evtlog pending list %[1]s --group %[2]s" for details, run "evtlog pending retry %[1]s %[2]s %[3]s" to try again now, `+
			`or run "evtlog pending dead-letter %[1]s %[2]s %[3]s --yes" to skip the record`, stream, lag.Group, f.failed.ID)
	case lag.Paused:
		d.Detail += ", the group is paused"
	case lag.Behind < stuckRecordAge:
	case f.oldest.ID.IsZero():
		d.Detail += fmt.Sprintf(", the next record is %s", lag.Oldest)
	default:
		d.Detail += fmt.Sprintf(", consumer %s has not finished %s", f.oldest.Member, recordAndKey(f.oldest))
	}
	return d
}

func (f pendingFacts) describeFailed() string {
	p, atLeast := f.failed, ""
	if f.partial {
		atLeast = "at least "
	}
	text := fmt.Sprintf("%s is stuck at attempt %d: %q, next attempt at %sZ", recordAndKey(p), p.Attempts, p.LastError, p.NextTry.UTC().Format(timearg.Layout))
	if f.blockedCount > 0 {
		text += fmt.Sprintf(", records blocked behind it: %s%d", atLeast, f.blockedCount)
	}
	if f.otherFailures > 0 {
		text += fmt.Sprintf(", other failed records: %s%d", atLeast, f.otherFailures)
	}
	return text
}

func recordAndKey(p runtime.PendingRecord) string {
	if p.Key() == "" {
		return "record " + p.ID.String()
	}
	return fmt.Sprintf("record %s (key %q)", p.ID, p.Key())
}

// checkBucket probes the bucket. If the probe fails, the streams are checked without the bucket.
func (s Subject) checkBucket(ctx context.Context) []Diagnosis {
	if s.Bucket == nil {
		return nil
	}
	if s.BucketReadOnly {
		return []Diagnosis{{Check: "bucket", State: OK, Detail: s.BucketName + " is open read-only (write access is tested only while a server runs on the data directory)"}}
	}
	if err := s.Bucket.Check(ctx); err != nil {
		if s.Archive != nil {
			s.Archive = s.Local
		}
		return []Diagnosis{failedWith("bucket", err)}
	}
	return []Diagnosis{{Check: "bucket", State: OK, Detail: s.BucketName + " is writable and supports conditional writes"}}
}

// checkUploads verifies that the bucket reaches the records that the archive has dropped, and is
// not ahead of the archive.
func checkUploads(ctx context.Context, s *runtime.Stream, arch archive.Archive) ([]Diagnosis, error) {
	if arch == nil {
		return nil, nil
	}
	// Read the floor, the bucket and the watermark in this order, so that a concurrent upload
	// cannot make them look inconsistent.
	f, err := arch.Floor(ctx, s.Name())
	if err != nil {
		return nil, err
	}
	usage, err := s.Admin().Bucket(ctx)
	if err != nil {
		return nil, err
	}
	watermark, err := s.Admin().Watermark(ctx)
	if err != nil {
		return nil, err
	}
	return diagnoseUploads("bucket "+s.Name().String(), f, usage, watermark), nil
}

func diagnoseUploads(check string, f archive.Floor, usage archive.BucketUsage, watermark evtlog.ID) (list []Diagnosis) {
	if len(f.Lost) > 0 {
		var gaps []string
		for _, gap := range f.Lost {
			gaps = append(gaps, fmt.Sprintf("after %s up to %s", idAndTime(gap.First.Prev()), idAndTime(gap.Last)))
		}
		list = append(list, Diagnosis{Check: check, State: Warning, Detail: "a restore or repair could not recover the records " + strings.Join(gaps, ", and "), Next: "resume readers after the missing records"})
	}
	switch dropped := f.NeedsBucket(); {
	case dropped && usage.Location == "":
		return append(list, Diagnosis{Check: check, State: Unknown, Detail: "the records up to " + idAndTime(f.Dropped) + " are in a bucket", Next: "add --bucket to check these records"})
	case dropped && usage.Last.Less(f.Dropped):
		return append(list, failed(check, fmt.Sprintf("the bucket is missing records: it ends at %q, but the archive has moved records up to %s to a bucket", usage.Last, f.Dropped), "specify the correct bucket"))
	case watermark.Less(usage.Last):
		return append(list, failed(check, fmt.Sprintf("the archive is older than the bucket: the archive ends at %q and the bucket at %s", watermark, usage.Last), `run "evtlog restore"`))
	case usage.Objects > 0:
		return append(list, Diagnosis{Check: check, State: OK, Detail: fmt.Sprintf("%d bytes in %s, up to %s, %s behind the archive", usage.Bytes, quantity(usage.Objects, "object"), idAndTime(usage.Last), watermark.Time().Sub(usage.Last.Time()))})
	case usage.Location != "" && !watermark.IsZero():
		return append(list, Diagnosis{Check: check, State: Warning, Detail: "no records have been uploaded yet", Next: "wait for the next upload (upload_every), or check that the archiving process uses this bucket"})
	}
	return list
}
