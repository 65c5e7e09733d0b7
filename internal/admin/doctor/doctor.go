// Package doctor implements "evtlog doctor", which checks Redis, streams, consumer groups, the
// archive and the bucket.
//
// Functions named check... gather facts, and functions named diagnose... turn the facts into a
// [Diagnosis] without I/O. A failed check does not stop the checks that are independent of it.
package doctor

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/archive/replica/client"
	"github.com/evtlog/evtlog/internal/admin/operation"
	"github.com/evtlog/evtlog/internal/codec/redact"
	"github.com/evtlog/evtlog/internal/redis/redislog"
	"github.com/evtlog/evtlog/internal/storage/filestore"
	"github.com/evtlog/evtlog/runtime"
)

// Subject is the deployment that a [Checkup] examines. Only System is required.
type Subject struct {
	*operation.System
	// Redis holds the connection settings that the System's runtime uses.
	Redis runtime.Redis
	// Local is the archive without its bucket: either the archive file at the path File, or a
	// client for the addresses in Nodes. OpenErr is set if the archive could not be opened.
	Local   archive.Archive
	File    string
	Nodes   []string
	OpenErr error
	// Bucket gives access to the bucket, and BucketName is its URL or path.
	Bucket     *history.Archive
	BucketName string
	// S3 is required if the bucket is in S3.
	S3 archive.S3Opener
	// BucketReadOnly skips the test write, because the bucket may be part of a backup.
	BucketReadOnly bool
}

// Checkup runs all checks. It is an [operation.Request].
type Checkup struct {
	// Stream is the only stream to check, or "" for all.
	Stream evtlog.StreamName
	// Timeout limits all checks together. It must be positive.
	Timeout time.Duration
}

// Needs implements [operation.Request]. Read permission is not enough, because a checkup writes a
// test object to the bucket and reveals addresses and paths.
func (Checkup) Needs() operation.Permission { return operation.Change }

// Run returns one diagnosis per check. The error wraps the errors of all failed checks. If the
// archive or the bucket is unavailable, Run removes it from subject.System and checks the streams
// without it.
func (c Checkup) Run(ctx context.Context, subject Subject) ([]Diagnosis, error) {
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	stores := subject.checkArchive(ctx)
	stores = append(stores, subject.checkBucket(ctx)...)
	list := append(c.checkRedis(ctx, subject), stores...)
	if subject.Served != nil {
		list = append(list, diagnoseHealth(subject.Served.Health(), c.Stream)...)
	}
	list = append(list, c.checkDamage(ctx, subject)...)
	var errs []error
	for i, d := range list {
		list[i].Detail, list[i].Next = redact.URLs(d.Detail), redact.URLs(d.Next)
		if d.State == Failed {
			errs = append(errs, d.Err)
		}
	}
	if len(errs) > 0 {
		return list, &failedChecksError{total: len(list), errs: errs}
	}
	return list, nil
}

// failedChecksError summarizes the failed checks. The details are in their diagnoses.
type failedChecksError struct {
	total int
	errs  []error
}

// Error implements error.
func (e *failedChecksError) Error() string {
	return fmt.Sprintf("%d of %d checks failed", len(e.errs), e.total)
}

// Unwrap returns the errors of the failed checks.
func (e *failedChecksError) Unwrap() []error { return e.errs }

// checkRedis checks Redis and its streams.
func (c Checkup) checkRedis(ctx context.Context, subject Subject) []Diagnosis {
	rt, err := subject.Runtime(ctx)
	if err != nil {
		return diagnoseOpen("", err)
	}
	redis, err := redislog.Open(ctx, redislog.Config(subject.Redis))
	if err != nil {
		return diagnoseOpen("", err)
	}
	defer redis.Close()
	list := diagnoseOpen(redis.Addr(), nil)
	if subject.Redis.URL == redislog.InProcessURL {
		list = append(list, Diagnosis{Check: "persistence", State: OK, Detail: "appends wait for the archive (streams with batch durability can lose unarchived records in a crash)"})
		list = append(list, checkMemory(ctx, redis, rt.Health()))
	} else {
		list = append(list, checkServers(ctx, redis)...)
	}
	list = append(list, c.checkStreams(ctx, subject, rt, redis)...)
	if c.Stream != "" && c.Stream.Adopted() && subject.CanAccess(c.Stream) {
		list = append(list, checkAdoption(ctx, redis.Log(c.Stream))...)
	}
	return list
}

// checkArchive checks the archive file, or each node of a replicated archive.
func (s Subject) checkArchive(ctx context.Context) []Diagnosis {
	switch file := filestore.Of(s.Local); {
	case file != nil && s.OpenErr == nil:
		return []Diagnosis{diagnoseFile(file.Path(), file.Err())}
	case s.File != "":
		return []Diagnosis{diagnoseFile(s.File, s.OpenErr)}
	case s.OpenErr != nil:
		return []Diagnosis{failedWith("archive", s.OpenErr)}
	}
	cluster, ok := s.Local.(*client.Client)
	if !ok {
		return nil
	}
	nodes := make([]node, len(s.Nodes))
	for i, address := range s.Nodes {
		nodes[i].address = address
		nodes[i].status, nodes[i].err = cluster.Status(ctx, address)
	}
	if !slices.ContainsFunc(nodes, func(n node) bool { return n.err == nil }) {
		s.Archive = nil // the streams are checked without the archive
	}
	return diagnoseNodes(nodes)
}

