package datadir

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
)

const (
	socketName = "server.sock"
	// maxSocketPath is a length in bytes that every supported system accepts for the path of a Unix
	// socket.
	maxSocketPath = 100
)

// socketFolder returns the folder that contains the admin socket. Only its owner can enter the
// folder.
func (d Dir) socketFolder() string { return absolute(filepath.Join(string(d), "server")) }

// Listen creates the admin socket, through which commands with --data reach the process that owns the directory.
// Only the user of this process, and root, can connect to it. Close the listener before the directory.
func (d *Directory) Listen() (net.Listener, error) {
	folder := d.dir.socketFolder()
	if err := makePrivateFolder(folder); err != nil {
		return nil, err
	}
	// The lock of the directory proves that an existing socket was left by a process that has ended.
	if err := os.Remove(filepath.Join(folder, socketName)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	path, release, err := shortSocketPath(folder)
	if err != nil {
		return nil, err
	}
	defer release()
	l, err := net.ListenUnix("unix", &net.UnixAddr{Net: "unix", Name: path})
	if err != nil {
		return nil, err
	}
	l.SetUnlinkOnClose(false) // path may be temporary
	return socketListener{Listener: l, folder: folder}, nil
}

// makePrivateFolder returns nil if folder exists and no other user can enter it. The folder is the socket's
// only access control, so the result is verified: some file systems ignore permissions.
func makePrivateFolder(folder string) error {
	if err := os.Mkdir(folder, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	info, err := os.Lstat(folder)
	if err != nil {
		return err
	}
	if !info.IsDir() {
		return fmt.Errorf("%s is not a directory; rename or remove the file", folder)
	}
	return restrictToUser(folder)
}

type socketListener struct {
	net.Listener
	folder string
}

// Close also removes the socket.
func (l socketListener) Close() error {
	err := l.Listener.Close()
	_ = os.Remove(filepath.Join(l.folder, socketName)) // the next Listen removes it otherwise
	_ = os.Remove(l.folder)
	return err
}

// DialServer connects to the admin socket.
func (d Dir) DialServer(ctx context.Context) (net.Conn, error) {
	path, release, err := shortSocketPath(d.socketFolder())
	if err != nil {
		return nil, err
	}
	defer release()
	return new(net.Dialer).DialContext(ctx, "unix", path)
}

// ProbeServer returns nil if the admin socket accepts connections. After an error, a process
// without a socket may still own the directory: [Open] then fails.
func (d Dir) ProbeServer() error {
	conn, err := d.DialServer(context.Background()) // a local socket replies immediately
	if err != nil {
		return err
	}
	return conn.Close()
}

// shortSocketPath returns a path to the socket in folder, using an alias if the real path exceeds
// maxSocketPath. The path is valid until release is called.
func shortSocketPath(folder string) (path string, release func(), err error) {
	path = filepath.Join(folder, socketName)
	if len(path) <= maxSocketPath {
		return path, func() {}, nil
	}
	handle, err := os.Open(folder)
	if err != nil {
		return "", nil, err
	}
	alias := fmt.Sprintf("/proc/self/fd/%d", handle.Fd())
	if samePath(alias, folder) {
		return filepath.Join(alias, socketName), func() { _ = handle.Close() }, nil
	}
	_ = handle.Close()
	return linkedSocketPath(folder)
}

// linkedSocketPath is shortSocketPath for systems without /proc. It needs a temporary link until release is called.
func linkedSocketPath(folder string) (path string, release func(), err error) {
	path = filepath.Join(folder, socketName)
	alias, err := os.MkdirTemp("", "evtlog")
	if err != nil {
		return "", nil, fmt.Errorf("socket path %s is too long, and creating a shorter link failed: %w", path, err)
	}
	release = func() { _ = os.RemoveAll(alias) }
	link := filepath.Join(alias, "d")
	if err := os.Symlink(folder, link); err != nil {
		release()
		return "", nil, fmt.Errorf("socket path %s is too long, and creating a shorter link failed: %w", path, err)
	}
	return filepath.Join(link, socketName), release, nil
}
