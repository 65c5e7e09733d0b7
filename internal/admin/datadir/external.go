package datadir

import (
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/runtime"
)

// A program can give a stream an archive of its own. Commands know only the directory's archive, so they would
// report such a stream as empty, or start a second history for it. The directory therefore marks these streams.

// externalFolder contains the markers. Each marker is a file that contains the name of its stream.
const externalFolder = "external"

// ExternalStream is a stream that a program stores in another archive than the directory's.
type ExternalStream struct {
	Name evtlog.StreamName
	// marker is the path of the stream's marker, relative to the directory.
	marker string
}

// BackupWarning explains why a backup of the directory may lack the stream's records.
func (s ExternalStream) BackupWarning() string {
	return fmt.Sprintf("stream %s was opened with a separate archive, which is not included; "+
		"back up that archive too (if all of the stream's records are in the data directory, remove its file %s)", s.Name, s.marker)
}

// ExternalStreams returns the marked streams, whether or not they are open. The directory's archive
// may contain some of their records, for example from before a stream moved to its own archive.
func (d *Directory) ExternalStreams() ([]ExternalStream, error) {
	entries, err := os.ReadDir(filepath.Join(string(d.dir), externalFolder))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	var streams []ExternalStream
	for _, entry := range entries {
		if strings.HasPrefix(entry.Name(), ".") { // left by a file manager
			continue
		}
		marker := filepath.Join(externalFolder, entry.Name())
		content, err := os.ReadFile(filepath.Join(string(d.dir), marker))
		if err != nil {
			return nil, err
		}
		name := evtlog.StreamName(strings.TrimSuffix(string(content), "\n"))
		streams = append(streams, ExternalStream{Name: name, marker: marker})
	}
	return streams, nil
}

// checkStreamArchive marks a stream that is opened with another archive, and rejects a marked stream that
// is opened with the directory's archive.
func (d *Directory) checkStreamArchive(ctx context.Context, cfg runtime.StreamConfig) error {
	hash := fnv.New128a() // a stream's name can be too long for a file name
	_, _ = hash.Write([]byte(cfg.Name))
	marker := filepath.Join(string(d.dir), externalFolder, fmt.Sprintf("%x", hash.Sum(nil)))
	isMarked := !isAbsent(marker)
	if cfg.Archive != d.store {
		if isMarked || d.opts.Purpose != Serve {
			return nil
		}
		if err := os.MkdirAll(filepath.Dir(marker), 0o700); err != nil {
			return err
		}
		return os.WriteFile(marker, []byte(cfg.Name+"\n"), 0o600)
	}
	if !isMarked {
		return nil
	}
	watermark, err := d.file.Watermark(ctx, cfg.Name)
	if err != nil {
		return err
	}
	if !watermark.IsZero() { // the other archive only wraps the directory's archive
		return nil
	}
	return fmt.Errorf("stream %s is stored in a separate archive, not in data directory %q; use that archive, or remove %s to start an empty stream in the directory", cfg.Name, d.dir, marker)
}
