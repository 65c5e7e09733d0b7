package main

import (
	"context"
	"fmt"
	"io"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/keyspace"
	"github.com/evtlog/evtlog/runtime"
)

func (a *app) streamCommand() *cobra.Command {
	return group("stream", "Look at streams, or delete one", a.streamListCommand(), a.streamInfoCommand(), a.streamDeleteCommand())
}

func (a *app) streamListCommand() *cobra.Command {
	var queue string
	cmd := &cobra.Command{
		Use:     "ls",
		Short:   "List the streams with their length, newest record and groups",
		Example: "  evtlog stream ls\n  evtlog stream ls --queue cm -o json",
		Args:    noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := named("queue", queue, keyspace.CheckQueue); err != nil {
				return err
			}
			views, err := a.loadStreams(cmd.Context(), queue)
			if err != nil {
				return err
			}
			return a.list(views, "STREAM\tRECORDS\tNEWEST\tGROUPS", func(w io.Writer) {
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

// loadStreams describes those of the named streams that exist, or without names all of a queue.
func (a *app) loadStreams(ctx context.Context, queue string, names ...evtlog.StreamName) ([]streamView, error) {
	views := []streamView{}
	add := func(s *runtime.Stream) error {
		info, err := s.Info(ctx)
		if info.Exists {
			views = append(views, streamView{
				Stream: s.Name(), Length: info.Length, First: info.First, Newest: info.Newest,
				Last: info.Last, Archived: info.Archived, Groups: info.Groups,
			})
		}
		return err
	}
	err := a.withRuntime(ctx, func(rt *runtime.Runtime) (err error) {
		if len(names) == 0 {
			names, err = rt.List(ctx, queue)
		}
		for i := 0; i < len(names) && err == nil; i++ {
			err = visit(ctx, rt, names[i], nil, add)
		}
		return err
	})
	return views, err
}

func (a *app) streamInfoCommand() *cobra.Command {
	var names arguments
	cmd := &cobra.Command{
		Use:   "info",
		Short: "Length, ends and archive edge of a stream",
		RunE: func(cmd *cobra.Command, _ []string) error {
			views, err := a.loadStreams(cmd.Context(), "", names.stream)
			if err != nil {
				return err
			}
			if len(views) == 0 {
				return absent(names.stream)
			}
			v := views[0]
			return a.show(v, [][2]string{
				{"stream", string(v.Stream)},
				{"records", strconv.FormatInt(v.Length, 10)},
				{"oldest", idAndTime(v.First)},
				{"newest", idAndTime(v.Newest)},
				{"last id", idAndTime(v.Last)},
				{"archived up to", idAndTime(v.Archived)},
				{"groups", strconv.FormatInt(v.Groups, 10)},
			})
		},
	}
	a.take(cmd, &names, "STREAM")
	a.outputFlag(cmd, "table")
	return cmd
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
