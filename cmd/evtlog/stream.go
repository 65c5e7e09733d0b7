package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/admin/doctor"
	"github.com/evtlog/evtlog/internal/admin/operation"
	"github.com/evtlog/evtlog/keyspace"
)

func (a *app) streamCommand() *cobra.Command {
	return parentCommand("stream", "List, inspect, configure, trim or delete streams",
		a.streamListCommand(), a.streamInfoCommand(), a.streamConfigureCommand(), a.streamTrimCommand(), a.streamDeleteCommand())
}

func (a *app) streamListCommand() *cobra.Command {
	var queue string
	cmd := &cobra.Command{
		Use:     "list",
		Aliases: []string{"ls"},
		Short:   "List streams",
		Long: `List the streams with their number of records, newest record, consumer groups and open
dead letters. The counts cover Redis, the archive and the bucket. If one of those cannot
be read, the counts are lower bounds, which the table marks with a plus sign.`,
		Example: `  evtlog stream list --data events
  evtlog stream list --data events --queue shop -o json`,
		Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := checkName("queue", queue, keyspace.CheckQueue); err != nil {
				return err
			}
			streams, err := execute(cmd.Context(), a, operation.ListStreams{Queue: queue, WithTotals: true})
			if err != nil {
				return err
			}
			views := mapSlice(streams, viewStream)
			return a.printList(views, "STREAM\tRECORDS\tNEWEST\tGROUPS\tDEAD LETTERS", func(w io.Writer) {
				for _, v := range views {
					fmt.Fprintf(w, "%s\t%s\t%s\t%d\t%s\n", v.Stream, v.formatTotal(v.Records), idAndTime(v.NewestRecord), v.Groups, v.formatTotal(v.OpenDeadLetters))
				}
			})
		},
	}
	cmd.Flags().StringVar(&queue, "queue", "", "list only the streams in this `queue`, such as shop for shop/orders")
	a.addConnectionFlags(cmd)
	a.archive.addFlags(cmd, "count older records in")
	a.addOutputFlag(cmd, "table")
	return cmd
}

func (a *app) streamInfoCommand() *cobra.Command {
	var names arguments
	cmd := &cobra.Command{
		Use:   "info",
		Short: "Show where the records of a stream are stored",
		Long: `Show how many records of a stream are in Redis and in the archive. The counts overlap,
because an archived record stays in Redis until it is trimmed. The watermark is the ID
of the newest archived record.`,
		Example: "  evtlog stream info shop/orders --data events",
		RunE: func(cmd *cobra.Command, _ []string) error {
			stream, err := execute(cmd.Context(), a, operation.DescribeStream{Stream: names.stream})
			if err != nil {
				return err
			}
			return a.showStream(stream)
		},
	}
	a.declareArgs(cmd, &names, "STREAM")
	a.addConnectionFlags(cmd)
	a.archive.addFlags(cmd, "count older records in")
	a.addOutputFlag(cmd, "table")
	return cmd
}

func (a *app) showStream(s operation.Stream) error {
	v := viewStream(s)
	v.Entities = s.Entities
	inArchive := "0"
	switch in := s.InArchive; {
	case in != nil:
		v.Watermark = in.Watermark
		v.ArchiveRecords = in.Records
		inArchive = fmt.Sprint(in.Records)
		if in.Floor.NeedsBucket() {
			inArchive += ", plus older records in the bucket"
		}
	case !s.HasArchive && !s.Archived.IsZero():
		inArchive = "unknown; " + doctor.CountInArchive
	}
	return a.printObject(v, [][2]string{
		{"stream", string(v.Stream)},
		{"records", v.formatTotal(v.Records)},
		{"records in Redis", strconv.FormatInt(v.RedisRecords, 10)},
		{"records in the archive", inArchive},
		{"oldest in Redis", idAndTime(v.Oldest)},
		{"newest in Redis", idAndTime(v.Newest)},
		{"last ID", idAndTime(v.Last)},
		{"watermark", idAndTime(v.Watermark)},
		{"groups", strconv.FormatInt(v.Groups, 10)},
		{"open dead letters", v.formatTotal(v.OpenDeadLetters)},
		entitiesRow(v.Entities),
	})
}

func entitiesRow(marked bool) [2]string {
	if marked {
		return [2]string{"entities", "yes (other appends are rejected)"}
	}
	return [2]string{"entities", "no"}
}

