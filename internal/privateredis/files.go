package privateredis

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/evtlog/evtlog"
)

const (
	// dataName is the directory of the append-only files.
	dataName = "appendonlydir"
	// headsName has the heads of the data. It exists from a stop to the next start.
	headsName = "stopped.json"
	// tailPrefix begins the name of the copy of an end that was cut off.
	tailPrefix = "cut-off-"
	// tempPrefix begins the name of a file that is of no use once the server has ended. Redis uses it too.
	tempPrefix = "temp-"
)

// files are the files of a redis-server. The methods in this file need the server to be stopped.
type files struct{ Config }

func (f files) path(names ...string) string { return filepath.Join(f.Dir, filepath.Join(names...)) }

// condition is the result of inspect. The zero value means that there is no data.
type condition struct {
	manifest manifest
	// end is the extent of the manifest's last file.
	end extent
	// heads is nil if the newest records are unknown.
	heads heads
	// damage says why acknowledged commands may be unreadable, or is "".
	damage string
}

// inspect reads all files, and changes none.
func (f files) inspect() (condition, error) {
	sizes, err := fileSizes(f.path(dataName))
	if err != nil || len(sizes) == 0 {
		return condition{}, err
	}
	c, err := f.readData(sizes)
	stopped := f.headsAtStop()
	if err != nil || stopped == nil {
		return c, err
	}
	for name, id := range stopped {
		if c.damage == "" && c.heads[name].Less(id) {
			c.damage = fmt.Sprintf("the record %s of %s has disappeared since the last stop", id, name)
		}
	}
	if c.damage != "" {
		return condition{heads: stopped, damage: c.damage}, nil
	}
	return c, nil
}

func (f files) readData(sizes map[string]int64) (condition, error) {
	stored, err := f.readManifest()
	if err != nil {
		return condition{}, err
	}
	if stored == nil && neverWritten(sizes) {
		return condition{}, nil
	}
	m, damage := chooseManifest(stored, sizes)
	if damage != "" {
		return condition{damage: damage}, nil
	}
	c := condition{manifest: m, heads: heads{}}
	for _, p := range m {
		c.end, err = scan(f.path(dataName, p.name), c.heads)
		if err != nil {
			return condition{}, err
		}
		// Each write is synced before its reply, so only the very end can be unacknowledged.
		damage := fmt.Sprintf("%s is damaged after byte %d of %d", p.name, c.end.intact, c.end.size)
		switch {
		case p != m.last() && c.end.intact < c.end.size:
			return condition{damage: damage}, nil
		case c.end.resumes:
			return condition{manifest: m, end: c.end, damage: damage + ", and commands follow"}, nil
		}
	}
	return c, nil
}

// neverWritten reports whether the files are those of a first start that has ended before its manifest.
func neverWritten(sizes map[string]int64) bool {
	for name, size := range sizes {
		first := strings.HasPrefix(name, "appendonly.aof.1.") && size == 0
		if !first && !strings.HasPrefix(name, tempPrefix) {
			return false
		}
	}
	return true
}

// readManifest returns nil if the manifest is missing or damaged. The server may be running.
func (f files) readManifest() (manifest, error) {
	text, err := os.ReadFile(f.path(dataName, manifestName))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return parseManifest(string(text)), err
}

// headsAtStop returns nil unless noteStop has stored the heads.
func (f files) headsAtStop() heads {
	text, _ := os.ReadFile(f.path(headsName))
	var h heads
	if json.Unmarshal(text, &h) != nil {
		return nil
	}
	return h
}

// noteStop stores the heads. With them, the next start knows the newest records even of unreadable files.
func (f files) noteStop() error {
	c, err := f.inspect()
	if err != nil || c.heads == nil {
		return err
	}
	text, err := json.Marshal(c.heads)
	if err != nil {
		return err
	}
	return os.WriteFile(f.path(headsName), text, 0o600)
}

