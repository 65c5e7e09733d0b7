package main

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/bucket"
	"github.com/evtlog/evtlog/internal/datadir"
	"github.com/evtlog/evtlog/internal/floor"
	"github.com/evtlog/evtlog/runtime"
)

// confirm declares --dry-run and --yes, of which exactly one must be given.
func confirm(cmd *cobra.Command, yes *bool) {
	var dry bool
	cmd.Flags().BoolVar(&dry, "dry-run", false, "change nothing, and show the effect")
	cmd.Flags().BoolVar(yes, "yes", false, "do it")
	before(cmd, func() error {
		if dry == *yes {
			return usage(fmt.Errorf("%s cannot be undone: give --yes to do it, or --dry-run to see its effect", cmd.Name()))
		}
		return nil
	})
}

// withProgress calls do, and shows a terminal each object of the bucket that it has finished.
func (a *app) withProgress(ctx context.Context, do func(context.Context) error) error {
	progress := a.progress()
	defer progress.stop()
	progress.say("working")
	return do(bucket.WithProgress(ctx, func(step string) { progress.say("%s", step) }))
}

// erasedView counts records and dead letters together.
type erasedView struct {
	Stream  evtlog.StreamName `json:"stream"`
	Records int               `json:"records"`
	DryRun  bool              `json:"dry_run"`
}

func (a *app) eraseCommand() *cobra.Command {
	var (
		names arguments
		join  joinFlags
		yes   bool
	)
	cmd := &cobra.Command{
		Use:   "erase STREAM KEY...",
		Short: "Remove the records and dead letters of keys from Redis, archive and bucket",
		Long: "Moves the stream to the bucket, and rewrites the objects that have the keys: pass many\n" +
			"keys at once. Name the bucket that your programs use. It may be interrupted and repeated.\n" +
			"docs/history.md lists where erased bytes can remain.",
		Example: "  evtlog erase shop/orders customer-7 --nodes archive-1:7461 --bucket s3://events/prod --dry-run",
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) < 2 || slices.Contains(args, "") {
				return usage(fmt.Errorf("STREAM or KEY is missing: %s", cmd.UseLine()))
			}
			return names.parse(args[:1])
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			if join.bucket == "" && join.data.dir == "" {
				return usage(errors.New("erase needs --data, or --bucket with --nodes or --archive"))
			}
			return a.withStream(cmd.Context(), names.stream, &join, func(s *runtime.Stream) error {
				return a.erase(cmd.Context(), s, &join, slices.Compact(slices.Sorted(slices.Values(args[1:]))), yes)
			})
		},
	}
	join.addWithData(cmd, "erase in", datadir.Command)
	confirm(cmd, &yes)
	a.outputFlag(cmd, "table")
	return cmd
}

func (a *app) erase(ctx context.Context, s *runtime.Stream, join *joinFlags, keys []string, yes bool) error {
	tiers, err := viewTiers(ctx, s)
	if err != nil {
		return err
	}
	if tiers.Objects == 0 && join.data.dir == "" {
		fmt.Fprintf(a.err, "the bucket has no object of %s yet; erase moves records there, so your programs must use the same one\n", s.Name())
	}
	view, label, do := erasedView{Stream: s.Name(), DryRun: !yes}, "erased", s.Erase
	if !yes {
		label, do = "would erase", func(ctx context.Context, keys ...string) (int, error) { return countKeys(ctx, s, keys) }
	}
	if err := a.withProgress(ctx, func(ctx context.Context) (err error) {
		view.Records, err = do(ctx, keys...)
		return err
	}); err != nil {
		return err
	}
	if yes {
		fmt.Fprintln(a.err, `the bytes can remain in older backups, in Redis's files, and in the archive's until "evtlog archive compact"; see docs/history.md`)
	}
	return a.show(view, [][2]string{{"stream", string(view.Stream)}, {label, fmt.Sprintf("%d records and dead letters", view.Records)}})
}

// countKeys counts the records and dead letters of keys.
func countKeys(ctx context.Context, stream *runtime.Stream, keys []string) (total int, err error) {
	for _, s := range []*runtime.Stream{stream, stream.Dead()} {
		for _, key := range keys {
			n, err := countAfter(ctx, s.Key(key), evtlog.ID{})
			if err != nil {
				return 0, err
			}
			total += n
		}
	}
	return total, nil
}

// countAfter counts the records of a key after an id, also those beyond a stored gap.
func countAfter(ctx context.Context, key *runtime.Key, after evtlog.ID) (n int, err error) {
	for _, err := range key.Read(ctx, evtlog.Window{After: after}) {
		if gap := floor.Gap(err); gap != nil {
			rest, err := countAfter(ctx, key, gap.To)
			return n + rest, err
		}
		if err != nil {
			return 0, err
		}
		n++
	}
	return n, nil
}
