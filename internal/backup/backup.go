// Package backup copies an archive file and its directory bucket while they are in use. [Write]
// makes a tar stream of them, and [Unpack] makes a data directory of that.
//
// The bucket comes first, because an archive cannot continue a bucket that is ahead of it. The
// archive could meanwhile drop records that the copied bucket lacks, so Unpack reads every record.
package backup

import (
	"archive/tar"
	"cmp"
	"errors"
	"io"
	"io/fs"
	"os"
	"path"
	"strings"

	"github.com/evtlog/evtlog/internal/logfile"
)

// The entries of the tar stream. The snapshot is the last.
const (
	historyEntry  = "history"
	snapshotEntry = "archive.snapshot"
)

// Write writes a backup. bucket is a directory, or "" for none.
func Write(w io.Writer, file *logfile.Volume, bucket string) error {
	out := tar.NewWriter(w)
	if bucket != "" {
		if err := writeBucket(out, os.DirFS(bucket)); err != nil {
			return err
		}
	}
	snapshot, err := file.Snapshot()
	if err != nil {
		return err
	}
	defer snapshot.Close()
	return cmp.Or(writeEntry(out, snapshotEntry, snapshot.Size, snapshot), out.Close())
}

func writeBucket(out *tar.Writer, bucket fs.FS) error {
	return fs.WalkDir(bucket, ".", func(name string, e fs.DirEntry, err error) error {
		switch {
		case name == "lost+found":
			return fs.SkipDir
		case err != nil:
			return err
		case e.IsDir():
			return out.WriteHeader(&tar.Header{Typeflag: tar.TypeDir, Name: path.Join(historyEntry, name), Mode: 0o700})
		case strings.HasPrefix(e.Name(), "."):
			return nil
		}
		f, err := bucket.Open(name) // an upload replaces the name, and leaves the open file as it is
		if errors.Is(err, fs.ErrNotExist) {
			return nil // expired
		} else if err != nil {
			return err
		}
		defer f.Close()
		info, err := f.Stat()
		if err != nil {
			return err
		}
		return writeEntry(out, path.Join(historyEntry, name), info.Size(), f)
	})
}

func writeEntry(out *tar.Writer, name string, size int64, content io.Reader) error {
	if err := out.WriteHeader(&tar.Header{Name: name, Size: size, Mode: 0o600}); err != nil {
		return err
	}
	_, err := io.Copy(out, content)
	return err
}
