package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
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

// The lines of one round trip are complete at appendBatch lines or at appendBatchBytes.
const (
	appendBatch      = 256
	appendBatchBytes = 4 << 20
	// readAheadBytes limits the lines that have been read but not appended.
	readAheadBytes = 2 * appendBatchBytes
)

func (a *app) appendCommand() *cobra.Command {
	var (
		names        arguments
		records      bool
		keyOptional  bool
		key, keyFrom string
		timeout      time.Duration
	)
	cmd := &cobra.Command{
		Use:   "append",
		Short: "Append the JSON lines of standard input, and print the id of each",
		Long: "Each line is one event: any JSON value. It is stored in the field \"data\", without\n" +
			"white space and otherwise unchanged. One id per line is printed, in order. A line\n" +
			"that is rejected ends the command with its number; the lines before it are kept.\n\n" +
			"With --records each line is a record as replay prints it. That copies a stream,\n" +
			"under new ids, and writes flat fields: {\"fields\":{\"name\":\"value\"}}.",
		Example: "  evtlog append shop/orders --key-from customer.id < events.jsonl\n  evtlog replay shop/orders | evtlog append shop/copy --records",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if key != "" && keyFrom != "" {
				return usage(errors.New("--key and --key-from exclude each other; give one of them"))
			}
			if keyOptional && keyFrom == "" {
				return usage(errors.New("--key-optional needs --key-from; give the path of the key"))
			}
			parse := recordjson.ParseEvent
			if records {
				parse = recordjson.ParseRecord
			}
			parse = withKey(parse, key, keyPath{keyFrom, keyOptional})
			if a.server != nil {
				return a.appendLines(cmd.Context(), a.server.Stream(names.stream, ""), parse, timeout)
			}
			return a.withWriter(cmd.Context(), names.stream, func(s *runtime.Stream) error {
				return a.appendLines(cmd.Context(), directly(s, ""), parse, timeout)
			})
		},
	}
	a.declareArgs(cmd, &names, "STREAM")
	keyFlag(cmd, &key, "give each record this key")
	cmd.Flags().StringVar(&keyFrom, "key-from", "", "take the key from this `path` in each event, such as customer.id")
	cmd.Flags().BoolVar(&keyOptional, "key-optional", false, "append an event without a key if the path of --key-from is missing or null")
	cmd.Flags().BoolVar(&records, "records", false, "the lines are records as replay prints them, not events")
	cmd.Flags().DurationVar(&timeout, "timeout", 30*time.Second, "how long one append may take")
	beforeRun(cmd, func() error { return checkPositive("timeout", timeout) })
	a.connectionFlags(cmd)
	a.outputFlag(cmd, "id", "id")
	return cmd
}

func (a *app) appendLines(ctx context.Context, log eventLog, parse recordjson.Parser, timeout time.Duration) error {
	out := &itemPrinter{format: a.output, out: bufio.NewWriter(a.out)}
	room := semaphore.NewWeighted(readAheadBytes)
	lines := readLines(ctx, a.in, parse, room)
	for {
		batch, readErr := nextLines(ctx, lines)
		if err := a.appendOnce(ctx, log, batch, timeout, out); err != nil {
			return errors.Join(err, out.flush(false))
		}
		for _, l := range batch {
			room.Release(l.size())
		}
		last := errors.Is(readErr, io.EOF)
		if err := out.flush(last); err != nil {
			return fmt.Errorf("receipts: %w", err)
		}
		if last {
			return nil
		}
		if readErr != nil {
			return readErr
		}
	}
}

// appendOnce appends one batch and prints a receipt for each committed record.
func (a *app) appendOnce(ctx context.Context, log eventLog, batch []inputLine, timeout time.Duration, out *itemPrinter) error {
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
			return &lineError{line: batch[i].number, err: r.Err, later: kept(batch[i+1:], receipts[i+1:])}
		}
		if err := printReceipt(out, r.ID); err != nil {
			return err
		}
	}
	return err
}

