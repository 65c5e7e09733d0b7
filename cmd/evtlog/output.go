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
	"golang.org/x/term"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/timearg"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// addOutputFlag declares -o. Every command supports table, json (one document) and jsonl (one line
// per list element). Commands that print records pass "id" in extraFormats.
func (a *app) addOutputFlag(cmd *cobra.Command, defaultValue string, extraFormats ...string) {
	formats := append([]string{"table", "json", "jsonl"}, extraFormats...)
	format := cmd.Flags().StringP("output", "o", defaultValue, "output format: "+strings.Join(formats, "|"))
	beforeRun(cmd, func() error {
		if !slices.Contains(formats, *format) {
			return usageError(fmt.Errorf("invalid output format %q; use one of %s", *format, strings.Join(formats, ", ")))
		}
		a.output = *format
		return nil
	})
}

// printObject prints v as JSON or, in table format, prints rows as aligned label and value pairs.
func (a *app) printObject(v any, rows [][2]string) error {
	if a.output != "table" {
		return a.printJSON(v)
	}
	w := a.newTable()
	for _, r := range rows {
		fmt.Fprintf(w, "%s\t%s\n", r[0], r[1])
	}
	return w.Flush()
}

// printList prints v as JSON or, in table format, prints header followed by the tab-separated lines
// that rows writes.
func (a *app) printList(v any, header string, rows func(w io.Writer)) error {
	if a.output != "table" {
		return a.printJSON(v)
	}
	w := a.newTable()
	fmt.Fprintln(w, header)
	rows(w)
	return w.Flush()
}

// printJSON prints v as an indented document or, in jsonl format, prints one line per slice
// element.
func (a *app) printJSON(v any) error {
	enc := json.NewEncoder(a.stdout)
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

// itemPrinter prints a list incrementally. In json format the array is closed only by flush(true),
// so that the output of a failed command is not valid JSON.
type itemPrinter struct {
	format string
	out    *bufio.Writer
	count  int
}

// writeItem buffers one item, which must not contain a line break.
func (p *itemPrinter) writeItem(item []byte) error {
	prefix, suffix := "", "\n"
	if p.format == "json" {
		prefix, suffix = ",\n", ""
		if p.count == 0 {
			prefix = "[\n"
		}
	}
	p.count++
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
	if p.count == 0 {
		text = "[]\n"
	}
	_, err := p.out.WriteString(text)
	return err
}

// progressInterval is the time between two updates of the progress line.
const progressInterval = time.Second

// isTerminal reports whether one of the standard streams is connected to a terminal.
func isTerminal(stream any) bool {
	f, ok := stream.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// table aligns cells that are separated by tabs. At a terminal its headers are bold and its
// states have a colour, unless $NO_COLOR is set.
type table struct {
	*tabwriter.Writer
	aligned *bytes.Buffer
	out     io.Writer
}

func (a *app) newTable() table {
	aligned := &bytes.Buffer{}
	return table{tabwriter.NewWriter(aligned, 0, 0, 2, ' ', 0), aligned, a.stdout}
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
	headerPattern  = regexp.MustCompile(`(?m)^[A-Z]+  [A-Z ]+$`)
	okPattern      = regexp.MustCompile(`  ok\b`)
	warningPattern = regexp.MustCompile(`  (warning|unknown)\b`)
	failurePattern = regexp.MustCompile(`  (failed|no reply)\b`)
)

func coloured(text []byte) []byte {
	for code, words := range map[string]*regexp.Regexp{"1": headerPattern, "32": okPattern, "33": warningPattern, "31": failurePattern} {
		text = words.ReplaceAll(text, []byte("\x1b["+code+"m$0\x1b[0m"))
	}
	return text
}

// progress is a status line that a long-running command shows on standard error, if that is a
// terminal.
type progress struct {
	mu      sync.Mutex
	line    string
	done    chan struct{}
	running sync.WaitGroup
}

// startProgress starts showing a status line. The caller must call stop.
func startProgress(out io.Writer) *progress {
	p := &progress{done: make(chan struct{})}
	if isTerminal(out) {
		p.running.Go(func() { p.show(out) })
	}
	return p
}

func (p *progress) setStatus(format string, args ...any) {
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
		case <-time.After(progressInterval):
		case <-p.done:
			fmt.Fprint(out, clear)
			return
		}
		p.mu.Lock()
		fmt.Fprintf(out, "%s%s (%s)", clear, p.line, time.Since(began).Round(time.Second))
		p.mu.Unlock()
	}
}

// withProgress calls do, and shows the steps that do reports through [tier.Progress] on the status
// line.
func (a *app) withProgress(ctx context.Context, do func(context.Context) error) error {
	progress := startProgress(a.stderr)
	defer progress.stop()
	progress.setStatus("working")
	return do(tier.WithProgress(ctx, func(step string) { progress.setStatus("%s", step) }))
}

func idAndTime(id evtid.ID) string {
	if id.IsZero() {
		return "-"
	}
	return id.String() + " (" + localTime(id.Time()) + ")"
}

// localTime formats a time for a table. --from and --to read it in the same zone.
func localTime(t time.Time) string { return t.Local().Format(timearg.Layout) }

// quantity formats a count with its noun, as in "1 record" and "2 records".
func quantity[N int | int64 | uint64](n N, noun string) string {
	if n != 1 {
		noun += "s"
	}
	return fmt.Sprintf("%d %s", n, noun)
}

// outcomeLabel returns done if the change was confirmed with --yes, and planned for a dry run.
func outcomeLabel(yes bool, done, planned string) string {
	if yes {
		return done
	}
	return planned
}

// mapSlice applies f to every element. The result is never nil, so that an empty list is encoded as
// [] in JSON.
func mapSlice[T, U any](list []T, f func(T) U) []U {
	out := make([]U, len(list))
	for i, v := range list {
		out[i] = f(v)
	}
	return out
}