// repair makes the files fit for a server to load. It loses no acknowledged record, or returns an error.
func (f files) repair(ctx context.Context) error {
	c, err := f.inspect()
	if err != nil {
		return err
	}
	if c.manifest == nil || c.damage != "" {
		return f.discard(ctx, c, "")
	}
	if c.end.intact < c.end.size {
		if err := f.cutTail(c.manifest.last(), c.end); err != nil {
			return err
		}
	}
	if err := f.writeManifest(c.manifest); err != nil {
		return err
	}
	unlisted := func(e fs.DirEntry) bool { return e.Name() != manifestName && !c.manifest.has(e.Name()) }
	if err := removeEntries(f.path(dataName), unlisted); err != nil {
		return err
	}
	return removeEntries(f.Dir, isTemporary)
}

func isTemporary(e fs.DirEntry) bool { return strings.HasPrefix(e.Name(), tempPrefix) }

func isTail(e fs.DirEntry) bool { return strings.HasPrefix(e.Name(), tailPrefix) }

// forgetStop removes the stored heads, which a running server makes wrong.
func (f files) forgetStop() error {
	if err := os.RemoveAll(f.path(headsName)); err != nil {
		return err
	}
	return syncDir(f.Dir)
}

// cutTail moves the unreadable end of a file into a file of its own.
func (f files) cutTail(p part, end extent) error {
	file, err := os.OpenFile(f.path(dataName, p.name), os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer file.Close()
	kept := f.path(tailPrefix + timestamp())
	if err := writeSynced(kept, io.NewSectionReader(file, end.intact, end.size-end.intact)); err != nil {
		return err
	}
	if err := file.Truncate(end.intact); err != nil {
		return err
	}
	f.Logger.Warn("cut an unfinished write off the append-only file of the private Redis; the copy is kept for a day",
		"file", file.Name(), "offset", end.intact, "bytes", end.size-end.intact, "copy", kept)
	return file.Sync()
}

// writeManifest stores m, unless the manifest has exactly its text.
func (f files) writeManifest(m manifest) error {
	path := f.path(dataName, manifestName)
	text, _ := os.ReadFile(path) // an unreadable one is replaced
	if string(text) == m.String() {
		return nil
	}
	if parseManifest(string(text)) == nil {
		f.Logger.Warn("the manifest of the private Redis is missing or damaged; writing it again", "file", path)
	}
	temp := f.path(dataName, tempPrefix+manifestName)
	if err := writeSynced(temp, strings.NewReader(m.String())); err != nil {
		return err
	}
	if err := os.Rename(temp, path); err != nil {
		return err
	}
	return syncDir(f.path(dataName))
}

// retire removes the files before another kind of Redis continues the archive. They must not come
// back over its newer state.
func (f files) retire(ctx context.Context) error {
	c, err := f.inspect()
	if err != nil {
		return err
	}
	if err := f.discard(ctx, c, otherRedis); err != nil {
		return err
	}
	return removeEntries(f.Dir, isTail)
}

// otherRedis is the reason why the files are of no use to another kind of Redis.
const otherRedis = "another Redis is to serve the directory"

// copyTo copies the data to dir if a server can load it. Otherwise the archive must contain all its records.
func (f files) copyTo(ctx context.Context, dir string, hasServer bool) error {
	c, err := f.inspect()
	if err != nil {
		return err
	}
	if !hasServer || c.manifest == nil || c.damage != "" {
		return f.checkDispensable(ctx, c, otherRedis)
	}
	if err := os.CopyFS(filepath.Join(dir, dataName), os.DirFS(f.path(dataName))); err != nil {
		return err
	}
	stopped, err := os.ReadFile(f.path(headsName))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, headsName), stopped, 0o600)
}

// discard removes the data, unless checkDispensable returns an error.
func (f files) discard(ctx context.Context, c condition, reason string) error {
	if err := f.checkDispensable(ctx, c, reason); err != nil {
		return err
	}
	if c.heads != nil {
		f.Logger.Info("removing the files of the private Redis; the archive has all their records", "reason", cmp.Or(c.damage, reason), "dir", f.path(dataName))
	}
	return f.removeData()
}

