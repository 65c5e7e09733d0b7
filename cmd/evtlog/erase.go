package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/internal/bucket"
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
			if join.bucket == "" {
				return usage(errors.New("erase needs --bucket, with --nodes or --archive"))
			}
			return a.withStream(cmd.Context(), names.stream, &join, func(s *runtime.Stream) error {
				return a.erase(cmd.Context(), s, slices.Compact(slices.Sorted(slices.Values(args[1:]))), yes)
			})
		},
	}
	join.addWithData(cmd, "erase in")
	confirm(cmd, &yes)
	a.outputFlag(cmd, "table")
	return cmd
}

func (a *app) erase(ctx context.Context, s *runtime.Stream, keys []string, yes bool) error {
	tiers, err := viewTiers(ctx, s)
	if err != nil {
		return err
	}
	if tiers.Objects == 0 {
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
		fmt.Fprintln(a.err, `the bytes can remain in backups, in Redis's files, and in the archive's until "evtlog archive compact"; see docs/history.md`)
	}
	return a.show(view, [][2]string{{"stream", string(view.Stream)}, {label, fmt.Sprintf("%d records and dead letters", view.Records)}})
}

// countKeys counts the records and dead letters of keys, also those beyond a stored gap.
func countKeys(ctx context.Context, stream *runtime.Stream, keys []string) (n int, err error) {
	for _, s := range []*runtime.Stream{stream, stream.Dead()} {
		windows := each(keys, func(key string) evtlog.Window { return evtlog.Window{Key: key} })
		for ; len(windows) > 0; windows = windows[1:] {
			for _, err := range s.Read(ctx, windows[0]) {
				switch gap := floor.Gap(err); {
				case gap != nil:
					windows = append(windows, evtlog.Window{Key: windows[0].Key, After: gap.To})
				case err != nil:
					return n, err
				default:
					n++
				}
			}
		}
	}
	return n, nil
}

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
	info, infoErr := s.Info(ctx)
	dead, deadErr := s.Dead().Info(ctx)
	w, archiveErr := s.Watermark(ctx)
	stored, err := s.Bucket(ctx)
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
		Example: "  evtlog stream delete cm/feed --nodes archive-1:7461 --bucket s3://events/prod --dry-run",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.withStream(cmd.Context(), names.stream, &join, func(s *runtime.Stream) error {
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
	join.addWithData(cmd, "delete from")
	confirm(cmd, &yes)
	a.outputFlag(cmd, "table")
	return cmd
}
