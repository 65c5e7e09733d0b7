// Package backup copies an archive file and its directory bucket while they are in use. [Write]
// makes a tar stream of them, and [Unpack] makes a data directory of that.
//
// The bucket comes first, because an archive cannot continue a bucket that is ahead of it. The
// archive follows, without the records that were erased, deleted or only in the bucket when the
// backup began. docs/formats/volume.md describes the entries.
package backup

import (
	"archive/tar"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/logfile"
	"github.com/evtlog/evtlog/internal/segment"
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

// Write writes a backup. bucket is a directory, or "" for none.
func Write(w io.Writer, file *logfile.Volume, bucket string) error {
	export, err := file.Export()
	if err != nil {
		return err
	}
	defer export.Close()
	out := tar.NewWriter(w)
	if bucket != "" {
		if err := writeBucket(out, bucket, export); err != nil {
			return fmt.Errorf("copy the bucket %s: %w", bucket, err)
		}
	}
	if err := writeArchive(out, export); err != nil {
		return err
	}
	if err := out.WriteHeader(&tar.Header{Name: endEntry, Mode: 0o600}); err != nil {
		return err
	}
	return out.Close()
}

// writeBucket writes the segments. The directory can have other files, and they can be secret.
func writeBucket(out *tar.Writer, bucket string, export *logfile.Export) error {
	if err := out.WriteHeader(&tar.Header{Typeflag: tar.TypeDir, Name: bucketEntry, Mode: 0o700}); err != nil {
		return err
	}
	return fs.WalkDir(os.DirFS(bucket), ".", func(name string, e fs.DirEntry, err error) error {
		if name == "lost+found" {
			return fs.SkipDir
		}
		stream, _, isSegment := segment.ParseName(name)
		if err != nil || e.IsDir() || !isSegment {
			return err
		}
		return writeSegment(out, bucket, name, export.Deleted(stream))
	})
}

// writeSegment writes a segment without the records through deleted. The bucket loses them later
// than the archive.
func writeSegment(out *tar.Writer, bucket, name string, deleted evtid.ID) error {
	f, err := os.Open(filepath.Join(bucket, name)) // an upload replaces the name, and leaves the open file as it is
	if errors.Is(err, fs.ErrNotExist) {
		return nil // expired
	}
	if err != nil {
		return err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return err
	}
	content := io.NewSectionReader(f, 0, info.Size())
	if !deleted.IsZero() {
		content, err = withoutDeleted(name, content, deleted)
		if err != nil {
			return err
		}
	}
	return writeEntry(out, bucketEntry+name, content.Size(), content)
}

// withoutDeleted encodes a segment again if it has records at or below deleted.
func withoutDeleted(name string, content *io.SectionReader, deleted evtid.ID) (*io.SectionReader, error) {
	s, err := segment.Open(name, content.Size(), func(offset, n int64) ([]byte, error) {
		return io.ReadAll(io.NewSectionReader(content, offset, n))
	})
	if err != nil {
		return nil, err
	}
	if s.Oldest.IsZero() || deleted.Less(s.Oldest) {
		return content, nil
	}
	records, err := s.Read(segment.Query{After: deleted, To: evtid.Max})
	if err != nil {
		return nil, err
	}
	s.Deleted = deleted
	data, err := segment.Encode(s.Footer, records)
	if err != nil {
		return nil, err
	}
	return io.NewSectionReader(bytes.NewReader(data), 0, int64(len(data))), nil
}

func writeArchive(out *tar.Writer, export *logfile.Export) error {
	var commands []byte
	flush := func() error {
		err := writeEntry(out, commandsEntry, int64(len(commands)), bytes.NewReader(commands))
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

func writeEntry(out *tar.Writer, name string, size int64, content io.Reader) error {
	if err := out.WriteHeader(&tar.Header{Name: name, Size: size, Mode: 0o600}); err != nil {
		return err
	}
	_, err := io.Copy(out, content)
	return err
}
