package backup

import (
	"archive/tar"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/internal/datadir"
	"github.com/evtlog/evtlog/internal/floor"
	"github.com/evtlog/evtlog/internal/logfile"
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
	file, err := extract(tar.NewReader(backup), part)
	if err != nil {
		return nil, fmt.Errorf("the backup is incomplete: %w; see the server's log, and repeat it", err)
	}
	streams, err := verify(ctx, file, datadir.Dir(part).History())
	if err := cmp.Or(err, file.Close()); err != nil {
		return nil, fmt.Errorf("the backup fails its check: %w; repeat it", err)
	}
	return streams, logfile.Rename(part, dir)
}

func extract(in *tar.Reader, dir string) (*logfile.Volume, error) {
	root, err := os.OpenRoot(dir) // no entry can name a file outside
	if err != nil {
		return nil, err
	}
	defer root.Close()
	for err == nil {
		var entry *tar.Header
		switch entry, err = in.Next(); {
		case err != nil:
		case entry.Name == snapshotEntry:
			return logfile.Load(datadir.Dir(dir).Archive(), in)
		case entry.Typeflag == tar.TypeDir:
			err = root.Mkdir(entry.Name, 0o700)
		default:
			err = writeFile(root, entry.Name, in)
		}
	}
	return nil, err
}

func writeFile(root *os.Root, name string, content io.Reader) error {
	f, err := root.Create(name)
	if err != nil {
		return err
	}
	_, err = io.Copy(f, content)
	return errors.Join(err, f.Sync(), f.Close())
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
