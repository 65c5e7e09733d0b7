package main

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"regexp"
	"sync"
	"text/tabwriter"
	"time"
)

// progressEvery is the time between two updates of the progress line.
const progressEvery = time.Second

func isTerminal(w io.Writer) bool {
	f, ok := w.(*os.File)
	if !ok {
		return false
	}
	info, err := f.Stat()
	return err == nil && info.Mode()&os.ModeCharDevice != 0
}

// table aligns cells that are separated by tabs. At a terminal its heads are bold and its
// states have a colour, unless $NO_COLOR is set.
type table struct {
	*tabwriter.Writer
	aligned *bytes.Buffer
	out     io.Writer
}

func (a *app) table() table {
	aligned := &bytes.Buffer{}
	return table{tabwriter.NewWriter(aligned, 0, 0, 2, ' ', 0), aligned, a.out}
}

// Flush prints the table.
func (t table) Flush() error {
	if err := t.Writer.Flush(); err != nil {
		return err
	}
	text := t.aligned.Bytes()
	if isTerminal(t.out) && os.Getenv("NO_COLOR") == "" {
		text = coloured(text)
	}
	_, err := t.out.Write(text)
	return err
}

var (
	heads  = regexp.MustCompile(`(?m)^[A-Z]+  [A-Z ]+$`)
	good   = regexp.MustCompile(`  ok\b`)
	unsure = regexp.MustCompile(`  (warning|unknown)\b`)
	bad    = regexp.MustCompile(`  (failed|no reply)\b`)
)

func coloured(text []byte) []byte {
	for code, words := range map[string]*regexp.Regexp{"1": heads, "32": good, "33": unsure, "31": bad} {
		text = words.ReplaceAll(text, []byte("\x1b["+code+"m$0\x1b[0m"))
	}
	return text
}

// progress is a line on standard error with the progress of a long command. It is shown only
// on a terminal.
type progress struct {
	mu   sync.Mutex
	line string
	done chan struct{}
	gone sync.WaitGroup
}

// progress shows a line from now on until stop is called.
func (a *app) progress() *progress {
	p := &progress{done: make(chan struct{})}
	if isTerminal(a.err) {
		p.gone.Go(func() { p.show(a.err) })
	}
	return p
}

func (p *progress) say(format string, args ...any) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.line = fmt.Sprintf(format, args...)
}

// stop removes the line.
func (p *progress) stop() {
	close(p.done)
	p.gone.Wait()
}

func (p *progress) show(out io.Writer) {
	const clear = "\r\x1b[K"
	began := time.Now()
	for {
		select {
		case <-time.After(progressEvery):
		case <-p.done:
			fmt.Fprint(out, clear)
			return
		}
		p.mu.Lock()
		fmt.Fprintf(out, "%s%s (%s)", clear, p.line, time.Since(began).Round(time.Second))
		p.mu.Unlock()
	}
}