func viewStream(s operation.Stream) streamView {
	return streamView{
		Stream: s.Name, RedisRecords: s.Length, Oldest: s.First, Newest: s.Newest, Last: s.Last, Watermark: s.Archived, Groups: s.Groups,
		Records: s.Totals.Records, NewestRecord: s.Totals.NewestRecord, OpenDeadLetters: s.Totals.OpenDeadLetters, Exact: s.Totals.Exact,
	}
}

// formatTotal marks a lower bound with a plus sign.
func (v streamView) formatTotal(n int64) string {
	if v.Exact {
		return strconv.FormatInt(n, 10)
	}
	return fmt.Sprintf("%d+", n)
}

// streamView is the output of "stream list" and "stream info". A missing ID is printed as "".
type streamView struct {
	Stream       evtlog.StreamName `json:"stream"`
	RedisRecords int64             `json:"redis_records"`
	Oldest       evtid.ID          `json:"oldest"`
	Newest       evtid.ID          `json:"newest"`
	Last         evtid.ID          `json:"last_id"`
	Watermark    evtid.ID          `json:"watermark"`
	Groups       int64             `json:"groups"`

	Records         int64    `json:"records"`
	NewestRecord    evtid.ID `json:"newest_record"`
	OpenDeadLetters int64    `json:"open_dead_letters"`
	Exact           bool     `json:"exact"`

	ArchiveRecords uint64 `json:"archive_records,omitempty"`
	Entities       bool   `json:"entities,omitempty"`
}

func (a *app) streamConfigureCommand() *cobra.Command {
	var (
		names      arguments
		configure  operation.Configure
		durability string
		expire     time.Duration
		yes        bool
	)
	cmd := &cobra.Command{
		Use:   "configure",
		Short: "Show or change the stored settings of a stream",
		Long: `An archived stream stores its durability and its idempotency window, and rejects a writer
that is configured differently. Without a new value, this command only shows the stored
settings.

To change a setting, stop the stream's writers, run this command, and start the writers
with the new configuration. Consumers can keep running. With the in-process Redis you
only need to change the configuration, which replaces the stored settings.

The stream also stores its expiry. With any Redis, a writer is rejected if a new or
shorter expiry would delete existing records. Count those records with --expire and
--dry-run, and confirm with --yes. The next writer with that expiry deletes them.

A program that starts entities marks their stream, which then rejects other appends. If
that was a mistake, stop the program, and remove the mark with --unmark-entities.`,
		Example: `  evtlog stream configure shop/orders --data events
  evtlog stream configure shop/orders --data events --expire 90d --dry-run

  # With the server stopped:
  evtlog stream configure shop/orders --data events --durability batch`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			configure.Stream = names.stream
			if cmd.Flags().Changed("durability") {
				if durability != "commit" && durability != "batch" {
					return usageError(errors.New("unknown --durability; use commit, or batch without a size, which each writer chooses"))
				}
				configure.Batch = new(durability == "batch")
			}
			if cmd.Flags().Changed("idempotency-window") {
				if err := checkPositive("idempotency-window", configure.IdempotencyWindow); err != nil {
					return err
				}
			}
			if cmd.Flags().Changed("expire") {
				if configure.DryRun == yes {
					return usageError(errors.New("--expire lets writers delete records permanently; pass either --yes to confirm or --dry-run to preview the change"))
				}
				configure.Expire = &expire
			}
			settings, err := execute(cmd.Context(), a, configure)
			if err != nil {
				return err
			}
			return a.showSettings(configure, settings)
		},
	}
	a.declareArgs(cmd, &names, "STREAM")
	cmd.Flags().StringVar(&durability, "durability", "", "new `durability`: commit or batch")
	cmd.Flags().DurationVar(&configure.IdempotencyWindow, "idempotency-window", 0, "how long an idempotency key is remembered, such as 5m or 1d")
	cmd.Flags().DurationVar(&expire, "expire", 0, "age at which records are deleted, such as 90d, or 0 for never")
	cmd.Flags().BoolVar(&configure.UnmarkEntities, "unmark-entities", false, "accept ordinary appends to a stream that belonged to entities")
	cmd.Flags().BoolVar(&configure.DryRun, "dry-run", false, "show what would happen without changing anything")
	cmd.Flags().BoolVar(&yes, "yes", false, "confirm a change of --expire")
	a.addConnectionFlags(cmd)
	a.archive.addFlags(cmd, "store the settings in")
	a.addOutputFlag(cmd, "table")
	return cmd
}

