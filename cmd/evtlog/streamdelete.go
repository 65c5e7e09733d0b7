package main

import (
	"cmp"
	"context"
	"fmt"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/datadir"
	"github.com/evtlog/evtlog/runtime"
)

// tiersView is a stream in Redis, archive and bucket.
type tiersView struct {
	Stream   evtlog.StreamName `json:"stream"`
	Length   int64             `json:"length"`
	Groups   int64             `json:"groups"`
	Archived evtlog.ID         `json:"archived"`
	Objects  int               `json:"objects"`
}

// viewTiers returns an error if no tier knows the stream or its dead letters.
func viewTiers(ctx context.Context, s *runtime.Stream) (tiersView, error) {
	info, infoErr := s.Admin().Info(ctx)
	dead, deadErr := s.Dead().Admin().Info(ctx)
	w, archiveErr := s.Admin().Watermark(ctx)
	stored, err := s.Admin().Bucket(ctx)
	if err = cmp.Or(infoErr, deadErr, archiveErr, err); err == nil && !info.Exists && !dead.Exists && w.IsZero() && stored.Objects == 0 {
		err = absent(s.Name())
	}
	return tiersView{Stream: s.Name(), Length: info.Length, Groups: info.Groups, Archived: cmp.Or(w, info.Archived), Objects: stored.Objects}, err
}

func (a *app) streamDeleteCommand() *cobra.Command {
	var (
		names arguments
		join  joinFlags
		yes   bool
	)
	cmd := &cobra.Command{
		Use:   "delete",
		Short: "Delete a stream with its groups and dead letters from Redis, archive and bucket",
		Long: "Prints the stream as it was. Stop the programs that use it first: they create it again.\n" +
			"Name its archive and its bucket, if it has them. It may be interrupted and repeated.",
		Example: "  evtlog stream delete shop/orders --nodes archive-1:7461 --bucket s3://events/prod --dry-run",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.withStream(cmd.Context(), names.stream, &join, func(s *runtime.Stream) error {
				if err := join.restoreGroups(cmd.Context(), s); err != nil {
					return err
				}
				v, err := viewTiers(cmd.Context(), s)
				label := "would delete"
				if err == nil && yes {
					label, err = "deleted", a.withProgress(cmd.Context(), s.Delete)
				}
				if err != nil {
					return err
				}
				if join.bucket == "" && !v.Archived.IsZero() {
					fmt.Fprintln(a.err, "no --bucket was given; if the archive has one, its records stay there until you repeat this with it")
				}
				return a.show(v, [][2]string{
					{label, string(v.Stream)}, {"records in Redis", fmt.Sprint(v.Length)}, {"groups", fmt.Sprint(v.Groups)},
					{"archived up to", idAndTime(v.Archived)}, {"objects in the bucket", strconv.Itoa(v.Objects)},
				})
			})
		},
	}
	a.take(cmd, &names, "STREAM")
	join.addWithData(cmd, "delete from", datadir.Command)
	confirm(cmd, &yes)
	a.outputFlag(cmd, "table")
	return cmd
}
