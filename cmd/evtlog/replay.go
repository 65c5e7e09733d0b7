package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"unicode"

	"github.com/spf13/cobra"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/admin/operation"
	"github.com/evtlog/evtlog/internal/codec/recordjson"
	"github.com/evtlog/evtlog/internal/codec/timearg"
	"github.com/evtlog/evtlog/runtime"
)

const missingArchiveRemedy = "specify the archive with --server, --data, --archive or --nodes, or start at a later record with --from"

func (a *app) replayCommand() *cobra.Command {
	var (
		names         arguments
		from, to, key string
		w             evtlog.Window
	)
	cmd := &cobra.Command{
		Use:        "replay",
		SuggestFor: []string{"read"},
		Short:      "Print the stored records of a stream",
		Long: `Print the records of a stream, oldest first. Records that were trimmed from Redis are
read from the archive, which requires --server, --data, --archive or --nodes.

Use --from and --to to select an inclusive range. Each flag accepts a record ID, an age
(90s, 5m, 2h, 7d), a date, a local time ("2026-01-02 15:04"), an RFC 3339 timestamp, or
one of the words now, today and yesterday.`,
		Example: `  evtlog replay shop/orders --data events
  evtlog replay shop/orders --data events --key ada --from 2h
  evtlog replay shop/orders --server http://127.0.0.1:4437 --reverse --limit 10 -o table`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := parseWindow(&w, from, to); err != nil {
				return usageError(err)
			}
			if a.server != nil {
				return a.replay(cmd.Context(), a.server.Stream(names.stream, key), w)
			}
			if a.archive.data.dir != "" {
				ignoreBrokenPipe() // "| head" must not leave the directory's temporary files behind
			}
			return a.withStream(cmd.Context(), names.stream, func(s *runtime.Stream) error {
				err := a.replay(cmd.Context(), newDirectLog(s, key), w)
				missing := errors.Is(err, evtlog.ErrUnreachable) || errors.Is(err, evtlog.ErrGap)
				if s.Admin().Archive() == nil && missing {
					return withRemedy(err, missingArchiveRemedy)
				}
				return err
			})
		},
	}
	a.declareArgs(cmd, &names, "STREAM")
	cmd.Flags().StringVar(&from, "from", "", "start at this `time` or ID (default: the oldest record)")
	cmd.Flags().StringVar(&to, "to", "", "end at this `time` or ID (default: the newest record)")
	cmd.Flags().IntVar(&w.Limit, "limit", 0, "maximum number of records (0 means no limit)")
	cmd.Flags().BoolVar(&w.Reverse, "reverse", false, "print the newest record first")
	addKeyFlag(cmd, &key, "print only the records with this `key`")
	a.addConnectionFlags(cmd)
	a.archive.addFlags(cmd, "read older records from")
	a.addOutputFlag(cmd, "jsonl", "id")
	return cmd
}

func (a *app) replay(ctx context.Context, s eventLog, w evtlog.Window) error {
	p := a.recordPrinter()
	for r, err := range s.Read(ctx, w) {
		if err != nil {
			return errors.Join(err, p.flush(false))
		}
		if err := p.print(r); err != nil {
			return errors.Join(err, p.flush(false))
		}
	}
	// Distinguish an empty result from a misspelled stream name. A server does this check itself.
	if d, direct := s.(directLog); direct && p.count == 0 {
		if err := operation.CheckExists(ctx, d.stream); err != nil {
			return err
		}
	}
	return p.flush(true)
}

// recordPrinter prints records incrementally in the selected output format.
type recordPrinter struct {
	itemPrinter
	// remote is true if the records come from a server, which does not report their storage tier.
	remote bool
	buf    []byte
}

func (a *app) recordPrinter() *recordPrinter {
	items := itemPrinter{format: a.output, out: bufio.NewWriterSize(a.stdout, 64<<10)}
	return &recordPrinter{itemPrinter: items, remote: a.server != nil}
}

