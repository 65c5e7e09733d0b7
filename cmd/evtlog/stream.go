package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/datadir"
	"github.com/evtlog/evtlog/keyspace"
	"github.com/evtlog/evtlog/runtime"
)

func (a *app) streamCommand() *cobra.Command {
	return group("stream", "Inspect streams, or trim or delete one", a.streamListCommand(), a.streamInfoCommand(), a.streamTrimCommand(), a.streamDeleteCommand())
}

func (a *app) streamListCommand() *cobra.Command {
	var queue string
	cmd := &cobra.Command{
		Use:     "ls",
		Short:   "List the streams with their length, newest record and groups",
		Example: "  evtlog stream ls\n  evtlog stream ls --queue shop -o json",
		Args:    noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := named("queue", queue, keyspace.CheckQueue); err != nil {
				return err
			}
			views, err := a.loadStreams(cmd.Context(), queue)
			if err != nil {
				return err
			}
			return a.list(views, "STREAM\tIN REDIS\tNEWEST\tGROUPS", func(w io.Writer) {
				for _, v := range views {
					fmt.Fprintf(w, "%s\t%d\t%s\t%d\n", v.Stream, v.Length, idAndTime(v.Newest), v.Groups)
				}
			})
		},
	}
	cmd.Flags().StringVar(&queue, "queue", "", "only the streams of this queue")
	a.outputFlag(cmd, "table")
	return cmd
}

// loadStreams describes the streams of a queue, or with "" all.
func (a *app) loadStreams(ctx context.Context, queue string) ([]streamView, error) {
	views := []streamView{}
	add := func(s *runtime.Stream) error {
		info, err := s.Admin().Info(ctx)
		if info.Exists {
			views = append(views, viewOfStream(s.Name(), info))
		}
		return err
	}
	err := a.withRuntime(ctx, func(rt *runtime.Runtime) error {
		names, err := rt.List(ctx, queue)
		for i := 0; i < len(names) && err == nil; i++ {
			err = visit(ctx, rt, names[i], nil, add)
		}
		return err
	})
	return views, err
}

func (a *app) streamInfoCommand() *cobra.Command {
	var (
		names arguments
		join  joinFlags
	)
	cmd := &cobra.Command{
		Use:   "info",
		Short: "Count the records of a stream in Redis and in the archive, and show its ends",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.withStream(cmd.Context(), names.stream, &join, func(s *runtime.Stream) error {
				return a.streamInfo(cmd.Context(), s, &join)
			})
		},
	}
	a.take(cmd, &names, "STREAM")
	join.addWithData(cmd, "count in", datadir.Command)
	a.outputFlag(cmd, "table")
	return cmd
}

func (a *app) streamInfo(ctx context.Context, s *runtime.Stream, join *joinFlags) error {
	if err := join.restoreGroups(ctx, s); err != nil {
		return err
	}
	info, infoErr := s.Admin().Info(ctx)
	all, err := join.streams(ctx)
	if err := cmp.Or(infoErr, err, checkKnown(ctx, s)); err != nil {
		return err
	}
	v, inArchive := viewOfStream(s.Name(), info), "0"
	if i := slices.IndexFunc(all, func(in archive.Stream) bool { return in.Name == s.Name() }); i >= 0 {
		v.Archived, v.ArchiveRecords, inArchive = all[i].Watermark, all[i].Records, fmt.Sprint(all[i].Records)
		if floor := all[i].Floor; floor.Deleted.Less(floor.Dropped) {
			inArchive += ", and older ones in the bucket"
		}
	} else if s.Admin().Archive() == nil && !info.Archived.IsZero() {
		inArchive = "unknown; give --archive or --nodes, or see the console"
	}
	return a.show(v, [][2]string{
		{"stream", string(v.Stream)},
		{"records in Redis", strconv.FormatInt(v.Length, 10)},
		{"records in the archive", inArchive},
		{"oldest in Redis", idAndTime(v.First)},
		{"newest in Redis", idAndTime(v.Newest)},
		{"last id", idAndTime(v.Last)},
		{"archived up to", idAndTime(v.Archived)},
		{"groups", strconv.FormatInt(v.Groups, 10)},
	})
}

func viewOfStream(name evtlog.StreamName, i runtime.StreamInfo) streamView {
	return streamView{Stream: name, Length: i.Length, First: i.First, Newest: i.Newest, Last: i.Last, Archived: i.Archived, Groups: i.Groups}
}

// streamView is a stream as "stream ls" and "stream info" show it. Absent ids are "".
type streamView struct {
	Stream   evtlog.StreamName `json:"stream"`
	Length   int64             `json:"length"`
	First    evtid.ID          `json:"first"`
	Newest   evtid.ID          `json:"newest"`
	Last     evtid.ID          `json:"last_generated"`
	Archived evtid.ID          `json:"archived"`
	Groups   int64             `json:"groups"`

	ArchiveRecords uint64 `json:"archive_records,omitempty"`
}

func absent(stream evtlog.StreamName) error {
	return fmt.Errorf("stream %s: %w; it is created by the first append", stream, errNotFound)
}

func idAndTime(id evtid.ID) string {
	if id.IsZero() {
		return "-"
	}
	return id.String() + " (" + id.Time().Format("2006-01-02 15:04:05.000") + ")"
}
