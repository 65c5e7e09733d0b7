package entity

import (
	"bufio"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"io"
	"os"
	"regexp"
	"sync"
)

// timerVersion identifies the code that computes deadlines and removals, or is empty if the entities have
// neither. It is short, because every record contains it.
func (c Config[S, E]) timerVersion() string {
	if !c.isScheduled() {
		return ""
	}
	sum := sha256.Sum256([]byte(c.Version + c.KeepFinished.String()))
	return base64.RawURLEncoding.EncodeToString(sum[:6])
}

// buildIdentity returns the default of Config.Version. The module version and the VCS revision would not
// do, because many builds lack them, and uncommitted changes do not alter them. If the executable is
// unreadable, the identity is random, which causes needless work but no wrong state.
var buildIdentity = sync.OnceValue(func() string {
	file, err := openExecutable()
	if err != nil {
		return rand.Text()
	}
	defer file.Close()
	identity, err := identify(file)
	if err != nil {
		return rand.Text()
	}
	return identity
})

func openExecutable() (*os.File, error) {
	// On Linux, this is the running program even if a deployment has replaced its file.
	if file, err := os.Open("/proc/self/exe"); err == nil {
		return file, nil
	}
	path, err := os.Executable()
	if err != nil {
		return nil, err
	}
	return os.Open(path)
}

// identify returns a hash of an executable. The go command stores one as the last of the four parts of the
// build ID, near the beginning of the file. Only a file without such an ID has to be read completely.
func identify(executable io.Reader) (string, error) {
	const headBytes = 32 << 10
	buildID := regexp.MustCompile(`Go(?:\x00\x00| build ID: ")(?:[\w-]{20}/){3}([\w-]{20})`)
	file := bufio.NewReaderSize(executable, headBytes)
	head, _ := file.Peek(headBytes) // the file may be shorter
	if match := buildID.FindSubmatch(head); match != nil {
		return string(match[1]), nil
	}
	hash := sha256.New()
	if _, err := io.Copy(hash, file); err != nil {
		return "", err
	}
	return fmt.Sprintf("%.16x", hash.Sum(nil)), nil
}
