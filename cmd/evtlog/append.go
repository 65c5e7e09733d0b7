package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/tidwall/gjson"
	"golang.org/x/sync/semaphore"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/recordjson"
	"github.com/evtlog/evtlog/runtime"
)

// A batch of input lines is appended in one round trip. The batch is full when it reaches
// maxBatchLines or maxBatchBytes.
const (
	maxBatchLines = 256
	maxBatchBytes = 4 << 20
	// readAheadBytes limits the lines that have been read but not appended.
	readAheadBytes = 2 * maxBatchBytes
)

func (a *app) appendCommand() *cobra.Command {
	var (
		names        arguments
		records      bool
		force        bool
		keyOptional  bool
		key, keyFrom string
		timeout      time.Duration
	)
	cmd := &cobra.Command{
		Use:   "append",
		Short: "Append events from standard input",
		Long: `Read one JSON value per line from standard input, append each value as an event, and
print the new IDs in order. evtlog removes the whitespace between JSON tokens, and
stores the event in the record's "data" field. If a line is rejected, the command stops
and reports the line number. Earlier lines remain in the stream.

To import a file, redirect standard input. If you also redirect standard output to a
file, the terminal shows the progress of the import instead of the IDs.

With --records, each line is a complete record as printed by "evtlog replay". Use this
flag to copy a stream (the copies receive new IDs), or to write plain Redis fields with
lines such as {"fields":{"name":"value"}}.

A stream that belongs to entities rejects this command, because an event that an entity
cannot decode fails every later call for its key. Send a command through the application
instead, or add --force if the record has exactly the form that the entity expects.`,
		Example: `  echo '{"total":12.5}' | evtlog append shop/orders --data events --key ada
  echo '{"user":{"id":"bob"}}' | evtlog append shop/orders --data events --key-from user.id
  evtlog replay shop/orders --data events | evtlog append shop/copy --data events --records`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if key != "" && keyFrom != "" {
				return usageError(errors.New("--key and --key-from cannot be used together; choose either a fixed key or a path"))
			}
			if keyOptional && keyFrom == "" {
				return usageError(errors.New("--key-optional requires --key-from; add the path of the key, such as --key-from customer.id"))
			}
			parse := recordjson.ParseEvent
			if records {
				parse = recordjson.ParseRecord
			}
			parse = withKey(parse, key, keyPath{keyFrom, keyOptional})
			if a.server != nil {
				remote := a.server.Stream(names.stream, "")
				remote.Force = force
				return a.appendLines(cmd.Context(), remote, parse, timeout)
			}
			ctx := cmd.Context()
			if force {
				ctx = runtime.ForceAppend(ctx)
			}
			return a.withWriter(ctx, names.stream, func(s *runtime.Stream) error {
				return a.appendLines(ctx, newDirectLog(s, ""), parse, timeout)
			})
		},
	}
	a.declareArgs(cmd, &names, "STREAM")
	addKeyFlag(cmd, &key, "assign this `key` to every record")
	cmd.Flags().StringVar(&keyFrom, "key-from", "", "read each event's key from this JSON `path`, such as customer.id")
	cmd.Flags().BoolVar(&keyOptional, "key-optional", false, "append an event without a key if its --key-from value is missing or null")
	cmd.Flags().BoolVar(&records, "records", false, `read complete records, as printed by "evtlog replay", instead of events`)
	cmd.Flags().BoolVar(&force, "force", false, "append although the stream belongs to entities")
	cmd.Flags().DurationVar(&timeout, "timeout", 30*time.Second, "timeout for each batch of lines")
	beforeRun(cmd, func() error { return checkPositive("timeout", timeout) })
	a.addConnectionFlags(cmd)
	a.addOutputFlag(cmd, "id", "id")
	return cmd
}

// appendLines appends the lines of standard input in batches until the input ends or a line is
// rejected. The timeout applies to each batch.
func (a *app) appendLines(ctx context.Context, log eventLog, parse recordjson.Parser, timeout time.Duration) error {
	out := &itemPrinter{format: a.output, out: bufio.NewWriter(a.stdout)}
	budget := semaphore.NewWeighted(readAheadBytes)
	progress := a.startImportProgress()
	defer progress.stop()
	lines := readLines(ctx, a.stdin, parse, budget)
	for {
		batch, readErr := nextLines(ctx, lines)
		if err := a.appendBatch(ctx, log, batch, timeout, out); err != nil {
			return errors.Join(err, out.flush(false))
		}
		for _, l := range batch {
			budget.Release(l.size())
		}
		progress.add(batch)
		last := errors.Is(readErr, io.EOF)
		if err := out.flush(last); err != nil {
			return fmt.Errorf("cannot print the IDs of the appended records: %w", err)
		}
		if last {
			return nil
		}
		if readErr != nil {
			return readErr
		}
	}
}

// importProgress shows how much of the input has been appended.
type importProgress struct {
	*progress
	records int
	// inputBytes is the size of the input, or 0 if the input is not a regular file.
	inputBytes int64
}

