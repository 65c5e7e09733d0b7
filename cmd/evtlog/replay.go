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

func (a *app) replayCommand() *cobra.Command {
	var (
		names         arguments
		from, to, key string
		w             evtlog.Window
	)
	cmd := &cobra.Command{
		Use:   "replay",
		Short: "Print the records of a stream, or those of a stretch of time",
		Long: "Prints the records from --from to --to, the oldest first. Both ends are included. Records\n" +
			"that have left Redis come from the archive of --server, --data, --archive or --nodes.\n\n" +
			"--from and --to take " + timearg.Help + ".",
		Example: "  evtlog replay shop/orders --from 5m\n  evtlog replay shop/orders --from yesterday --to today --nodes archive-1:7461",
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
					return fmt.Errorf("%w; name an archive with --server, --data, --archive or --nodes, or begin later with --from", err)
				}
				return err
			})
		},
	}
	a.declareArgs(cmd, &names, "STREAM")
	cmd.Flags().StringVar(&from, "from", "", "first time or id (default: the oldest record)")
	cmd.Flags().StringVar(&to, "to", "", "last time or id (default: the newest record)")
	cmd.Flags().IntVar(&w.Limit, "limit", 0, "largest number of records (0: all)")
	cmd.Flags().BoolVar(&w.Reverse, "reverse", false, "newest first")
	addKeyFlag(cmd, &key, "only the records of this key")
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
		Long: "Prints new records, or those from --from on, until it is interrupted. It reconnects\n" +
			"by itself. Records that are gone before they could be read are named on standard\n" +
			"error. If the next records are only in an archive that no flag names, it ends.",
		Example: "  evtlog tail shop/orders\n  evtlog tail shop/orders --from 5m -o jsonl | jq .data",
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
				return fmt.Errorf(`%w: no server or program answers on the admin socket of %s (%s); start one, or read the records with "evtlog replay"`,
					evtlog.ErrUnavailable, a.archive.data.dir, a.archive.data.socketErr.Error())
			}
			return a.withStream(cmd.Context(), names.stream, func(s *runtime.Stream) error {
				return a.tail(cmd.Context(), newDirectLog(s, key), w.After)
			})
		},
	}
	a.declareArgs(cmd, &names, "STREAM")
	cmd.Flags().StringVar(&from, "from", "", "begin at "+timearg.Help)
	addKeyFlag(cmd, &key, "only the records of this key")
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
			return errors.Join(fmt.Errorf("%w; name it with --server, --data, --archive or --nodes, or begin later with --from", err), p.flush(true))
		}
		if err != nil {
			fmt.Fprintln(a.stderr, "evtlog:", err)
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