// checkDispensable returns nil if the archive contains all records of the data. Otherwise it returns an error
// with the command that gives them up. reason explains why undamaged data is of no use.
func (f files) checkDispensable(ctx context.Context, c condition, reason string) error {
	if c.damage != "" {
		reason = c.damage
	}
	if c.damage != "" && c.heads == nil {
		return fmt.Errorf("%s: %s. It may have had records that the archive lacks, normally those of the last second before the crash. "+
			"To continue without them, run: %s", f.path(dataName), reason, f.remedy(c))
	}
	unarchived, err := f.unarchived(ctx, c.heads)
	if err != nil {
		return err
	}
	if len(unarchived) > 0 {
		advice := "To keep them, serve these streams once more with the redis-server that wrote the files, and stop it with SIGTERM. "
		if c.damage != "" {
			advice = ""
		}
		return fmt.Errorf("%s: %s, and the archive lacks records of %s. %sTo continue without them, run: %s",
			f.path(dataName), reason, strings.Join(unarchived, ", "), advice, f.remedy(c))
	}
	return nil
}

// unarchived returns the sorted names of the streams whose heads the archive lacks.
func (f files) unarchived(ctx context.Context, h heads) (names []string, err error) {
	for _, name := range slices.Sorted(maps.Keys(h)) {
		watermark, err := f.Watermark(ctx, name)
		if err != nil {
			return nil, err
		}
		if watermark.Less(h[name]) {
			names = append(names, string(name))
		}
	}
	return names, nil
}

// remedy returns the shell command after which a start succeeds. It deletes nothing, and gives up
// as little as possible.
func (f files) remedy(c condition) string {
	aside := shellWord(f.Dir + "-" + timestamp())
	if !c.end.resumes {
		return fmt.Sprintf("mv %s %s", shellWord(f.path(dataName)), aside)
	}
	last := shellWord(f.path(dataName, c.manifest.last().name))
	return fmt.Sprintf("cp %s %s && truncate -s %d %s", last, aside, c.end.intact, last)
}

// removeData renames the data first, so that a crash leaves all of it or nothing.
func (f files) removeData() error {
	if err := removeEntries(f.Dir, isTemporary); err != nil {
		return err
	}
	err := os.Rename(f.path(dataName), f.path(tempPrefix+dataName))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := syncDir(f.Dir); err != nil {
		return err
	}
	if err := f.forgetStop(); err != nil {
		return err
	}
	return removeEntries(f.Dir, isTemporary)
}

func timestamp() string { return time.Now().UTC().Format("20060102T150405.000Z") }

func shellWord(s string) string { return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'" }

// fileSizes returns the sizes of the files in dir by name. A missing dir has none.
func fileSizes(dir string) (map[string]int64, error) {
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	sizes := map[string]int64{}
	for _, e := range entries {
		info, err := e.Info()
		if err != nil {
			return nil, err
		}
		sizes[e.Name()] = info.Size()
	}
	return sizes, nil
}

func removeEntries(dir string, matches func(fs.DirEntry) bool) error {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	for _, e := range entries {
		if !matches(e) {
			continue
		}
		if err := os.RemoveAll(filepath.Join(dir, e.Name())); err != nil {
			return err
		}
	}
	return nil
}

func writeSynced(path string, content io.Reader) error {
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(file, content)
	return errors.Join(err, file.Sync(), file.Close())
}

func syncDir(dir string) error {
	if runtime.GOOS == "windows" { // directories cannot be synced there, and need not be
		return nil
	}
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}

// minSpace is the free space without which the server is not started. It exceeds the largest record.
const minSpace = 2 << 20

// checkSpace returns an error if the server cannot write. A server that syncs each write exits on a
// full disk, so it is started only once there is space again. A trial also finds an exhausted quota.
func (f files) checkSpace() error {
	trial, err := os.CreateTemp(f.Dir, tempPrefix+"space-")
	if err != nil {
		return f.nameFullDisk(err)
	}
	defer os.Remove(trial.Name())
	_, err = trial.Write(make([]byte, minSpace))
	return f.nameFullDisk(errors.Join(err, trial.Close()))
}

// nameFullDisk returns an error with a constant text if err is that of a full disk, and otherwise err.
func (f files) nameFullDisk(err error) error {
	for _, full := range []syscall.Errno{syscall.ENOSPC, syscall.EDQUOT, syscall.EFBIG} {
		if errors.Is(err, full) {
			return fmt.Errorf("%w in %s (%w); free at least %d MiB on its disk", evtlog.ErrNoSpace, f.Dir, full, minSpace>>20)
		}
	}
	return err
}