// startImportProgress starts a status line, unless the line would mix with typed input or with IDs
// on the terminal. The caller must call stop.
func (a *app) startImportProgress() *importProgress {
	out := a.stderr
	if isTerminal(a.stdin) || isTerminal(a.stdout) || isPipe(a.stdout) {
		out = io.Discard
	}
	p := &importProgress{progress: startProgress(out)}
	p.setStatus("appending")
	if file, ok := a.stdin.(*os.File); ok {
		if info, err := file.Stat(); err == nil && info.Mode().IsRegular() {
			p.inputBytes = info.Size()
		}
	}
	return p
}

// isPipe reports whether w leads to another program, which may print to the same terminal.
func isPipe(w io.Writer) bool {
	file, ok := w.(*os.File)
	if !ok {
		return false
	}
	info, err := file.Stat()
	return err == nil && info.Mode()&os.ModeNamedPipe != 0
}

// add counts a batch that has been appended.
func (p *importProgress) add(batch []inputLine) {
	if len(batch) == 0 {
		return
	}
	p.records += len(batch)
	status := "appended " + quantity(p.records, "record")
	if done := batch[len(batch)-1].end; done <= p.inputBytes {
		status += fmt.Sprintf(", %d%% of %.1f MiB", 100*done/p.inputBytes, float64(p.inputBytes)/(1<<20))
	}
	p.setStatus("%s", status)
}

