package adminapi

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/admin/backup"
	"github.com/evtlog/evtlog/internal/admin/operation"
	"github.com/evtlog/evtlog/internal/storage/filestore"
	"github.com/evtlog/evtlog/runtime"
)

// BackupPath is the path of [API.ServeBackup].
const BackupPath = "/backup.tar"

// BackupTimeout is how long a client may take to accept one chunk of a backup.
const BackupTimeout = time.Minute

const (
	// flushTimeout limits the search for the newest records before a backup, and then the archiving of each stream.
	flushTimeout = 30 * time.Second
	// flushSlots is the number of streams that a backup archives concurrently. A slow stream gives
	// up its slot after flushSlotTimeout and continues, so 1,000 stuck streams delay a backup by
	// only about a minute.
	flushSlots       = 32
	flushSlotTimeout = time.Second
)

// ServeBackup responds with a tar backup of the streams that permission may access. It first archives
// all records that were acknowledged before the request. If that fails for a stream, the backup is
// still sent and lists what is missing. The caller must check that the client may fetch backups.
func (a *API) ServeBackup(w http.ResponseWriter, r *http.Request, permission operation.Permission) {
	file := filestore.Of(a.cfg.Local)
	if file == nil {
		http.Error(w, `this server has no archive file; back up archive nodes with "evtlog backup --nodes"`, http.StatusNotFound)
		return
	}
	if err := a.checkBucketOfBackup(file, permission); err != nil {
		http.Error(w, err.Error(), http.StatusConflict)
		return
	}
	omissions := a.flush(r.Context(), file, permission)
	if len(omissions) > 0 { // a backup is most needed while something is broken
		a.cfg.Logger.Warn("backup is missing acknowledged records", "streams", omissions)
	}
	w.Header().Set("Content-Type", "application/x-tar")
	w.Header().Set("Cache-Control", "no-store")
	_ = http.NewResponseController(w).Flush() // or an early failure would look like a lost connection
	hidden := func(name evtlog.StreamName) bool { return !a.exposes(permission, name) }
	if err := backup.Write(r.Context(), w, file, backup.Contents{Bucket: a.cfg.Bucket, S3: a.cfg.S3, Omit: hidden, Warnings: omissions}); err != nil {
		a.cfg.Logger.Error("backup failed", "err", err)
		panic(http.ErrAbortHandler) // or the reply would look complete
	}
}

// checkBucketOfBackup returns an error if a stream has records in a bucket but no bucket is
// configured. The server checks this at startup, but only for the streams that it serves.
func (a *API) checkBucketOfBackup(file *filestore.Store, permission operation.Permission) error {
	if a.cfg.Bucket != "" {
		return nil
	}
	streams, err := file.Streams()
	for _, stream := range streams {
		if stream.Floor.NeedsBucket() && a.exposes(permission, stream.Name) {
			return fmt.Errorf("cannot back up %s: its records up to %s are in a bucket that is not configured; set archive.bucket", stream.Name, stream.Floor.Dropped)
		}
	}
	return err
}

// flush archives the current records, dead letters and group positions of the streams that permission
// may access. It returns a message for each stream that could not be archived completely.
func (a *API) flush(ctx context.Context, file *filestore.Store, permission operation.Permission) (omissions []string) {
	streams, omissions := a.findEnds(ctx, file, permission)
	external, warnings := a.externalStreams(permission)
	omissions = append(omissions, warnings...)
	for i, cause := range a.flushStreams(ctx, file, streams) {
		if slices.Contains(external, streams[i].name) {
			continue
		}
		err := streams[i].checkArchived(ctx, file)
		switch {
		case err != nil && cause != nil:
			omissions = append(omissions, fmt.Sprintf("%v: %v", err, cause))
		case err != nil:
			omissions = append(omissions, err.Error())
		case cause != nil:
			a.cfg.Logger.Warn("backup may be missing the latest group positions", "stream", streams[i].name, "err", cause)
		}
	}
	return omissions
}

