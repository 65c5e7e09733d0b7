package main

import (
	"context"
	"fmt"
	"io"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redislog"
	"github.com/evtlog/evtlog/keyspace"
)

func (a *app) streamCommand() *cobra.Command {
	return group("stream", "Look at streams", a.streamListCommand(), a.streamInfoCommand())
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
			views, err := a.loadStreams(cmd, queue)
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

func (a *app) loadStreams(cmd *cobra.Command, queue string) ([]streamView, error) {
	client, err := a.open(cmd.Context())
	if err != nil {
		return nil, err
	}
	defer client.Close()
	names, err := client.Streams(cmd.Context(), queue)
	if err != nil {
		return nil, err
	}
	views := []streamView{}
	for _, name := range names {
		v, err := viewStream(cmd.Context(), client.Log(name))
		if err != nil {
			return nil, err
		}
		if v.exists { // else it was deleted meanwhile
			views = append(views, v)
		}
	}
	return views, nil
}

func (a *app) streamInfoCommand() *cobra.Command {
	var names arguments
	cmd := &cobra.Command{
		Use:   "info",
		Short: "Length, ends and archive edge of a stream",
		RunE: func(cmd *cobra.Command, _ []string) error {
			client, err := a.open(cmd.Context())
			if err != nil {
				return err
			}
			defer client.Close()
			v, err := viewStream(cmd.Context(), client.Log(names.stream))
			if err != nil {
				return err
			}
			if !v.exists {
				return absent(names.stream)
			}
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
	exists   bool
}

func viewStream(ctx context.Context, log *redislog.Log) (streamView, error) {
	info, err := log.Info(ctx)
	if err != nil {
		return streamView{}, err
	}
	archived, err := log.PublishedWatermark(ctx)
	return streamView{
		Stream: log.Stream(), Length: info.Length, First: info.First, Newest: info.Newest,
		Last: info.Last, Archived: archived, Groups: info.Groups, exists: info.Exists,
	}, err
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
