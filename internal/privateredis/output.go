package privateredis

import (
	"log/slog"
	"regexp"
	"strings"
	"sync"
)

// keptLines is the number of lines that an error quotes.
const keptLines = 3

var (
	// omitted matches the time before a line, and the values of a command that Valkey quotes.
	omitted = regexp.MustCompile(`^[0-9]+:[A-Z] [^#]*# |, with args beginning with.*`)
	// unloadable matches the last words of a server that cannot load its files.
	unloadable = regexp.MustCompile(`reading the append only file|AOF MANIFEST`)
)

// output receives the warnings of the server, in place of a log file. They have no values of
// records, because the crash report is switched off. Most are advice on the system's settings, so
// they are logged at the debug level, and errors quote the last ones.
type output struct {
	log *slog.Logger

	mu      sync.Mutex
	partial string
	lines   []string
}

// Write implements io.Writer.
func (o *output) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	lines := strings.Split(o.partial+string(p), "\n")
	o.partial = lines[len(lines)-1]
	for _, line := range lines[:len(lines)-1] {
		o.add(omitted.ReplaceAllString(line, ""))
	}
	return len(p), nil
}

func (o *output) add(line string) {
	if line == "" {
		return
	}
	if strings.Contains(line, "AOF-loading-client") {
		o.log.Warn("the private Redis has skipped a command of its append-only file", "line", line)
	} else {
		o.log.Debug("the private Redis says", "line", line)
	}
	if strings.HasPrefix(line, "WARNING") { // advice, which explains no failure
		return
	}
	o.lines = append(o.lines, line)
	o.lines = o.lines[max(0, len(o.lines)-keptLines):]
}

func (o *output) reset() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.partial, o.lines = "", nil
}

// recent returns the last lines as one.
func (o *output) recent() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return strings.Join(o.lines, " | ")
}