// kept returns the numbers of the lines that were committed.
func kept(batch []inputLine, receipts []evtlog.Receipt) []int {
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
		return out.put(id.AppendTo(nil))
	case "table":
		return out.put(fmt.Appendf(nil, "%s  %s", id, localTime(id.Time())))
	}
	return out.put(fmt.Appendf(nil, `{"id":"%s"}`, id))
}

// inputLine is one parsed line; number counts from 1.
type inputLine struct {
	number int
	fields []evtlog.Field
	err    error
}

// size is the part of readAheadBytes that the line uses. An invalid line can be larger than a record.
func (l inputLine) size() int64 { return int64(min(evtlog.Size(l.fields), evtlog.MaxRecordBytes)) }

// readLines parses lines in a goroutine of its own, so that a batch can take the available
// lines without waiting for more. It acquires the size of each line from room, and the caller releases it.
func readLines(ctx context.Context, in io.Reader, parse recordjson.Parser, room *semaphore.Weighted) <-chan inputLine {
	lines := make(chan inputLine, appendBatch)
	go func() {
		defer close(lines)
		scan := bufio.NewScanner(in)
		// A byte takes at most six in JSON; the rest is for punctuation.
		scan.Buffer(make([]byte, 0, 64<<10), 8*evtlog.MaxRecordBytes+64<<10)
		number := 0
		send := func(l inputLine) bool {
			if err := room.Acquire(ctx, l.size()); err != nil {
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
			if !send(inputLine{number: number, fields: fields, err: err}) {
				return
			}
		}
		if err := scan.Err(); err != nil {
			if errors.Is(err, bufio.ErrTooLong) {
				err = fmt.Errorf("it is longer than a record of %d bytes can be; store the body elsewhere", evtlog.MaxRecordBytes)
			}
			send(inputLine{number: number + 1, err: err})
		}
	}()
	return lines
}

// nextLines returns the lines that have been read. If there are none yet, it waits for one until
// ctx ends, because a person may be typing. The error is io.EOF itself after the last line, a
// *lineError, or the cause of ctx; lines before it are returned with it.
func nextLines(ctx context.Context, lines <-chan inputLine) (batch []inputLine, err error) {
	for size := 0; len(batch) < appendBatch && size < appendBatchBytes; {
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

// lineError names the input line that was rejected. All lines before it were appended, and
// so were the lines in later: they follow it, and were sent in the same batch.
type lineError struct {
	line  int
	err   error
	later []int
}

func (e *lineError) Error() string {
	text := fmt.Sprintf("line %d: %v; the lines before it were appended", e.line, e.err)
	if len(e.later) > 0 {
		text += ", and of those after it " + lineRanges(e.later)
	}
	var uncertain *evtlog.UncertainError
	if errors.As(e.err, &uncertain) {
		text += fmt.Sprintf("; check whether this one was, with \"evtlog replay %s --from %s --to %s\"", uncertain.Stream, uncertain.ID, uncertain.ID)
	}
	return text
}

func (e *lineError) Unwrap() error { return e.err }

// lineRanges writes ascending line numbers as "4, 7-9".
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

// keyPath is the place of the key in an event. If optional is true, an event may have no value there.
type keyPath struct {
	path     string
	optional bool
}

// withKey returns a parser that adds a key to each record: the given one, or the value at a path
// in its event. If both are "", it returns parse.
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

// addKey gives a record a key, unless key is "". It is an error if the record has another one.
func addKey(fields []evtlog.Field, key string) ([]evtlog.Field, error) {
	own, has := evtlog.Record{Fields: fields}.Get(evtlog.KeyField)
	switch {
	case key == "" || own == key:
		return fields, nil
	case has:
		return nil, fmt.Errorf("the record has the key %.40q, not %q; remove its key, or leave out the flag", own, key)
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
		return "", fmt.Errorf("--key-from: %s is %.40s, not a string or a number; correct the line or the path", p.path, value.Raw)
	case p.optional:
		return "", nil
	}
	return "", fmt.Errorf("--key-from: the event has no value at %s; correct the line or the path, or add --key-optional to append such events without a key", p.path)
}