// externalStreams returns the streams that a program stores outside the data directory's archive,
// with a warning for each. The warnings name only the streams that permission may access.
func (a *API) externalStreams(permission operation.Permission) (names []evtlog.StreamName, warnings []string) {
	if a.cfg.Directory == nil {
		return nil, nil
	}
	streams, err := a.cfg.Directory.ExternalStreams()
	if err != nil {
		return nil, []string{fmt.Sprintf("cannot list the streams that are stored in separate archives: %v", err)}
	}
	for _, stream := range streams {
		if a.exposes(permission, stream.Name) {
			names = append(names, stream.Name)
			warnings = append(warnings, stream.BackupWarning())
		}
	}
	if len(names) < len(streams) {
		warnings = append(warnings, "streams that are stored in separate archives are not included; use --data or an admin token to see their names")
	}
	return names, warnings
}

// flushStreams flushes several streams at a time, and returns the result for each one.
func (a *API) flushStreams(ctx context.Context, file *filestore.Store, streams []streamEnds) []error {
	results := make([]error, len(streams))
	slots := make(chan struct{}, flushSlots)
	var flushes sync.WaitGroup
	for i, ends := range streams {
		slots <- struct{}{}
		flushes.Go(func() {
			freeSlot := sync.OnceFunc(func() { <-slots })
			defer freeSlot()
			slow := time.AfterFunc(flushSlotTimeout, freeSlot)
			defer slow.Stop()
			results[i] = a.flushStream(ctx, file, ends)
		})
	}
	flushes.Wait()
	return results
}

// streamEnds records where a stream and its dead-letter streams ended in Redis when a backup began.
type streamEnds struct {
	name    evtlog.StreamName
	records runtime.StreamInfo
	// deadLetters begins with the stream's own dead-letter stream, which is followed by the nested ones.
	deadLetters []runtime.StreamInfo
}

// checkArchived returns an error unless file contains the records up to all ends in e.
func (e streamEnds) checkArchived(ctx context.Context, file *filestore.Store) error {
	name := e.name
	for _, info := range append([]runtime.StreamInfo{e.records}, e.deadLetters...) {
		if err := checkArchivedThrough(ctx, file, name, evtid.Later(info.Newest, info.Archived)); err != nil {
			return err
		}
		name = name.Dead()
	}
	return nil
}

func readDeadLetterEnds(ctx context.Context, stream *runtime.Stream) (ends []runtime.StreamInfo, err error) {
	for dead, err := range stream.Admin().DeadStreams(ctx) {
		if err != nil {
			return nil, err
		}
		info, err := dead.Admin().Info(ctx)
		if err != nil {
			return nil, err
		}
		ends = append(ends, info)
	}
	return ends, nil
}

func checkArchivedThrough(ctx context.Context, file *filestore.Store, name evtlog.StreamName, end evtid.ID) error {
	w, err := file.Watermark(ctx, name)
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	if w.Less(end) {
		return fmt.Errorf("%s: some records up to %s are not archived", name, end)
	}
	return nil
}

// findEnds returns the current ends of the streams to back up, and messages about streams that were
// omitted or could not be read.
func (a *API) findEnds(ctx context.Context, file *filestore.Store, permission operation.Permission) (streams []streamEnds, unknown []string) {
	ctx, cancel := context.WithTimeout(ctx, flushTimeout)
	defer cancel()
	names, err := a.streamsOfBackup(ctx, file)
	if err != nil {
		unknown = append(unknown, fmt.Sprintf("cannot list all streams: %v", err))
	}
	sys := a.newSystem(operation.Remove)
	defer func() { _ = sys.Close(ctx) }()              // nothing was written
	external, _ := a.externalStreams(operation.Remove) // they have their own warnings
	unarchived, err := sys.NeverArchived(ctx, func(name evtlog.StreamName) bool {
		root := backup.Root(name)
		_, listed := slices.BinarySearch(names, root)
		return listed || slices.Contains(external, root) || a.archives(root) // the stream may have been created just now
	})
	if err != nil {
		unknown = append(unknown, fmt.Sprintf("cannot look for streams that exist only in Redis: %v", err))
	}
	stored := len(names) + len(unarchived)
	isHidden := func(name evtlog.StreamName) bool { return !a.exposes(permission, name) }
	names, unarchived = slices.DeleteFunc(names, isHidden), slices.DeleteFunc(unarchived, isHidden)
	for _, name := range unarchived {
		unknown = append(unknown, operation.NeverArchivedWarning(name))
	}
	if len(names)+len(unarchived) < stored {
		unknown = append(unknown, "the backup omits streams that this server does not serve; to include them, use --data DIR instead of --server, or set http.tokens and use an admin token")
	}
	for _, name := range names {
		ends := streamEnds{name: name}
		err := sys.Visit(ctx, name, func(stream *runtime.Stream) (err error) {
			ends.records, err = stream.Admin().Info(ctx)
			if err != nil {
				return err
			}
			ends.deadLetters, err = readDeadLetterEnds(ctx, stream)
			return err
		})
		if err != nil {
			unknown = append(unknown, fmt.Sprintf("%s: cannot determine the newest record: %v", name, err))
			continue
		}
		streams = append(streams, ends)
	}
	return streams, unknown
}

