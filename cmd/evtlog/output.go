package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"sync"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/timearg"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// outputFlag declares -o. Every command knows table, json (one document) and jsonl (a line for
// each element of what json prints as a list); commands whose lines are records also know id,
// which they pass as more.
func (a *app) outputFlag(cmd *cobra.Command, preset string, more ...string) {
	formats := append([]string{"table", "json", "jsonl"}, more...)
	format := cmd.Flags().StringP("output", "o", preset, "output format: "+strings.Join(formats, "|"))
	beforeRun(cmd, func() error {
		if !slices.Contains(formats, *format) {
			return usage(fmt.Errorf("output format %q is unknown here; use one of %s", *format, strings.Join(formats, ", ")))
		}
		a.output = *format
		return nil
	})
}

// show prints a value as JSON, or its rows as an aligned table.
func (a *app) show(v any, rows [][2]string) error {
	if a.output != "table" {
		return a.json(v)
	}
	w := a.table()
	for _, r := range rows {
		fmt.Fprintf(w, "%s\t%s\n", r[0], r[1])
	}
	return w.Flush()
}

// list prints a value as JSON, or as a table. rows writes the lines below the header.
func (a *app) list(v any, header string, rows func(w io.Writer)) error {
	if a.output != "table" {
		return a.json(v)
	}
	w := a.table()
	fmt.Fprintln(w, header)
	rows(w)
	return w.Flush()
}

// json prints a value as one document, or as lines.
func (a *app) json(v any) error {
	enc := json.NewEncoder(a.out)
	enc.SetEscapeHTML(false)
	list := reflect.ValueOf(v)
	switch {
	case a.output != "jsonl":
		enc.SetIndent("", "  ")
	case list.Kind() == reflect.Slice:
		for i := range list.Len() {
			if err := enc.Encode(list.Index(i).Interface()); err != nil {
				return err
			}
		}
		return nil
	}
	return enc.Encode(v)
}

// itemPrinter writes the items of a list as they come. Only end closes the array of json, so
// that incomplete output is not valid JSON.
type itemPrinter struct {
	format string
	out    *bufio.Writer
	n      int
}

// put writes one item, which has no line break.
func (p *itemPrinter) put(item []byte) error {
	prefix, suffix := "", "\n"
	if p.format == "json" {
		prefix, suffix = ",\n", ""
		if p.n == 0 {
			prefix = "[\n"
		}
	}
	p.n++
	for _, part := range [][]byte{[]byte(prefix), item, []byte(suffix)} {
		if _, err := p.out.Write(part); err != nil {
			return err
		}
	}
	return nil
}

// flush writes the buffered items. last is true after the last item.
func (p *itemPrinter) flush(last bool) (err error) {
	if last {
		err = p.end()
	}
	return errors.Join(err, p.out.Flush())
}

func (p *itemPrinter) end() error {
	if p.format != "json" {
		return nil
	}
	text := "\n]\n"
	if p.n == 0 {
		text = "[]\n"
	}
	_, err := p.out.WriteString(text)
	return err
}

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

// table aligns cells that are separated by tabs. At a terminal its headers are bold and its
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
	headers = regexp.MustCompile(`(?m)^[A-Z]+  [A-Z ]+$`)
	good    = regexp.MustCompile(`  ok\b`)
	unsure  = regexp.MustCompile(`  (warning|unknown)\b`)
	bad     = regexp.MustCompile(`  (failed|no reply)\b`)
)

func coloured(text []byte) []byte {
	for code, words := range map[string]*regexp.Regexp{"1": headers, "32": good, "33": unsure, "31": bad} {
		text = words.ReplaceAll(text, []byte("\x1b["+code+"m$0\x1b[0m"))
	}
	return text
}

// progress is a line on standard error with the progress of a long command. It is shown only
// on a terminal.
type progress struct {
	mu      sync.Mutex
	line    string
	done    chan struct{}
	running sync.WaitGroup
}

// progress shows a line from now on until stop is called.
func (a *app) progress() *progress {
	p := &progress{done: make(chan struct{})}
	if isTerminal(a.err) {
		p.running.Go(func() { p.show(a.err) })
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
	p.running.Wait()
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

// withProgress calls do, and shows a terminal each step that it has finished.
func (a *app) withProgress(ctx context.Context, do func(context.Context) error) error {
	progress := a.progress()
	defer progress.stop()
	progress.say("working")
	return do(tier.WithProgress(ctx, func(step string) { progress.say("%s", step) }))
}

func idAndTime(id evtid.ID) string {
	if id.IsZero() {
		return "-"
	}
	return id.String() + " (" + localTime(id.Time()) + ")"
}

// localTime formats a time for a table. --from and --to read it in the same zone.
func localTime(t time.Time) string { return t.Local().Format(timearg.Layout) }

// tense returns the label of a change, or that of its dry run.
func tense(yes bool, done, planned string) string {
	if yes {
		return done
	}
	return planned
}

// each applies f to every element. An empty list stays a list in JSON.
func each[T, U any](list []T, f func(T) U) []U {
	out := make([]U, len(list))
	for i, v := range list {
		out[i] = f(v)
	}
	return out
}