// settingsView is the output of "stream configure". A setting is "" if it is unknown or not stored.
type settingsView struct {
	Stream            evtlog.StreamName `json:"stream"`
	Durability        string            `json:"durability"`
	IdempotencyWindow string            `json:"idempotency_window"`
	Expire            string            `json:"expire"`
	Entities          bool              `json:"entities,omitempty"`
	Expiring          *int64            `json:"expiring_records,omitempty"`
	DryRun            bool              `json:"dry_run"`
}

func (a *app) showSettings(op operation.Configure, s operation.Configured) error {
	v := settingsView{Stream: op.Stream, Entities: s.Entities, DryRun: op.DryRun}
	if s.IdempotencyWindow != 0 {
		v.Durability, v.IdempotencyWindow = "commit", s.IdempotencyWindow.String()
	}
	if s.Batch {
		v.Durability = "batch"
	}
	if s.Expire != 0 {
		v.Expire = s.Expire.String()
	} else if s.HasArchive {
		v.Expire = "never"
	}
	rows := [][2]string{
		{"stream", string(op.Stream)}, {"durability", cmp.Or(v.Durability, "not stored")}, {"idempotency window", cmp.Or(v.IdempotencyWindow, "not stored")},
		{"expire", cmp.Or(v.Expire, "unknown; "+doctor.CountInArchive)}, entitiesRow(v.Entities),
	}
	if op.Expire != nil {
		v.Expiring = &s.Expiring
		rows = append(rows, [2]string{outcomeLabel(!op.DryRun, "will delete", "would delete"), quantity(s.Expiring, "record") + ", including dead letters"})
	}
	return a.printObject(v, rows)
}

// trimmedView is the output of "stream trim".
type trimmedView struct {
	Stream  evtlog.StreamName `json:"stream"`
	Records int64             `json:"records"`
	DryRun  bool              `json:"dry_run"`
}

func (a *app) streamTrimCommand() *cobra.Command {
	var (
		names arguments
		trim  operation.Trim
		yes   bool
	)
	cmd := &cobra.Command{
		Use:   "trim",
		Short: "Trim old records from Redis",
		Long: `Free memory in Redis by trimming a stream to a number of records (--keep-last) or to an
age (--keep-for). The records are archived first, so readers and consumer groups can
still read them.

Programs can keep using the stream, and you can safely interrupt the command and run it
again. To trim continuously, configure the stream's Redis retention instead.`,
		Example: `  evtlog stream trim shop/orders --data events --keep-last 1000 --dry-run
  evtlog stream trim shop/orders --data events --keep-for 2h --yes`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			trim.Stream = names.stream
			trim.DryRun = !yes
			if trim.NoArchive {
				a.archive = archiveFlags{} // the environment may name the archive of other streams
			}
			trimmed, err := execute(cmd.Context(), a, trim)
			if err != nil {
				return err
			}
			return a.printObject(trimmedView{Stream: names.stream, Records: trimmed, DryRun: !yes}, [][2]string{
				{"stream", string(names.stream)}, {outcomeLabel(yes, "trimmed", "would trim"), quantity(trimmed, "record")},
			})
		},
	}
	a.declareArgs(cmd, &names, "STREAM")
	cmd.Flags().Int64Var(&trim.KeepLast, "keep-last", 0, "number of records to keep in Redis")
	cmd.Flags().DurationVar(&trim.KeepFor, "keep-for", 0, "keep records younger than this in Redis, such as 2h or 7d")
	cmd.Flags().BoolVar(&trim.NoArchive, "no-archive", false, "trim a stream that has no archive, which permanently deletes the trimmed records")
	a.addConnectionFlags(cmd)
	a.archive.addFlags(cmd, "keep the trimmed records in")
	beforeRun(cmd, func() error { return a.checkTrim(cmd, trim) })
	addConfirmFlags(cmd, &yes, "cannot be undone")
	a.addOutputFlag(cmd, "table")
	return cmd
}

func (a *app) checkTrim(cmd *cobra.Command, trim operation.Trim) error {
	hasOneLimit := cmd.Flags().Changed("keep-last") != cmd.Flags().Changed("keep-for")
	isPositive := trim.KeepLast > 0 || trim.KeepFor > 0
	if !hasOneLimit || !isPositive {
		return usageError(errors.New("exactly one of --keep-last and --keep-for is required, and its value must be positive"))
	}
	if trim.NoArchive {
		return rejectUnused(cmd, "with --no-archive", "data", "archive", "nodes", "bucket")
	}
	if a.server == nil && !a.archive.isSet() {
		return usageError(errors.New("no archive specified; use --server, --data, --archive or --nodes, or pass --no-archive if the stream has no archive"))
	}
	return nil
}

