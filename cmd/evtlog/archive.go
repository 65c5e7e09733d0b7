package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/archivefile"
	"github.com/evtlog/evtlog/archive/replica/client"
	"github.com/evtlog/evtlog/internal/admin/datadir"
	"github.com/evtlog/evtlog/internal/storage/filestore"
)

func (a *app) archiveCommand() *cobra.Command {
	return parentCommand("archive", "Run and manage archive nodes, or check and shrink an archive file",
		a.archiveServeCommand(), a.archiveStatusCommand(), a.archiveRemoveCommand(), a.archiveTransferCommand(), a.archiveRecoverCommand(),
		a.archiveVerifyCommand(), a.archiveCompactCommand(),
	)
}

// fileFlags select an archive file for the offline commands "verify" and "compact": by data
// directory, by path, or by the directory of a node. At most one field is set.
type fileFlags struct {
	data, file, nodeDir string
}

func (f *fileFlags) addFlags(cmd *cobra.Command) {
	cmd.Flags().StringVar(&f.data, "data", "", dataUsage+", while it is not in use")
	cmd.Flags().StringVar(&f.file, "archive", "", "archive file")
	cmd.Flags().StringVar(&f.nodeDir, "dir", "", "directory of a stopped node")
	beforeRun(cmd, func() error {
		if !cmd.Flags().Changed("archive") {
			f.file = "" // ignore $EVTLOG_ARCHIVE, so that a file is never rewritten unless it is named
		}
		switch {
		case f.data != "":
			return rejectUnused(cmd, "with --data", "archive", "dir")
		case f.file != "":
			return rejectUnused(cmd, "with --archive", "dir")
		}
		return nil
	})
}

// path returns the path of the file, or "" if no flag names one.
func (f *fileFlags) path() string {
	switch {
	case f.data != "":
		return datadir.Dir(f.data).Archive()
	case f.nodeDir != "":
		return filepath.Join(f.nodeDir, filestore.NodeFile)
	}
	return f.file
}

// checkDirectory validates the data directory if --data is set. It ignores corruption of the
// archive file, because the calling command reports the corruption itself.
func (f *fileFlags) checkDirectory(ctx context.Context, purpose datadir.Purpose) error {
	if f.data == "" {
		return nil
	}
	d, err := datadir.Open(ctx, datadir.Dir(f.data), datadir.Options{Purpose: purpose})
	if errors.Is(err, archive.ErrCorrupt) {
		return nil
	}
	if err != nil {
		return err
	}
	return d.Close()
}

// verifyView is the result of verifying one file or node.
type verifyView struct {
	Where string `json:"where"`
	archive.Report
	// Damage describes the corruption that was found. It is empty if none was found.
	Damage string `json:"damage,omitempty"`
}

func (a *app) archiveVerifyCommand() *cobra.Command {
	var (
		where clusterFlags
		file  fileFlags
	)
	cmd := &cobra.Command{
		Use: "verify", Short: "Check every byte of an archive", Args: noArgs,
		Long: "Recomputes each checksum and the chain of hashes: of the file that --data, --archive or --dir\n" +
			"names, or else of each node in --nodes. A node repairs single entries of its log; other\n" +
			"damage stops it. Exit code 6 means damage.",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if file.path() == "" {
				return where.withClient(cmd, func(ctx context.Context, c *client.Client) error {
					return a.showVerified(a.verifyNodes(ctx, c, &where))
				})
			}
			if err := rejectUnused(cmd, "with --data, --archive or --dir", "nodes", "timeout", "cluster", "tls-cert", "tls-key", "tls-ca"); err != nil {
				return err
			}
			if err := file.checkDirectory(cmd.Context(), datadir.Read); err != nil {
				return err
			}
			report, err := a.verifyFile(cmd.Context(), file.path())
			return a.showVerified([]verifyView{{Where: file.path(), Report: report}}, []error{err})
		},
	}
	where.addFlags(cmd, time.Hour)
	cmd.Flags().Lookup("timeout").Usage = "how long each node may take"
	file.addFlags(cmd)
	a.addOutputFlag(cmd, "table")
	return cmd
}

// verifyNodes verifies the nodes sequentially, and returns one view and one error per node.
func (a *app) verifyNodes(ctx context.Context, c *client.Client, where *clusterFlags) ([]verifyView, []error) {
	views, errs := make([]verifyView, len(where.nodes)), make([]error, len(where.nodes))
	progress := a.startProgress()
	defer progress.stop()
	for i, address := range where.nodes {
		progress.setStatus("node %d of %d, %s, is being checked", i+1, len(where.nodes), address)
		views[i].Where = address
		ctx, cancel := context.WithTimeout(ctx, where.timeout)
		views[i].Report, errs[i] = c.Verify(ctx, address)
		cancel()
	}
	return views, errs
}

