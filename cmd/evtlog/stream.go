package main

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/admin/doctor"
	"github.com/evtlog/evtlog/internal/admin/operation"
	"github.com/evtlog/evtlog/keyspace"
)

func (a *app) streamCommand() *cobra.Command {
	return parentCommand("stream", "Inspect streams, or trim or delete one", a.streamListCommand(), a.streamInfoCommand(), a.streamTrimCommand(), a.streamDeleteCommand())
}

func (a *app) streamListCommand() *cobra.Command {
	var queue string
	cmd := &cobra.Command{
		Use:     "ls",
		Short:   "List the streams with their records in Redis and their groups",
		Example: "  evtlog stream ls\n  evtlog stream ls --queue shop -o json",
		Args:    noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := checkName("queue", queue, keyspace.CheckQueue); err != nil {
				return err
			}
			streams, err := execute(cmd.Context(), a, operation.ListStreams{Queue: queue})
			if err != nil {
				return err
			}
			views := mapSlice(streams, viewStream)
			return a.printList(views, "STREAM\tIN REDIS\tNEWEST\tGROUPS", func(w io.Writer) {
				for _, v := range views {
					fmt.Fprintf(w, "%s\t%d\t%s\t%d\n", v.Stream, v.RedisRecords, idAndTime(v.Newest), v.Groups)
				}
			})
		},
	}
	cmd.Flags().StringVar(&queue, "queue", "", "only the streams of this queue")
	a.addConnectionFlags(cmd)
	a.addOutputFlag(cmd, "table")
	return cmd
}

func (a *app) streamInfoCommand() *cobra.Command {
	var names arguments
	cmd := &cobra.Command{
		Use:   "info",
		Short: "Count the records of a stream in Redis and in the archive, and show its ends",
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
	a.archive.addFlags(cmd, "count in")
	a.addOutputFlag(cmd, "table")
	return cmd
}

func (a *app) showStream(s operation.Stream) error {
	v := viewStream(s)
	inArchive := "0"
	switch in := s.InArchive; {
	case in != nil:
		v.Watermark = in.Watermark
		v.ArchiveRecords = in.Records
		inArchive = fmt.Sprint(in.Records)
		if in.Floor.NeedsBucket() {
			inArchive += ", and older ones in the bucket"
		}
	case !s.HasArchive && !s.Archived.IsZero():
		inArchive = "unknown; " + doctor.CountInArchive
	}
	return a.printObject(v, [][2]string{
		{"stream", string(v.Stream)},
		{"records in Redis", strconv.FormatInt(v.RedisRecords, 10)},
		{"records in the archive", inArchive},
		{"oldest in Redis", idAndTime(v.Oldest)},
		{"newest in Redis", idAndTime(v.Newest)},
		{"last id", idAndTime(v.Last)},
		{"watermark", idAndTime(v.Watermark)},
		{"groups", strconv.FormatInt(v.Groups, 10)},
	})
}

func viewStream(s operation.Stream) streamView {
	return streamView{Stream: s.Name, RedisRecords: s.Length, Oldest: s.First, Newest: s.Newest, Last: s.Last, Watermark: s.Archived, Groups: s.Groups}
}

// streamView is the output of "stream ls" and "stream info". A missing ID is printed as "".
type streamView struct {
	Stream       evtlog.StreamName `json:"stream"`
	RedisRecords int64             `json:"redis_records"`
	Oldest       evtid.ID          `json:"oldest"`
	Newest       evtid.ID          `json:"newest"`
	Last         evtid.ID          `json:"last_id"`
	Watermark    evtid.ID          `json:"watermark"`
	Groups       int64             `json:"groups"`

	ArchiveRecords uint64 `json:"archive_records,omitempty"`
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
		Short: "Remove the older records of a stream from Redis, by length or by age",
		Long: "The records are archived first, so reads and groups then get them from the archive. The stream's\n" +
			"programs may run meanwhile. It may be interrupted and repeated. To trim regularly, give the\n" +
			"stream a retention.",
		Example: "  evtlog stream trim shop/orders --keep-for 2h --data events --yes\n" +
			"  evtlog stream trim shop/clicks --keep-last 1000 --no-archive --dry-run",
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
				{"stream", string(names.stream)}, {outcomeLabel(yes, "trimmed", "would trim"), fmt.Sprintf("%d records", trimmed)},
			})
		},
	}
	a.declareArgs(cmd, &names, "STREAM")
	cmd.Flags().Int64Var(&trim.KeepLast, "keep-last", 0, "number of newest records that stay in Redis")
	cmd.Flags().DurationVar(&trim.KeepFor, "keep-for", 0, "age up to which records stay in Redis, such as 2h or 7d")
	cmd.Flags().BoolVar(&trim.NoArchive, "no-archive", false, "the stream has no archive: trimmed records are gone for good")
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
		return usageError(errors.New("give one of --keep-last and --keep-for, with a value above 0"))
	}
	if trim.NoArchive {
		return rejectUnused(cmd, "with --no-archive", "data", "archive", "nodes", "bucket")
	}
	if a.server == nil && !a.archive.isSet() {
		return usageError(errors.New("name the stream's archive with --server, --data, --archive or --nodes; if it has none, give --no-archive"))
	}
	return nil
}

