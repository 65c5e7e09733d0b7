// Package backup copies an archive and its bucket while they are in use.
//
// [Plan] and [Copy.Run] copy one stream between any two stores. A restore is such a copy, and
// [Create] uses them to build a new data directory. A running server instead sends a tar stream
// with [Write], which [Unpack] turns into a data directory. docs/contributing/formats/archive-file.md describes
// the tar entries. A [Repair] copies the intact records of a damaged file or object.
//
// The bucket stores a stream's older records in Parquet objects called segments. It is always
// copied before the archive, because an archive cannot continue from a bucket that is ahead of it.
// The copy of the archive omits records that were erased, deleted or stored only in the bucket when
// the backup began. All streams and group positions in a backup end at the same instant.
//
// A stream's watermark is the ID of its newest archived record. Its floor ([archive.Floor])
// describes the old end: which records were deleted, which were dropped from the archive after
// their upload, and which were lost.
package backup

import (
	"archive/tar"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/internal/admin/datadir"
	"github.com/evtlog/evtlog/internal/storage/filestore"
	"github.com/evtlog/evtlog/internal/storage/segment"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// Names of the tar entries, in order. bucketEntry is the directory of the segments. Each of the
// commandsEntry files holds commands that rebuild the archive file. endEntry proves that the backup
// is complete, and contains the warnings.
const (
	bucketEntry   = "history/"
	commandsEntry = "commands"
	endEntry      = "end"
)

const (
	// commandsEntryBytes is the size at which a commands entry is flushed.
	commandsEntryBytes = 4 << 20
	// commandHeaderBytes is the size of the length and the CRC32C that precede each command.
	commandHeaderBytes = 4 + 4
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// ErrLacksRecords is wrapped if a backup was created, but could not include all acknowledged records.
var ErrLacksRecords = errors.New("the backup may be missing acknowledged records")

// Contents describes what [Write] puts into a backup. The zero value is the whole file, without a bucket.
type Contents struct {
	// Bucket is an s3:// URL, an existing directory, or "" for no bucket.
	Bucket string
	// S3 is required if the bucket is in S3.
	S3 archive.S3Opener
	// Omit selects the streams to leave out, with their dead letters and positions. nil omits none.
	Omit func(evtlog.StreamName) bool
	// Warnings contains one sentence for each reason why acknowledged records may be missing.
	// [Unpack] reports them with [ErrLacksRecords].
	Warnings []string
}

// Write writes a backup of the archive file and its bucket to w as a tar stream.
func Write(ctx context.Context, w io.Writer, file *filestore.Store, contents Contents) error {
	export, err := file.Export()
	if err != nil {
		return err
	}
	defer export.Close()
	if contents.Omit != nil {
		export.Omit = func(stream evtlog.StreamName) bool { return contents.Omit(Root(stream)) }
	}
	out := tar.NewWriter(w)
	if bucket := contents.Bucket; bucket != "" {
		if err := writeBucket(ctx, out, contents, export); err != nil {
			return fmt.Errorf("cannot copy bucket %s: %w", bucket, err)
		}
	}
	if err := writeArchive(out, export); err != nil {
		return err
	}
	if err := writeEntry(out, endEntry, []byte(strings.Join(contents.Warnings, "\n"))); err != nil {
		return err
	}
	return out.Close()
}

func writeBucket(ctx context.Context, out *tar.Writer, contents Contents, export *filestore.Export) error {
	b, err := openBucket(contents.Bucket, contents.S3)
	if err != nil {
		return err
	}
	list, err := b.list(ctx, "")
	if err != nil {
		return err
	}
	if err := out.WriteHeader(&tar.Header{Typeflag: tar.TypeDir, Name: bucketEntry, Mode: 0o700}); err != nil {
		return err
	}
	for _, o := range list {
		stream, _, _ := segment.ParseName(o.Name)
		if export.Omits(stream) {
			continue
		}
		data, err := b.fetch(ctx, o, export.Deleted(stream))
		if errors.Is(err, errExpired) {
			continue
		}
		if err != nil {
			return err
		}
		if err := writeEntry(out, bucketEntry+o.Name, data); err != nil {
			return err
		}
	}
	return nil
}

func writeArchive(out *tar.Writer, export *filestore.Export) error {
	var commands []byte
	flush := func() error {
		err := writeEntry(out, commandsEntry, commands)
		commands = commands[:0]
		return err
	}
	err := export.Send(func(command []byte) error {
		commands = binary.BigEndian.AppendUint32(commands, uint32(len(command)))
		commands = binary.BigEndian.AppendUint32(commands, crc32.Checksum(command, castagnoli))
		commands = append(commands, command...)
		if len(commands) < commandsEntryBytes {
			return nil
		}
		return flush()
	})
	if err != nil {
		return err
	}
	if len(commands) == 0 {
		return nil
	}
	return flush()
}

func writeEntry(out *tar.Writer, name string, content []byte) error {
	if err := out.WriteHeader(&tar.Header{Name: name, Size: int64(len(content)), Mode: 0o600}); err != nil {
		return err
	}
	_, err := out.Write(content)
	return err
}

// Unpack creates the data directory dir from the output of [Write]. The directory appears only when
// it is complete and verified. The record counts of the returned streams include the bucket.
//
// If the error wraps [ErrLacksRecords], the directory was still created and the streams are valid.
func Unpack(ctx context.Context, backup io.Reader, dir string) ([]archive.Stream, error) {
	var warnings []byte
	streams, err := create(ctx, dir, func(file *filestore.Store, bucket string) (err error) {
		warnings, err = extract(ctx, tar.NewReader(&downloadProgress{ctx: ctx, in: backup}), file, bucket)
		if err != nil {
			return fmt.Errorf("the backup download is incomplete: %w; check the server's log and run the backup again", err)
		}
		return nil
	})
	if err != nil {
		return streams, err
	}
	return streams, LacksRecords(dir, string(warnings))
}

// LacksRecords returns an error that wraps [ErrLacksRecords] and lists the warnings about the
// finished backup in dir. It returns nil if there is no warning text.
func LacksRecords(dir string, warnings ...string) error {
	text := strings.Join(warnings, "\n")
	if text == "" {
		return nil
	}
	return fmt.Errorf("created %q, but %w:\n%s", dir, ErrLacksRecords, text)
}

// extract writes the tar entries to the archive file and the bucket directory, and returns the
// warnings in the final entry.
func extract(ctx context.Context, in *tar.Reader, file *filestore.Store, bucket string) (warnings []byte, _ error) {
	for {
		entry, err := in.Next()
		if err != nil {
			return nil, err
		}
		object, inBucket := strings.CutPrefix(entry.Name, bucketEntry)
		switch {
		case entry.Name == endEntry:
			return io.ReadAll(io.LimitReader(in, commandsEntryBytes))
		case entry.Name == bucketEntry:
			err = os.Mkdir(bucket, 0o700)
		case inBucket && isSegment(object):
			err = extractSegment(bucket, object, in)
		case entry.Name == commandsEntry && entry.Size <= 2*commandsEntryBytes:
			err = extractCommands(ctx, file, in)
		default:
			err = fmt.Errorf("unexpected tar entry %q (%d bytes)", entry.Name, entry.Size)
		}
		if err != nil {
			return nil, err
		}
	}
}

func extractSegment(bucket, name string, content io.Reader) error {
	root, err := os.OpenRoot(bucket) // prevents path traversal
	if err != nil {
		return err
	}
	defer root.Close()
	if err := root.MkdirAll(path.Dir(name), 0o700); err != nil {
		return err
	}
	f, err := root.Create(name)
	if err != nil {
		return err
	}
	_, err = io.Copy(f, content)
	return errors.Join(err, f.Sync(), f.Close())
}

func extractCommands(ctx context.Context, file *filestore.Store, entry io.Reader) error {
	rest, err := io.ReadAll(entry)
	if err != nil {
		return err
	}
	var commands [][]byte
	for len(rest) > 0 {
		command, ok := firstCommand(rest)
		if !ok {
			return fmt.Errorf("%w: checksum mismatch in the downloaded data", archive.ErrCorrupt)
		}
		commands = append(commands, command)
		rest = rest[commandHeaderBytes+len(command):]
	}
	return file.Import(ctx, commands)
}

// firstCommand returns the command at the start of b. ok is false if it is damaged.
func firstCommand(b []byte) (command []byte, ok bool) {
	if len(b) < commandHeaderBytes {
		return nil, false
	}
	size, sum := binary.BigEndian.Uint32(b), binary.BigEndian.Uint32(b[4:])
	if int64(size) > int64(len(b)-commandHeaderBytes) {
		return nil, false
	}
	command = b[commandHeaderBytes:][:size]
	return command, crc32.Checksum(command, castagnoli) == sum
}

// Create copies all streams of src, which may be in use, into the new data directory dir. The directory
// appears only when it is complete and verified. The record counts of the returned streams include the bucket.
func Create(ctx context.Context, dir string, src Store, list Lister) ([]archive.Stream, error) {
	return create(ctx, dir, func(file *filestore.Store, bucket string) error {
		if err := os.Mkdir(bucket, 0o700); err != nil {
			return err
		}
		return copyConsistently(ctx, Store{Archive: file, Bucket: bucket}, src, list)
	})
}

// Names returns the sorted, distinct names to pass to [Plan] in order to copy the given streams. A
// dead-letter or internal stream is replaced by its parent, whose plan includes it.
func Names(streams []evtlog.StreamName) []evtlog.StreamName {
	var names []evtlog.StreamName
	for _, s := range streams {
		names = append(names, parent(s))
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// Root returns the stream to which a name belongs, through any depth of dead-letter streams. For
// example, the root of shop/orders.dead.dead and of its positions is shop/orders.
func Root(stream evtlog.StreamName) evtlog.StreamName {
	for stream != parent(stream) {
		stream = parent(stream)
	}
	return stream
}

// parent returns the stream whose dead letters or internal data are stored under a name, or else the name itself.
func parent(stream evtlog.StreamName) evtlog.StreamName {
	name := string(stream.Owner())
	return evtlog.StreamName(strings.TrimSuffix(name, string(evtlog.StreamName("").Dead())))
}

// create calls fill to write a data directory under a temporary name, verifies the result, and
// renames it to dir. It first removes the remains of killed backups from the parent directory.
func create(ctx context.Context, dir string, fill func(file *filestore.Store, bucket string) error) ([]archive.Stream, error) {
	dir = filepath.Clean(dir)
	removeAbandoned(filepath.Dir(dir))
	temporary, err := newStagingDir(dir)
	if err != nil {
		return nil, err
	}
	defer temporary.discard()
	part := datadir.Dir(temporary.path)
	file, err := filestore.Open(part.Archive())
	if err != nil {
		return nil, err
	}
	if err := fill(file, part.History()); err != nil {
		return nil, errors.Join(err, file.Close())
	}
	streams, err := verify(ctx, file, part.History())
	if err != nil {
		return nil, errors.Join(fmt.Errorf("backup verification failed: %w", err), file.Close())
	}
	if err := file.Close(); err != nil {
		return nil, err
	}
	if err := datadir.FinishBackup(part); err != nil {
		return nil, err
	}
	return streams, temporary.rename(dir)
}

// verify reads every record of a new directory, and returns the streams with their counts. It also
// completes the erasures that have overlapped the backup.
func verify(ctx context.Context, file *filestore.Store, bucket string) ([]archive.Stream, error) {
	tier.Progress(ctx, "verifying the archive file")
	if _, err := file.Verify(ctx); err != nil {
		return nil, err
	}
	streams, err := file.Streams()
	if err != nil {
		return nil, err
	}
	streams = slices.DeleteFunc(streams, func(s archive.Stream) bool { return s.Name.IsInternal() })
	_, err = os.Stat(bucket)
	if errors.Is(err, os.ErrNotExist) { // the source had no bucket
		return streams, nil
	}
	if err != nil {
		return nil, err
	}
	store := Store{Archive: file, Bucket: bucket}
	tiered, err := store.Tiered()
	if err != nil {
		return nil, err
	}
	for i, s := range streams {
		if _, err := store.applyTombstones(ctx, s.Name); err != nil {
			return nil, err
		}
		streams[i].Records = 0
		progress := newRecordProgress(ctx, tiered, s.Name, archive.Range{To: s.Watermark})
		for _, err := range tier.SkipGaps(ctx, tiered, s.Name, archive.Range{To: s.Watermark}) {
			if err != nil {
				return nil, err
			}
			if streams[i].Records%verifyReportInterval == 0 {
				progress.report(ctx, "verified", int64(streams[i].Records))
			}
			streams[i].Records++
		}
	}
	return streams, nil
}