func (a *app) verifyFile(ctx context.Context, path string) (archive.Report, error) {
	v, err := archivefile.OpenReadOnly(path)
	if err != nil {
		return archive.Report{}, err
	}
	progress := a.startProgress()
	defer progress.stop()
	progress.setStatus("%q is being checked", path)
	r, err := v.Verify(ctx)
	return r, errors.Join(err, v.Close())
}

// showVerified prints one result per file or node, and returns the errors joined. Corruption is
// also reported in the Damage field. Any other error means that the verification could not finish.
func (a *app) showVerified(views []verifyView, errs []error) error {
	rows := [][2]string{}
	for i := range views {
		v := &views[i]
		state := "ok"
		if errs[i] != nil {
			state = errs[i].Error()
			errs[i] = fmt.Errorf("%s: %w", v.Where, errs[i])
		}
		if errors.Is(errs[i], archive.ErrCorrupt) {
			v.Damage = state
		}
		rows = append(rows, [2]string{v.Where, fmt.Sprintf("%d records in %d blocks, %d repaired: %s", v.Records, v.Blocks, v.Repaired, state)})
	}
	return errors.Join(a.printObject(views, rows), errors.Join(errs...))
}

// compactedView is the result of "archive compact".
type compactedView struct {
	File   string `json:"file"`
	DryRun bool   `json:"dry_run"`
	Before int64  `json:"bytes_before"`
	After  int64  `json:"bytes_after"`
}

func (a *app) archiveCompactCommand() *cobra.Command {
	var (
		file fileFlags
		yes  bool
	)
	cmd := &cobra.Command{
		Use: "compact --data DIR | --archive FILE | --dir DIR", Short: "Shrink an archive file, and remove the bytes of dropped records", Args: noArgs,
		Long: "Stop the program or node that has the file first, and run this as the same user. It\n" +
			"writes a new file beside the old one, verifies it, and replaces the old one. It may be\n" +
			"interrupted and repeated. In a cluster, compact one node at a time.",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if file.path() == "" {
				return usageError(errors.New("give one of --data, --archive or --dir: a data directory, an archive file, or the directory of a node"))
			}
			if err := file.checkDirectory(cmd.Context(), purposeOf(yes)); err != nil {
				return err
			}
			view := compactedView{File: file.path(), DryRun: !yes}
			if err := a.compact(cmd.Context(), file.nodeDir, &view); err != nil {
				return err
			}
			return a.printObject(view, [][2]string{
				{"state", outcomeLabel(yes, "compacted", dryRunState)},
				{"file", view.File},
				{"before", fmt.Sprint(view.Before, " bytes")},
				{"after", fmt.Sprint(outcomeLabel(yes, "", "about "), view.After, " bytes")},
			})
		},
	}
	file.addFlags(cmd)
	addConfirmFlags(cmd, &yes, "rewrites the file without its dropped records")
	a.addOutputFlag(cmd, "table")
	return cmd
}

// dryRunState is the value of the "state" row in the output of a dry run.
const dryRunState = "dry run, nothing was changed"

// compact compacts view.File and stores its old and new sizes in view. A dry run only estimates the
// new size. If the file belongs to an archive node, dir is the node's directory.
func (a *app) compact(ctx context.Context, dir string, view *compactedView) (err error) {
	info, err := os.Stat(view.File)
	if err != nil {
		return err
	}
	view.Before = info.Size()
	open, path := filestore.Open, view.File
	switch {
	case view.DryRun:
		open = filestore.OpenReadOnly
	case dir != "":
		open, path = filestore.OpenNode, dir
	}
	v, err := open(path)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, v.Close()) }()
	progress := a.startProgress()
	defer progress.stop()
	progress.setStatus("%s: freeing the space of dropped records", view.File)
	view.After, err = v.CompactSize()
	if err != nil {
		return err
	}
	if view.DryRun {
		return nil
	}
	if err := v.Compact(ctx, &byteProgress{progress: progress, total: view.After}); err != nil {
		return err
	}
	info, err = os.Stat(view.File)
	if err != nil {
		return err
	}
	view.After = info.Size()
	return nil
}

// byteProgress is an io.Writer that counts bytes and shows the count on the progress line.
type byteProgress struct {
	progress    *progress
	done, total int64
}

// Write implements io.Writer.
func (p *byteProgress) Write(b []byte) (int, error) {
	p.done += int64(len(b))
	p.progress.setStatus("copying and verifying: %d of about %d MiB", p.done>>20, p.total>>20)
	return len(b), nil
}
