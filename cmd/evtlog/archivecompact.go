package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/evtlog/evtlog/internal/datadir"
	"github.com/evtlog/evtlog/internal/logfile"
)

// compactedView is the result of "archive compact".
type compactedView struct {
	File   string `json:"file"`
	DryRun bool   `json:"dry_run"`
	Before int64  `json:"bytes_before"`
	After  int64  `json:"bytes_after"`
}

func (a *app) compactCommand() *cobra.Command {
	var (
		view compactedView
		dir  string
		yes  bool
	)
	cmd := &cobra.Command{
		Use: "compact --data DIR | --file FILE | --dir DIR", Short: "Shrink an archive file, and remove the bytes of dropped records", Args: noArgs,
		Long: "Offline: stop the program or node that has the file, and run this as the same user. It\n" +
			"writes a new file beside the old one, verifies it, and replaces the old one. It may be\n" +
			"interrupted and repeated. In a cluster, compact one node at a time.",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if (view.File == "") == (dir == "") {
				return usage(errors.New("give one of --data, --file or --dir: the directory of serve, a local archive, or the directory of a node"))
			}
			view.File = cmp.Or(view.File, filepath.Join(dir, logfile.NodeFile))
			if err := confirmed(cmd, yes || view.DryRun, "rewrite "+view.File+" without its dropped records"); err != nil {
				return err
			}
			if err := a.compact(cmd.Context(), dir, &view); err != nil {
				return err
			}
			state, after := "compacted", fmt.Sprint(view.After, " bytes")
			if view.DryRun {
				state, after = "plan only, nothing was changed", "about "+after
			}
			return a.show(view, [][2]string{{"state", state}, {"file", view.File}, {"before", fmt.Sprint(view.Before, " bytes")}, {"after", after}})
		},
	}
	f := cmd.Flags()
	f.StringVar(&view.File, "file", "", "local archive file")
	addDataFile(cmd, &view.File, datadir.Command)
	f.StringVar(&dir, "dir", "", "directory of a stopped node")
	f.BoolVar(&view.DryRun, "dry-run", false, "only estimate the new size")
	f.BoolVar(&yes, "yes", false, "do it")
	a.outputFlag(cmd, "table")
	return cmd
}

// compact compacts view.File, which is in the directory of a node if dir is set, and fills in the sizes.
func (a *app) compact(ctx context.Context, dir string, view *compactedView) (err error) {
	info, err := os.Stat(view.File)
	if err != nil {
		return err
	}
	view.Before = info.Size()
	open, path := logfile.Open, view.File
	if dir != "" && !view.DryRun {
		open, path = logfile.OpenNode, dir
	}
	v, err := open(path)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, v.Close()) }()
	progress := a.progress()
	defer progress.stop()
	progress.say("%s: sweeping", view.File)
	if view.After, err = v.CompactSize(); err != nil || view.DryRun {
		return err
	}
	if err := v.Compact(ctx, &byteProgress{progress: progress, total: view.After}); err != nil {
		return err
	}
	if info, err = os.Stat(view.File); err == nil {
		view.After = info.Size()
	}
	return err
}

// byteProgress shows how many bytes were written to it.
type byteProgress struct {
	progress    *progress
	done, total int64
}

// Write implements io.Writer.
func (p *byteProgress) Write(b []byte) (int, error) {
	p.done += int64(len(b))
	p.progress.say("copying and verifying: %d of about %d MiB", p.done>>20, p.total>>20)
	return len(b), nil
}
