// Package backup copies archives with their buckets, while they are in use.
//
// [Plan] and [Copy.Run] copy a stream between any two stores. A restore is such a copy, and [Create]
// makes a data directory with them. For a running server, [Write] makes a tar stream of its archive
// file and its bucket, and [Unpack] makes a data directory of that.
//
// The bucket always comes first, because an archive cannot continue a bucket that is ahead of it. The
// archive follows, without the records that were erased, deleted or only in the bucket when the
// backup began. docs/formats/archive-file.md describes the entries of the tar stream.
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

// The entries of the tar stream, in their order. The segments lie in bucketEntry, and commandsEntry repeats.
const (
	bucketEntry   = "history/"
	commandsEntry = "commands"
	endEntry      = "end"
)

const (
	// commandsBytes is the size at which an entry of commands is full.
	commandsBytes = 4 << 20
	// commandHeader is the length and the CRC32C of a command.
	commandHeader = 4 + 4
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// ErrLacksRecords is wrapped if a backup was created, but its server could not include all acknowledged records.
var ErrLacksRecords = errors.New("the backup may lack acknowledged records")

// Contents describes what [Write] puts into a backup. The zero value is the whole file, without a bucket.
type Contents struct {
	// Bucket is as in [Store].
	Bucket string
	// Omit selects the streams to leave out, with their dead letters and positions. nil omits none.
	Omit func(evtlog.StreamName) bool
	// Lacks contains a sentence for each reason why acknowledged records are missing. [Unpack] reports them.
	Lacks []string
}

// Write writes a backup.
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
		if err := writeBucket(ctx, out, bucket, export); err != nil {
			return fmt.Errorf("copy the bucket %s: %w", bucket, err)
		}
	}
	if err := writeArchive(out, export); err != nil {
		return err
	}
	if err := writeEntry(out, endEntry, []byte(strings.Join(contents.Lacks, "\n"))); err != nil {
		return err
	}
	return out.Close()
}

func writeBucket(ctx context.Context, out *tar.Writer, bucket string, export *filestore.Export) error {
	b, err := openBucket(bucket)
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
		if len(commands) < commandsBytes {
			return nil
		}
		return flush()
	})
	if err != nil || len(commands) == 0 {
		return err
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

// Unpack creates the data directory dir, which appears once it is complete and verified. It returns
// the streams; their Records include those in the copied bucket.
// If the error wraps [ErrLacksRecords], dir exists all the same, and the streams are returned.
func Unpack(ctx context.Context, backup io.Reader, dir string) ([]archive.Stream, error) {
	var lacks []byte
	streams, err := create(ctx, dir, func(file *filestore.Store, bucket string) error {
		in := tar.NewReader(backup)
		err := extract(ctx, in, file, bucket)
		if err == nil {
			lacks, err = io.ReadAll(io.LimitReader(in, commandsBytes))
		}
		if err != nil {
			return fmt.Errorf("the backup is incomplete: %w; see the server's log, and repeat it", err)
		}
		return nil
	})
	if err == nil && len(lacks) > 0 {
		err = fmt.Errorf("%s was created, but %w:\n%s", dir, ErrLacksRecords, lacks)
	}
	return streams, err
}

// extract reads the entries up to the header of the last one.
func extract(ctx context.Context, in *tar.Reader, file *filestore.Store, bucket string) error {
	for {
		entry, err := in.Next()
		if err != nil {
			return err
		}
		object, inBucket := strings.CutPrefix(entry.Name, bucketEntry)
		switch {
		case entry.Name == endEntry:
			return nil
		case entry.Name == bucketEntry:
			err = os.Mkdir(bucket, 0o700)
		case inBucket && isSegment(object):
			err = extractSegment(bucket, object, in)
		case entry.Name == commandsEntry && entry.Size <= 2*commandsBytes:
			err = extractCommands(ctx, file, in)
		default:
			err = fmt.Errorf("it has the unknown entry %q of %d bytes", entry.Name, entry.Size)
		}
		if err != nil {
			return err
		}
	}
}

func extractSegment(bucket, name string, content io.Reader) error {
	root, err := os.OpenRoot(bucket) // no entry can name a file outside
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
			return fmt.Errorf("%w: a command of the archive fails its checksum", archive.ErrCorrupt)
		}
		commands = append(commands, command)
		rest = rest[commandHeader+len(command):]
	}
	return file.Import(ctx, commands)
}

// firstCommand returns the command at the start of b. ok is false if it is damaged.
func firstCommand(b []byte) (command []byte, ok bool) {
	if len(b) < commandHeader {
		return nil, false
	}
	size, sum := binary.BigEndian.Uint32(b), binary.BigEndian.Uint32(b[4:])
	if int64(size) > int64(len(b)-commandHeader) {
		return nil, false
	}
	command = b[commandHeader:][:size]
	return command, crc32.Checksum(command, castagnoli) == sum
}

// Create copies streams of a store into the new data directory dir, which appears once it is
// complete and verified. It returns the streams; their Records include those in the bucket.
func Create(ctx context.Context, dir string, src Store, streams []evtlog.StreamName) ([]archive.Stream, error) {
	return create(ctx, dir, func(file *filestore.Store, bucket string) error {
		if err := os.Mkdir(bucket, 0o700); err != nil {
			return err
		}
		for _, stream := range Names(streams) {
			plan, err := Plan(ctx, Store{Archive: file, Bucket: bucket}, src, stream)
			if err != nil {
				return err
			}
			if _, _, err := plan.Run(ctx); err != nil {
				return err
			}
		}
		return nil
	})
}

// Names returns the sorted arguments of [Plan] for the streams of an archive: dead letters and
// positions go with their stream.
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

// parent returns the stream whose dead letters or positions are stored under a name, or else the name itself.
func parent(stream evtlog.StreamName) evtlog.StreamName {
	name := strings.TrimSuffix(string(stream), string(evtlog.StreamName("").Positions()))
	return evtlog.StreamName(strings.TrimSuffix(name, string(evtlog.StreamName("").Dead())))
}

// create lets fill write a data directory under a temporary name, verifies it, and renames it to dir.
// It first removes what killed backups have left in the same folder.
func create(ctx context.Context, dir string, fill func(file *filestore.Store, bucket string) error) ([]archive.Stream, error) {
	dir = filepath.Clean(dir)
	removeAbandoned(filepath.Dir(dir))
	temporary, err := newUnfinished(dir)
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
		return nil, errors.Join(fmt.Errorf("the backup fails its check: %w; repeat it", err), file.Close())
	}
	if err := file.Close(); err != nil {
		return nil, err
	}
	if err := datadir.Finish(part); err != nil {
		return nil, err
	}
	return streams, temporary.rename(dir)
}

// verify reads every record of a new directory, and returns the streams with their counts.
func verify(ctx context.Context, file *filestore.Store, bucket string) ([]archive.Stream, error) {
	if _, err := file.Verify(ctx); err != nil {
		return nil, err
	}
	streams, err := file.Streams()
	if err != nil {
		return nil, err
	}
	streams = slices.DeleteFunc(streams, func(s archive.Stream) bool { return s.Name.IsPositions() })
	if _, err := os.Stat(bucket); err != nil {
		return streams, nil //nolint:nilerr // the source had no bucket
	}
	both, err := Store{Archive: file, Bucket: bucket}.Joined()
	if err != nil {
		return nil, err
	}
	for i, s := range streams {
		streams[i].Records = 0
		for _, err := range tier.SkipGaps(ctx, both, s.Name, archive.Range{To: s.Watermark}) {
			if err != nil {
				return nil, err
			}
			streams[i].Records++
		}
	}
	return streams, nil
}
