package snapshotstore

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/storage/busyfile"
)

// A file consists of the magic, a checksum, the snapshot, and a second checksum.
// The first checksum lets an erasure recognize another key's snapshot without reading the whole file.
const (
	magic        = "evtsnap1"
	headerBytes  = len(magic) + sha256.Size
	maxFileBytes = headerBytes + MaxBytes + sha256.Size

	folderPrefix  = "stream-"
	nameHashBytes = 16
)

// hashName returns a file name that is valid on every file system, and does not contain the text, which may be personal data.
func hashName(text string) string {
	sum := sha256.Sum256([]byte(text))
	return hex.EncodeToString(sum[:nameHashBytes])
}

func folderName(archiveLabel string, stream evtlog.StreamName) string {
	return folderPrefix + hashName(archiveLabel+" "+string(stream))
}

func isFolderName(name string) bool {
	hash, found := strings.CutPrefix(name, folderPrefix)
	return found && len(hash) == 2*nameHashBytes && strings.Trim(hash, "0123456789abcdef") == ""
}

// checksum covers the names of the folder and the file, so that a file is invalid in any other place.
func checksum(path string, content []byte) []byte {
	h := sha256.New()
	h.Write([]byte(filepath.Base(filepath.Dir(path)) + "/" + filepath.Base(path)))
	h.Write(content)
	return h.Sum(nil)
}

func encode(path, data string) []byte {
	content := make([]byte, 0, headerBytes+len(data)+sha256.Size)
	content = append(content, magic...)
	content = append(content, checksum(path, content)...)
	content = append(content, data...)
	return append(content, checksum(path, content)...)
}

func readSnapshot(path string) ([]byte, error) {
	content, err := readVerified(path, maxFileBytes)
	if err != nil {
		return nil, err
	}
	if len(content) < headerBytes {
		return nil, damaged(path)
	}
	return content[headerBytes:], nil
}

func hasValidHeader(path string) bool {
	_, err := readVerified(path, headerBytes)
	return err == nil
}

// lacksPrefix reports whether the snapshot in a file is known not to begin with prefix.
func lacksPrefix(path, prefix string) bool {
	file, err := os.Open(path)
	if err != nil {
		return false
	}
	defer file.Close()
	start := make([]byte, len(prefix))
	_, err = file.ReadAt(start, int64(headerBytes))
	return err == nil && string(start) != prefix
}

// readVerified reads up to limit bytes, which must end with a checksum. It returns them without the checksum.
func readVerified(path string, limit int) ([]byte, error) {
	info, err := os.Lstat(path)
	if err != nil {
		return nil, err
	}
	if !info.Mode().IsRegular() || info.Size() < int64(headerBytes) {
		return nil, damaged(path)
	}
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	content := make([]byte, min(info.Size(), int64(limit)))
	if _, err := io.ReadFull(file, content); err != nil {
		return nil, fmt.Errorf("cannot read %s: %w", path, err)
	}
	end := len(content) - sha256.Size
	if !bytes.HasPrefix(content, []byte(magic)) || !bytes.Equal(content[end:], checksum(path, content[:end])) {
		return nil, damaged(path)
	}
	return content[:end], nil
}

func damaged(path string) error { return fmt.Errorf("%s is damaged", path) }

// replaceFile keeps the previous content if the write fails or the process is killed.
func replaceFile(path string, content []byte) error {
	folder := filepath.Dir(path)
	if err := os.MkdirAll(folder, 0o700); err != nil {
		return err
	}
	part := filepath.Join(folder, "part")
	if err := os.RemoveAll(part); err != nil { // WriteFile would follow a symbolic link
		return err
	}
	if err := os.WriteFile(part, content, 0o600); err != nil {
		return errors.Join(err, os.RemoveAll(part))
	}
	return os.Rename(part, path)
}

func removeFolder(folder string) error {
	if err := busyfile.Retry(func() error { return os.RemoveAll(folder) }); err != nil {
		return ignoreAbsent(err)
	}
	return ignoreAbsent(syncFolder(filepath.Dir(folder)))
}

func ignoreAbsent(err error) error {
	if isAbsent(err) {
		return nil
	}
	return err
}

func syncFolder(path string) error {
	if runtime.GOOS == "windows" { // Windows cannot sync a directory
		return nil
	}
	folder, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(folder.Sync(), folder.Close())
}

func isAbsent(err error) bool {
	return errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR)
}
