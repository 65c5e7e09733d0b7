package datadir

import (
	"context"
	"fmt"
	"hash/fnv"
	"os"
	"path/filepath"

	"github.com/evtlog/evtlog/runtime"
)

// A program can give a stream an archive of its own. Commands know only the directory's archive, so they would
// report such a stream as empty, or start a second history for it. The directory therefore marks these streams.

// checkStreamArchive marks a stream that is opened with another archive, and rejects a marked stream that
// is opened with the directory's archive.
func (d *Directory) checkStreamArchive(ctx context.Context, cfg runtime.StreamConfig) error {
	hash := fnv.New128a() // a stream's name can be too long for a file name
	_, _ = hash.Write([]byte(cfg.Name))
	marker := filepath.Join(string(d.dir), "external", fmt.Sprintf("%x", hash.Sum(nil)))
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