// appendBatch appends one batch and prints the ID of each record, up to the first rejected line.
func (a *app) appendBatch(ctx context.Context, log eventLog, batch []inputLine, timeout time.Duration, out *itemPrinter) error {
	if len(batch) == 0 {
		return nil
	}
	records := make([][]evtlog.Field, len(batch))
	for i, l := range batch {
		records[i] = l.fields
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	receipts, err := log.AppendBatch(ctx, records...)
	for i, r := range receipts {
		if r.Err != nil {
			return &lineError{line: batch[i].number, err: r.Err, appendedAfter: appendedLines(batch[i+1:], receipts[i+1:])}
		}
		if err := printReceipt(out, r.ID); err != nil {
			return err
		}
	}
	return err
}

// appendedLines returns the numbers of the lines whose receipts report success.
func appendedLines(batch []inputLine, receipts []evtlog.Receipt) []int {
	var lines []int
	for i, r := range receipts {
		if r.Err == nil {
			lines = append(lines, batch[i].number)
		}
	}
	return lines
}

func printReceipt(out *itemPrinter, id evtid.ID) error {
	switch out.format {
	case "id":
		return out.writeItem(id.AppendTo(nil))
	case "table":
		return out.writeItem(fmt.Appendf(nil, "%s  %s", id, localTime(id.Time())))
	}
	return out.writeItem(fmt.Appendf(nil, `{"id":"%s"}`, id))
}

// inputLine is one parsed line; number counts from 1.
type inputLine struct {
	number int
	// end is the number of input bytes up to and including this line.
	end    int64
	fields []evtlog.Field
	err    error
}

// size returns the share of readAheadBytes that the line occupies. The share is capped, because an
// invalid line could otherwise exceed the whole budget and block forever.
func (l inputLine) size() int64 { return int64(min(evtlog.Size(l.fields), evtlog.MaxRecordBytes)) }

// readLines parses the input in a separate goroutine, so that a batch can take the lines that are
// ready without waiting for more. It stops after the first invalid line. readLines acquires the
// size of each line from budget, and the caller must release that amount.
func readLines(ctx context.Context, in io.Reader, parse recordjson.Parser, budget *semaphore.Weighted) <-chan inputLine {
	lines := make(chan inputLine, maxBatchLines)
	go func() {
		defer close(lines)
		scan := bufio.NewScanner(in)
		// JSON escapes expand a byte to at most six bytes. The remainder allows for punctuation.
		scan.Buffer(make([]byte, 0, 64<<10), 8*evtlog.MaxRecordBytes+64<<10)
		number := 0
		var consumed int64
		scan.Split(func(data []byte, atEOF bool) (int, []byte, error) {
			n, line, err := bufio.ScanLines(data, atEOF)
			consumed += int64(n)
			return n, line, err
		})
		send := func(l inputLine) bool {
			if err := budget.Acquire(ctx, l.size()); err != nil {
				return false
			}
			select {
			case lines <- l:
				return l.err == nil
			case <-ctx.Done():
				return false
			}
		}
		for scan.Scan() {
			number++
			if recordjson.IsBlank(scan.Bytes()) {
				continue
			}
			fields, err := parse(scan.Bytes())
			if err == nil {
				err = evtlog.CheckFields(fields)
			}
			if !send(inputLine{number: number, end: consumed, fields: fields, err: err}) {
				return
			}
		}
		if err := scan.Err(); err != nil {
			if errors.Is(err, bufio.ErrTooLong) {
				err = fmt.Errorf("the line exceeds the record size limit of %d bytes; store large payloads elsewhere and append a reference", evtlog.MaxRecordBytes)
			}
			send(inputLine{number: number + 1, err: err})
		}
	}()
	return lines
}

// nextLines waits for one line and returns it with the other lines that are ready. It does not wait
// for a full batch, because a person may be typing.
//
// The error is io.EOF after the last line, a *lineError for an invalid line, or the cause of ctx.
// The lines that precede an error are returned with the error.
func nextLines(ctx context.Context, lines <-chan inputLine) (batch []inputLine, err error) {
	for size := 0; len(batch) < maxBatchLines && size < maxBatchBytes; {
		var l inputLine
		open := true
		if len(batch) == 0 {
			select {
			case l, open = <-lines:
			case <-ctx.Done():
				return nil, context.Cause(ctx)
			}
		} else {
			select {
			case l, open = <-lines:
			default:
				return batch, nil
			}
		}
		switch {
		case !open && ctx.Err() != nil: // readLines may have stopped before the end of the input
			return batch, context.Cause(ctx)
		case !open:
			return batch, io.EOF
		case l.err != nil:
			return batch, &lineError{line: l.number, err: l.err}
		}
		batch = append(batch, l)
		size += evtlog.Size(l.fields)
	}
	return batch, nil
}

// lineError reports a rejected input line. All earlier lines were appended. appendedAfter lists the
// later lines of the same batch that were appended too.
type lineError struct {
	line          int
	err           error
	appendedAfter []int
}

func (e *lineError) Error() string {
	problem, remedy := cutRemedy(e.err.Error())
	text := fmt.Sprintf("line %d: %s", e.line, problem)
	switch {
	case len(e.appendedAfter) > 0:
		text += fmt.Sprintf(" (all earlier lines were appended, and so were these later lines: %s)", lineRanges(e.appendedAfter))
	case e.line > 1:
		text += " (all earlier lines were appended)"
	}
	if errors.As(e.err, new(*json.SyntaxError)) {
		remedy = `write one JSON value per line, such as {"total":12.5}`
	}
	if uncertain, ok := errors.AsType[*evtlog.UncertainError](e.err); ok {
		remedy = fmt.Sprintf(`run "evtlog replay %s --from %s" before you retry, because this line and later lines may have been appended`, uncertain.Stream, uncertain.ID)
	}
	if remedy != "" {
		text += remedySeparator + remedy
	}
	return text
}

func (e *lineError) Unwrap() error { return e.err }

// lineRanges formats ascending line numbers as "4, 7-9".
func lineRanges(lines []int) string {
	var b strings.Builder
	for i := 0; i < len(lines); {
		last := i
		for last+1 < len(lines) && lines[last+1] == lines[last]+1 {
			last++
		}
		if i > 0 {
			b.WriteString(", ")
		}
		fmt.Fprint(&b, lines[i])
		if last > i {
			fmt.Fprintf(&b, "-%d", lines[last])
		}
		i = last + 1
	}
	return b.String()
}

// keyPath locates the record key inside a JSON event (--key-from). If optional is true, an event
// without a value at the path is appended without a key.
type keyPath struct {
	path     string
	optional bool
}

// withKey wraps parse so that it adds a key to each record, either the fixed key or the value that
// from locates in the event. If neither is set, withKey returns parse.
func withKey(parse recordjson.Parser, key string, from keyPath) recordjson.Parser {
	if key == "" && from.path == "" {
		return parse
	}
	return func(text []byte) ([]evtlog.Field, error) {
		fields, err := parse(text)
		if err != nil {
			return nil, err
		}
		if from.path == "" {
			return addKey(fields, key)
		}
		found, err := from.keyOf(evtlog.Record{Fields: fields})
		if err != nil {
			return nil, err
		}
		return addKey(fields, found)
	}
}

// addKey prepends a key field, unless key is empty. It returns an error if the record already
// contains a different key.
func addKey(fields []evtlog.Field, key string) ([]evtlog.Field, error) {
	own, has := evtlog.Record{Fields: fields}.Get(evtlog.KeyField)
	switch {
	case key == "" || own == key:
		return fields, nil
	case has:
		return nil, fmt.Errorf("the record's key %.40q conflicts with %q; remove the key from the record, or omit --key and --key-from", own, key)
	}
	return slices.Insert(fields, 0, evtlog.F(evtlog.KeyField, key)), nil
}

// keyOf returns the string at the path in the event, or the digits of the number there. It returns ""
// for an optional key that is missing or null.
func (p keyPath) keyOf(r evtlog.Record) (string, error) {
	event, _ := r.Get(evtlog.DataField)
	switch value := gjson.Get(event, p.path); {
	case value.Type == gjson.String:
		return value.Str, evtlog.CheckKey(value.Str)
	case value.Type == gjson.Number:
		return value.Raw, evtlog.CheckKey(value.Raw)
	case value.Type != gjson.Null:
		return "", fmt.Errorf("the value at --key-from path %q is %.40s, not a string or a number; correct the event or the path", p.path, value.Raw)
	case p.optional:
		return "", nil
	}
	return "", fmt.Errorf("the event has no value at --key-from path %q; correct the path, or add --key-optional to append such events without a key", p.path)
}