func (a *app) streamDeleteCommand() *cobra.Command {
	var (
		names arguments
		yes   bool
	)
	cmd := &cobra.Command{
		Use:        "delete",
		SuggestFor: []string{"rm", "remove"},
		Short:      "Permanently delete a stream",
		Long: `Delete a stream with its consumer groups and dead letters from Redis, the archive and
the bucket. Unless you use --server or --data, specify the stream's archive and bucket.
You can safely interrupt the command and run it again.

First stop the programs that use the stream, because they would recreate it. A server
that executes this command can keep running. If the server's configuration lists the
stream, the server continues with an empty stream.`,
		Example: `  evtlog stream delete shop/orders --data events --dry-run
  evtlog stream delete shop/orders --data events --yes`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			v, err := execute(cmd.Context(), a, operation.DeleteStream{Stream: names.stream, DryRun: !yes})
			if err != nil {
				return err
			}
			if a.server == nil && a.archive.bucket == "" && !v.Watermark.IsZero() {
				a.notify("no --bucket was specified, so any records in a bucket remain there; if the archive uses a bucket, run the command again with --bucket")
			}
			return a.printObject(v, [][2]string{
				{outcomeLabel(yes, "deleted", "would delete"), string(v.Stream)}, {"records in Redis", fmt.Sprint(v.RedisRecords)}, {"groups", fmt.Sprint(v.Groups)},
				{"watermark", idAndTime(v.Watermark)}, {"objects in the bucket", strconv.Itoa(v.Objects)},
			})
		},
	}
	a.declareArgs(cmd, &names, "STREAM")
	a.addConnectionFlags(cmd)
	a.archive.addFlags(cmd, "delete from")
	addConfirmFlags(cmd, &yes, "cannot be undone")
	a.addOutputFlag(cmd, "table")
	return cmd
}

// erasedView is the output of "erase". Records includes dead letters.
type erasedView struct {
	Stream  evtlog.StreamName `json:"stream"`
	Records int               `json:"records"`
	DryRun  bool              `json:"dry_run"`
}

func (a *app) eraseCommand() *cobra.Command {
	var (
		names arguments
		yes   bool
	)
	cmd := &cobra.Command{
		Use:   "erase STREAM KEY...",
		Short: "Permanently erase all records with the given keys",
		Long: `Erase the records and dead letters of one or more keys from Redis, the archive and the
bucket, for example when a customer asks you to delete their data. Unless you use
--server or --data, specify the archive and the bucket that your programs use.

The command moves the stream to the bucket and rewrites every Parquet file that contains
the keys, so pass many keys in one call. You can safely interrupt the command and run it
again. See docs/operate/retention.md for the places where erased data can remain.`,
		Example: `  evtlog erase shop/orders ada --data events --dry-run
  evtlog erase shop/orders ada --data events --yes`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) < 2 || slices.Contains(args, "") {
				return argumentError(cmd, "missing argument STREAM or KEY")
			}
			return names.parse(args[:1], "STREAM")
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			if a.server == nil && a.archive.bucket == "" && a.archive.data.dir == "" {
				return usageError(errors.New("no bucket specified; use --server, --data, or --bucket with --nodes or --archive"))
			}
			keys := mapSlice(slices.Compact(slices.Sorted(slices.Values(args[1:]))), func(key string) operation.Key { return operation.Key(key) })
			erased, err := execute(cmd.Context(), a, operation.Erase{Stream: names.stream, Keys: keys, DryRun: !yes})
			if err != nil {
				return err
			}
			if yes {
				a.notify(`erased data can remain in older backups, in Redis's persistence files, and in the archive file until you run "evtlog archive compact"; see docs/operate/retention.md`)
			}
			return a.printObject(erasedView{Stream: names.stream, Records: erased, DryRun: !yes}, [][2]string{
				{"stream", string(names.stream)}, {outcomeLabel(yes, "erased", "would erase"), quantity(erased, "record") + ", including dead letters"},
			})
		},
	}
	a.addConnectionFlags(cmd)
	a.archive.addFlags(cmd, "erase from")
	addConfirmFlags(cmd, &yes, "cannot be undone")
	a.addOutputFlag(cmd, "table")
	return cmd
}