// checkServers checks Redis, or each master of a cluster.
func checkServers(ctx context.Context, redis *redislog.Client) (list []Diagnosis) {
	servers, err := redis.Servers(ctx)
	if err != nil {
		return []Diagnosis{{Check: "settings", State: Failed, Detail: err.Error(), Err: err}}
	}
	for _, info := range servers {
		found := diagnoseServer(info)
		if ahead, err := redis.Clock(ctx, info.Addr); err != nil {
			found = append(found, Diagnosis{Check: "clock", State: Unknown, Detail: err.Error()})
		} else {
			found = append(found, diagnoseClock(ahead))
		}
		for i := range found {
			if len(servers) > 1 {
				found[i].Detail = info.Addr + ": " + found[i].Detail
			}
		}
		list = append(list, found...)
	}
	return list
}

// checkStreams checks c.Stream and its dead-letter stream, or all streams if c.Stream is empty.
func (c Checkup) checkStreams(ctx context.Context, subject Subject, rt *runtime.Runtime, redis *redislog.Client) (list []Diagnosis) {
	sys := subject.System
	faults := recoveryFaults(rt.Health())
	names, err := c.streams(ctx, sys, rt)
	if err != nil {
		return []Diagnosis{failedWith("streams", err)}
	}
	for _, name := range names {
		err := sys.Visit(ctx, name, func(s *runtime.Stream) error {
			found, err := subject.checkUnlessWaiting(ctx, s, faults[name], name == c.Stream)
			list = append(list, found...)
			if err != nil {
				return err
			}
			if subject.Redis.URL != redislog.InProcessURL { // otherwise diagnoseHealth covers the only process
				list = append(list, checkEntities(ctx, redis.Log(name))...)
			}
			found, err = checkUploads(ctx, s, sys.Archive)
			list = append(list, found...)
			return err
		})
		if err != nil {
			list = append(list, failedWith("stream "+string(name), err))
		}
	}
	if len(list) == 0 {
		list = append(list, Diagnosis{Check: "streams", State: OK, Detail: "no streams found"})
	}
	return list
}

// streams returns the streams to check. Without c.Stream, the result includes streams that exist
// only in the archive, because Redis may have lost them.
func (c Checkup) streams(ctx context.Context, sys *operation.System, rt *runtime.Runtime) ([]evtlog.StreamName, error) {
	if c.Stream != "" {
		return []evtlog.StreamName{c.Stream, c.Stream.Dead()}, nil
	}
	names, err := rt.List(ctx, "")
	if err != nil {
		return nil, err
	}
	if sys.Archive != nil {
		archived, err := sys.ListArchived(ctx)
		if err != nil {
			return nil, err
		}
		for _, s := range archived {
			if s.Floor.HasRecords(s.Watermark) && !s.Name.IsInternal() {
				names = append(names, s.Name)
			}
		}
	}
	slices.Sort(names)
	return slices.DeleteFunc(slices.Compact(names), func(name evtlog.StreamName) bool { return !sys.CanAccess(name) }), nil
}

// checkStream checks one stream and its groups. Of a stream that is not in Redis, it checks only
// the dead letters, unless required is true.
func checkStream(ctx context.Context, sys *operation.System, log *runtime.Stream, required bool) ([]Diagnosis, error) {
	name := log.Name()
	f := streamFacts{name: name.String(), now: time.Now(), hasArchive: sys.Archive != nil}
	if err := sys.RestoreGroups(ctx, log); err != nil {
		return nil, err
	}
	var err error
	f.info, err = log.Admin().Info(ctx)
	if err != nil {
		return nil, err
	}
	f.openDeadLetters, f.deadLettersErr = sys.CountOpenDeadLetters(ctx, log)
	if !f.info.Exists && !required {
		return diagnoseDeadLetters(f), nil
	}
	if !f.info.Exists && !f.hasArchive {
		return nil, operation.StreamNotFound(name)
	}
	// Info reads Newest before Last, so a concurrent append can make the last record look removed.
	// Only a second call proves the removal.
	later, err := log.Admin().Info(ctx)
	if err != nil {
		return nil, err
	}
	f.publishedWatermark = later.Archived
	f.lastRemoved = later.Newest.Less(f.info.Last)
	if f.hasArchive {
		f.watermark, err = log.Admin().Watermark(ctx)
		if err != nil {
			return nil, err
		}
	}
	f.lags, err = operation.ReadLags(ctx, log)
	if err != nil {
		return nil, err
	}
	f.pending = map[string]pendingFacts{}
	for _, lag := range f.lags {
		f.pending[lag.Group], err = readPending(ctx, log.Group(lag.Group), lag)
		if err != nil {
			return diagnoseStream(f), err
		}
	}
	return diagnoseStream(f), nil
}
