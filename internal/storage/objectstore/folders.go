package objectstore

import (
	"io/fs"
	"os"
	"slices"
	"strings"
	"sync"
	"time"
)

// minCachedNames is the size from which a folder is worth caching.
const minCachedNames = 100

// A folderCache remembers the sorted names in large folders. A file system can only list a whole
// folder, so every read of a stream would otherwise become slower with each file that the stream gains.
// The cache detects the changes of other programs by the folder's modification time.
//
// The zero value is ready to use, and is safe for concurrent use.
type folderCache struct {
	mu     sync.Mutex
	byPath map[string]cachedFolder
}

type cachedFolder struct {
	info  fs.FileInfo
	names []string
}

// names returns the sorted names in a folder. The caller must not modify the result.
func (c *folderCache) names(path string) ([]string, error) {
	folder, err := os.Open(path) // unlike os.Stat, this makes an NFS client ask the server
	if err != nil {
		return nil, err
	}
	defer folder.Close()
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	info, err := folder.Stat()
	if err != nil {
		return nil, err
	}
	if known, ok := c.byPath[path]; ok && os.SameFile(known.info, info) && known.info.ModTime().Equal(info.ModTime()) {
		return known.names, nil
	}
	delete(c.byPath, path)
	names, err := readNames(folder)
	if err != nil {
		return nil, err
	}
	if len(names) >= minCachedNames && isSettled(info.ModTime(), now) {
		if c.byPath == nil {
			c.byPath = map[string]cachedFolder{}
		}
		c.byPath[path] = cachedFolder{info, names}
	}
	return names, nil
}

// forget discards the folders above a file. Call it after changing the file, because a few file systems
// do not update a folder's modification time.
func (c *folderCache) forget(file string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for path := range c.byPath {
		if strings.HasPrefix(file, path+string(os.PathSeparator)) {
			delete(c.byPath, path)
		}
	}
}

// isSettled reports whether any further change would give a folder another modification time. The
// clock of a file system advances in steps of up to 16 ms, or up to two seconds if it has no fractions.
func isSettled(modified, now time.Time) bool {
	if modified.Nanosecond() == 0 {
		return now.Sub(modified) > 3*time.Second
	}
	return now.Sub(modified) > 30*time.Millisecond
}

// readNames returns the sorted names in a folder, without hidden files. The name of a subfolder ends
// with a slash, so that it sorts like the names of its objects.
func readNames(folder *os.File) (names []string, err error) {
	entries, err := folder.ReadDir(-1)
	for _, e := range entries {
		if e.IsDir() {
			names = append(names, e.Name()+"/")
		} else if !strings.HasPrefix(e.Name(), ".") {
			names = append(names, e.Name())
		}
	}
	slices.Sort(names)
	return names, err
}
