package main

import (
	"io"
	"os/signal"
	"syscall"
)

// ignoreBrokenPipe keeps a command running if the reader of its output ends, so that it can
// still stop in good order: Ctrl-C in "evtlog serve 2>&1 | tee log" may end tee first.
// Commands that do not call it are ended by SIGPIPE at their next write, as "| head" expects.
func ignoreBrokenPipe() { signal.Ignore(syscall.SIGPIPE) }

// errorWriter writes to Writer, and calls failed if a write fails.
type errorWriter struct {
	io.Writer
	failed func()
}

// Write implements io.Writer.
func (w errorWriter) Write(p []byte) (int, error) {
	n, err := w.Writer.Write(p)
	if err != nil {
		w.failed()
	}
	return n, err
}
