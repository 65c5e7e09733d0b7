package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/datadir"
	"github.com/evtlog/evtlog/runtime"
)

// trimmedView counts the records that have left Redis.
type trimmedView struct {
	Stream  evtlog.StreamName `json:"stream"`
	Records int64             `json:"records"`
	DryRun  bool              `json:"dry_run"`
}

// trimFlags say what stays in Redis, and which archive has the rest.
type trimFlags struct {
	keep      evtlog.Keep
	join      joinFlags
	noArchive bool
}

func (f *trimFlags) add(cmd *cobra.Command) {
	cmd.Flags().Int64Var(&f.keep.Last, "keep-last", 0, "keep so many of the newest records in Redis")
	cmd.Flags().DurationVar(&f.keep.For, "keep-for", 0, "keep the records of this last stretch of time in Redis, such as 2h or 7d")
	cmd.Flags().BoolVar(&f.noArchive, "no-archive", false, "the stream has no archive: trimmed records are gone for good")
	f.join.addWithData(cmd, "keep the trimmed records in", datadir.Command)
	before(cmd, func() error { return f.check(cmd) })
}

func (f *trimFlags) check(cmd *cobra.Command) error {
	if cmd.Flags().Changed("keep-last") == cmd.Flags().Changed("keep-for") || f.keep.Last <= 0 && f.keep.For <= 0 {
		return usage(errors.New("give one of --keep-last and --keep-for, with a value above 0"))
	}
	if f.noArchive {
		return idle(cmd, "with --no-archive", "data", "archive", "nodes", "bucket")
	}
	if f.join.path == "" && len(f.join.cluster.nodes) == 0 {
		return usage(errors.New("name the stream's archive with --data, --archive or --nodes; if it has none, give --no-archive"))
	}
	return nil
}

func (a *app) streamTrimCommand() *cobra.Command {
	var (
		names arguments
		flags trimFlags
		yes   bool
	)
	cmd := &cobra.Command{
		Use:   "trim",
		Short: "Remove the older records of a stream from Redis, by length or by age",
		Long: "Has the records archived first: reads and groups then get them from the archive. The stream's\n" +
			"programs may run meanwhile, unless one of them has its archive file open. It may be interrupted\n" +
			"and repeated. To trim regularly, give the stream a retention.",
		Example: "  evtlog stream trim shop/orders --keep-for 2h --nodes archive-1:7461 --yes\n" +
			"  evtlog stream trim shop/clicks --keep-last 1000 --no-archive --dry-run",
		RunE: func(cmd *cobra.Command, _ []string) error {
			trim := func(s *runtime.Stream) error { return a.trim(cmd.Context(), s, flags.keep, yes) }
			if !flags.noArchive {
				return a.withStream(cmd.Context(), names.stream, &flags.join, trim)
			}
			if !yes {
				return a.withStream(cmd.Context(), names.stream, &joinFlags{}, trim)
			}
			return a.withWriter(cmd.Context(), names.stream, trim)
		},
	}
	a.take(cmd, &names, "STREAM")
	flags.add(cmd)
	confirm(cmd, &yes)
	a.outputFlag(cmd, "table")
	return cmd
}

func (a *app) trim(ctx context.Context, s *runtime.Stream, keep evtlog.Keep, yes bool) error {
	tiers, err := viewTiers(ctx, s)
	if err != nil {
		return err
	}
	if s.Admin().Archive() == nil && !tiers.Archived.IsZero() {
		return usage(fmt.Errorf("%s is archived through %s; name that archive in place of --no-archive", s.Name(), tiers.Archived))
	}
	view, label := trimmedView{Stream: s.Name(), DryRun: !yes}, "trimmed"
	if yes {
		view.Records, err = s.Trim(ctx, keep)
	} else {
		label = "would trim"
		view.Records, err = countDue(ctx, s, keep)
	}
	if err != nil {
		return fmt.Errorf("%w (%s: %d records)", err, label, view.Records)
	}
	return a.show(view, [][2]string{{"stream", string(view.Stream)}, {label, fmt.Sprintf("%d records", view.Records)}})
}

// countDue counts the records in Redis that keep does not keep. It takes ages by the clock of this machine.
func countDue(ctx context.Context, s *runtime.Stream, keep evtlog.Keep) (n int64, err error) {
	info, err := s.Admin().Info(ctx)
	if err != nil || info.Length == 0 {
		return 0, err
	}
	if keep.Last > 0 {
		return max(0, info.Length-keep.Last), nil
	}
	oldestKept := time.Now().Add(-keep.For)
	if !info.First.Time().Before(oldestKept) {
		return 0, nil
	}
	to, err := evtid.Before(oldestKept)
	if err != nil || to.Less(info.First) {
		return 0, err
	}
	for _, err := range s.Read(ctx, evtlog.Window{After: info.First.Prev(), To: to}) {
		if err != nil {
			return n, err
		}
		n++
	}
	return n, nil
}
