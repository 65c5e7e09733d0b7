package main

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"os"
	"slices"

	"github.com/spf13/cobra"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/httpclient"
	"github.com/evtlog/evtlog/runtime"
)

// eventLog is a stream in Redis and an archive, or behind --server.
type eventLog interface {
	evtlog.Reader
	End(ctx context.Context) (evtlog.ID, error)
	FollowPages(ctx context.Context, after evtlog.ID) iter.Seq2[runtime.Page, error]
	AppendBatch(ctx context.Context, records ...[]evtlog.Field) ([]evtlog.Receipt, error)
}

// directLog is an eventLog in Redis and an archive.
type directLog struct {
	runtime.Log
	stream *runtime.Stream
}

// directly returns the records of a key, or the whole stream if key is "".
func directly(s *runtime.Stream, key string) directLog {
	if key == "" {
		return directLog{Log: s, stream: s}
	}
	return directLog{Log: s.Key(key), stream: s}
}

func (d directLog) End(ctx context.Context) (evtlog.ID, error) { return d.stream.Admin().End(ctx) }

func (d directLog) FollowPages(ctx context.Context, after evtlog.ID) iter.Seq2[runtime.Page, error] {
	return runtime.FollowPages(ctx, d.Log, after)
}

// serverFlag declares --server. A flag that names Redis or an archive hides a server that comes
// from the environment or a context.
func (a *app) serverFlag(cmd *cobra.Command) {
	var server string
	direct := []string{"redis", "archive", "nodes", "bucket", "data"}
	cmd.Flags().StringVar(&server, "server", "", `URL of a running "evtlog serve", such as http://127.0.0.1:4437; its token is $EVTLOG_TOKEN`)
	before(cmd, func() (err error) {
		if server == "" || !cmd.Flags().Changed("server") && slices.ContainsFunc(direct, cmd.Flags().Changed) {
			return nil
		}
		if a.server, err = httpclient.New(server, os.Getenv("EVTLOG_TOKEN")); err != nil {
			return usage(fmt.Errorf("--server: %w", err))
		}
		if cmd.Flags().Changed("reverse") {
			return usage(errors.New("a server does not read in --reverse; give --from to get the newest records"))
		}
		return idle(cmd, "with --server", direct...)
	})
}