func (p *recordPrinter) print(r evtlog.Record) error {
	p.buf = p.buf[:0]
	switch p.format {
	case "id":
		p.buf = r.ID.AppendTo(p.buf)
	case "table":
		source := r.Source.String()
		if p.remote {
			source = "server"
		}
		p.buf = fmt.Appendf(p.buf, "%s  %s  %-7s  %s", r.ID, localTime(r.ID.Time()), source, fieldsText(r.Fields))
	default:
		p.buf = recordjson.Append(p.buf, r)
	}
	return p.writeItem(p.buf)
}

// fieldsText formats a record for a table: name="value" for each field, followed by the JSON event.
func fieldsText(fields []evtlog.Field) string {
	event, rest := recordjson.CutEvent(fields)
	var words []string
	for _, f := range rest {
		name := strconv.Quote(f.Name)
		words = append(words, fmt.Sprintf("%s=%q", name[1:len(name)-1], f.Value))
	}
	if event != "" {
		words = append(words, printable(event))
	}
	return strings.Join(words, " ")
}

// printable returns JSON text on one line, with escapes for the characters that control a terminal.
func printable(event string) string {
	var b strings.Builder
	for _, r := range event {
		switch {
		case r < ' ': // white space between values
		case unicode.In(r, unicode.Cc, unicode.Bidi_Control):
			fmt.Fprintf(&b, `\u%04x`, r)
		default:
			b.WriteRune(r)
		}
	}
	return b.String()
}

func (a *app) tailCommand() *cobra.Command {
	var (
		names     arguments
		from, key string
	)
	cmd := &cobra.Command{
		Use:   "tail",
		Short: "Print records as they are appended",
		Long: `Print new records until you press Ctrl-C. With --from, the command first prints the
stored records from that point on. With --data, a server or an embedded program must be
running on the directory.

The command reconnects automatically, and reports on standard error any records that
were removed before they could be read. It fails if the next records were trimmed from
Redis and you did not specify their archive.`,
		Example: `  evtlog tail shop/orders --data events
  evtlog tail shop/orders --data events --key ada --from 5m -o jsonl`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			w := evtlog.Window{After: evtid.Max}
			if from != "" {
				if err := parseWindow(&w, from, ""); err != nil {
					return usageError(err)
				}
			}
			if a.server != nil {
				s := a.server.Stream(names.stream, key)
				end, err := s.End(cmd.Context()) // a server rejects offsets beyond the end
				if err != nil {
					return err
				}
				return a.tail(cmd.Context(), s, evtid.Earlier(w.After, end))
			}
			if a.archive.data.dir != "" { // holding the directory's lock would prevent a server from starting
				text := fmt.Sprintf("no server or program answers on the admin socket of data directory %q: %s", a.archive.data.dir, a.archive.data.socketErr)
				return withRemedy(&rewordedError{text: text, err: evtlog.ErrUnavailable}, `start the server or program, or read the stored records with "evtlog replay"`)
			}
			return a.withStream(cmd.Context(), names.stream, func(s *runtime.Stream) error {
				return a.tail(cmd.Context(), newDirectLog(s, key), w.After)
			})
		},
	}
	a.declareArgs(cmd, &names, "STREAM")
	cmd.Flags().StringVar(&from, "from", "", "`time` to start at: "+timearg.Help)
	addKeyFlag(cmd, &key, "print only the records with this `key`")
	a.addConnectionFlags(cmd)
	a.archive.addFlags(cmd, "read older records from")
	a.addOutputFlag(cmd, "table", "id")
	return cmd
}

// tail prints the records that follow the ID after until ctx is canceled. If after is evtid.Max,
// tail prints only new records.
func (a *app) tail(ctx context.Context, log eventLog, after evtid.ID) (err error) {
	if after == evtid.Max {
		after, err = log.End(ctx)
		if err != nil {
			return err
		}
	}
	p := a.recordPrinter()
	for page, err := range log.FollowPages(ctx, after) {
		d, direct := log.(directLog)
		lacksArchive := direct && d.stream.Admin().Archive() == nil
		if lacksArchive && errors.Is(err, evtlog.ErrUnreachable) {
			return errors.Join(withRemedy(err, missingArchiveRemedy), p.flush(true))
		}
		if err != nil {
			a.printError(err)
			continue
		}
		for _, r := range page.Records {
			if err := p.print(r); err != nil {
				return err
			}
		}
		if err := p.flush(false); err != nil {
			return err
		}
	}
	return p.flush(true)
}