// streamsOfBackup returns the streams whose records belong in the file: those that the file contains, and those
// that this process archives. With an error it returns the streams that it has found.
func (a *API) streamsOfBackup(ctx context.Context, file *filestore.Store) ([]evtlog.StreamName, error) {
	var names []evtlog.StreamName
	var redisErr error
	if a.cfg.Catalog != nil {
		names, redisErr = a.cfg.Catalog.List(ctx)
	}
	for _, stream := range a.cfg.Runtime.Streams() {
		names = append(names, stream.Name())
	}
	names = slices.DeleteFunc(names, func(name evtlog.StreamName) bool { return !a.archives(name) })
	archived, err := file.Streams()
	for _, stream := range archived {
		if stream.Floor.HasRecords(stream.Watermark) {
			names = append(names, stream.Name)
		}
	}
	return backup.Names(names), errors.Join(redisErr, err)
}

// archives reports whether this process archives a stream.
func (a *API) archives(name evtlog.StreamName) bool {
	if a.cfg.Catalog != nil {
		return a.cfg.Catalog.Archives(name)
	}
	stream := a.cfg.Runtime.Stream(name)
	return stream != nil && !stream.Admin().ReadOnly()
}

// ownStream returns the process's handle of an existing stream, or nil.
func (a *API) ownStream(ctx context.Context, name evtlog.StreamName) (*runtime.Stream, error) {
	if a.cfg.Catalog != nil {
		return a.cfg.Catalog.Open(ctx, name, false)
	}
	return a.cfg.Runtime.Stream(name), nil
}

// flushStream archives a stream up to ends. If this process does not archive the stream,
// flushStream only checks that nothing is missing.
func (a *API) flushStream(ctx context.Context, file *filestore.Store, ends streamEnds) error {
	ctx, cancel := context.WithTimeout(ctx, flushTimeout)
	defer cancel()
	w, err := file.Watermark(ctx, ends.name)
	if err != nil {
		return err
	}
	if w.Less(ends.records.Archived) { // no wait would help
		return errors.New(`the archive is behind the watermark stored in Redis; run "evtlog doctor"`)
	}
	if a.archives(ends.name) {
		stream, err := a.ownStream(ctx, ends.name)
		if err != nil {
			return err
		}
		if stream == nil {
			return nil
		}
		return ends.archive(ctx, stream)
	}
	if ends.checkArchived(ctx, file) == nil {
		return nil
	}
	return errors.New("this process does not archive the stream; serve it without read_only, or open it without ReadOnly")
}

// archive archives the records, the dead letters and the positions of an open stream.
func (e streamEnds) archive(ctx context.Context, stream *runtime.Stream) error {
	if !e.records.Newest.IsZero() { // unlike ArchiveAndTrim, this waits out a short failure
		err := stream.WaitArchived(ctx, e.records.Newest)
		if err != nil && !errors.Is(err, evtlog.ErrNotArchived) { // the record may have been erased meanwhile
			return err
		}
	}
	return errors.Join(stream.Dead().ArchiveAndTrim(ctx), stream.ArchiveAndTrim(ctx))
}
