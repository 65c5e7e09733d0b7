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
	"strings"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/internal/datadir"
	"github.com/evtlog/evtlog/internal/floor"
	"github.com/evtlog/evtlog/internal/logfile"
	"github.com/evtlog/evtlog/internal/segment"
)

// Unpack creates the data directory dir, which appears once it is complete and verified. It returns
// the streams; their Records include those in the copied bucket.
func Unpack(ctx context.Context, backup io.Reader, dir string) ([]archive.Stream, error) {
	dir = filepath.Clean(dir)
	part, err := os.MkdirTemp(filepath.Dir(dir), filepath.Base(dir)+".part")
	if err != nil {
		return nil, err
	}
	defer func() { _ = os.RemoveAll(part) }()
	streams, err := fill(ctx, datadir.Dir(part), tar.NewReader(backup))
	if err != nil {
		return nil, err
	}
	return streams, logfile.Rename(part, dir)
}

// fill extracts a backup into an empty directory, and verifies it.
func fill(ctx context.Context, dir datadir.Dir, in *tar.Reader) (streams []archive.Stream, err error) {
	file, err := logfile.Open(dir.Archive())
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	if err := extract(ctx, in, file, dir.History()); err != nil {
		return nil, fmt.Errorf("the backup is incomplete: %w; see the server's log, and repeat it", err)
	}
	streams, err = verify(ctx, file, dir.History())
	if err != nil {
		return nil, fmt.Errorf("the backup fails its check: %w; repeat it", err)
	}
	return streams, nil
}

func extract(ctx context.Context, in *tar.Reader, file *logfile.Volume, bucket string) error {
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

func isSegment(name string) bool {
	_, _, ok := segment.ParseName(name)
	return ok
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

func extractCommands(ctx context.Context, file *logfile.Volume, entry io.Reader) error {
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

func verify(ctx context.Context, file *logfile.Volume, bucket string) ([]archive.Stream, error) {
	if _, err := file.Verify(ctx); err != nil {
		return nil, err
	}
	streams, err := file.Streams()
	if _, absent := os.Stat(bucket); err != nil || absent != nil {
		return streams, err
	}
	both, err := history.New(file, history.Config{Bucket: bucket})
	if err != nil {
		return nil, err
	}
	for i, s := range streams {
		streams[i].Records = 0
		for _, err := range floor.SkipGaps(ctx, both, s.Name, archive.Range{To: s.Watermark}) {
			if err != nil {
				return nil, err
			}
			streams[i].Records++
		}
	}
	return streams, nil
}