func (a *app) streamDeleteCommand() *cobra.Command {
	var (
		names arguments
		yes   bool
	)
	cmd := &cobra.Command{
		Use:   "delete",
		Short: "Delete a stream with its groups and dead letters from Redis, archive and bucket",
		Long: "Prints the stream as it was. Stop the programs that use it first: they create it again.\n" +
			"The server that deletes it may run; if its configuration names the stream, that is then\n" +
			"empty. Without --server or --data, name the archive and the bucket, if the stream has\n" +
			"them. It may be interrupted and repeated.",
		Example: "  evtlog stream delete shop/orders --data events --yes\n" +
			"  evtlog stream delete shop/orders --nodes archive-1:7461 --bucket s3://events/prod --dry-run",
		RunE: func(cmd *cobra.Command, _ []string) error {
			v, err := execute(cmd.Context(), a, operation.DeleteStream{Stream: names.stream, DryRun: !yes})
			if err != nil {
				return err
			}
			if a.server == nil && a.archive.bucket == "" && !v.Watermark.IsZero() {
				fmt.Fprintln(a.stderr, "no --bucket was given; if the archive has one, its records stay there until you repeat this with it")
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
		Short: "Remove the records and dead letters of keys from Redis, archive and bucket",
		Long: "Moves the stream to the bucket, and rewrites the objects that have the keys: pass many\n" +
			"keys per call. Without --server or --data, name the bucket that your programs use. It may be\n" +
			"interrupted and repeated. docs/reference/limits.md lists where erased bytes can remain.",
		Example: "  evtlog erase shop/orders customer-7 --data events --yes\n" +
			"  evtlog erase shop/orders customer-7 --nodes archive-1:7461 --bucket s3://events/prod --dry-run",
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) < 2 || slices.Contains(args, "") {
				return usageError(fmt.Errorf("STREAM or KEY is missing: %s", cmd.UseLine()))
			}
			return names.parse(args[:1], "STREAM")
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			if a.server == nil && a.archive.bucket == "" && a.archive.data.dir == "" {
				return usageError(errors.New("erase needs --server, --data, or --bucket with --nodes or --archive"))
			}
			keys := mapSlice(slices.Compact(slices.Sorted(slices.Values(args[1:]))), func(key string) operation.Key { return operation.Key(key) })
			erased, err := execute(cmd.Context(), a, operation.Erase{Stream: names.stream, Keys: keys, DryRun: !yes})
			if err != nil {
				return err
			}
			if yes {
				fmt.Fprintln(a.stderr, `the bytes can remain in older backups, in Redis's files, and in the archive's until "evtlog archive compact"; see docs/reference/limits.md`)
			}
			return a.printObject(erasedView{Stream: names.stream, Records: erased, DryRun: !yes}, [][2]string{
				{"stream", string(names.stream)}, {outcomeLabel(yes, "erased", "would erase"), fmt.Sprintf("%d records and dead letters", erased)},
			})
		},
	}
	a.addConnectionFlags(cmd)
	a.archive.addFlags(cmd, "erase in")
	addConfirmFlags(cmd, &yes, "cannot be undone")
	a.addOutputFlag(cmd, "table")
	return cmd
}
