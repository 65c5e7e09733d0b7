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
	"github.com/evtlog/evtlog/archive/s3"
	"github.com/evtlog/evtlog/internal/admin/backup"
	"github.com/evtlog/evtlog/internal/admin/datadir"
	"github.com/evtlog/evtlog/internal/storage/filestore"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

func (a *app) archiveCommand() *cobra.Command {
	return parentCommand("archive", "Run archive nodes, and create, verify, repair or compact an archive",
		a.archiveServeCommand(), a.archiveStatusCommand(), a.archiveRemoveCommand(), a.archiveTransferCommand(), a.archiveRecoverCommand(),
		a.archiveCreateCommand(), a.archiveVerifyCommand(), a.archiveRepairCommand(), a.archiveCompactCommand(),
	)
}

func (a *app) archiveCreateCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "create FILE",
		Short: "Create an empty archive file",
		Long: `Create the file that a server's archive.file setting names. The server does not create
the file itself, because a wrong path would then look like a log without records. A data
directory and archive nodes do not need this command.`,
		Example: "  evtlog archive create shop.db",
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				return argumentError(cmd, "missing argument FILE")
			}
			return noArgs(cmd, args[1:])
		},
		RunE: func(_ *cobra.Command, args []string) error {
			file, err := archivefile.Create(args[0])
			if err != nil {
				return err
			}
			if err := file.Close(); err != nil {
				return err
			}
			return a.printObject(map[string]string{"file": args[0]}, [][2]string{{"created", args[0]}})
		},
	}
	a.addOutputFlag(cmd, "table")
	return cmd
}

// fileFlags select an archive file for the offline commands "verify" and "compact": by data
// directory, by path, or by the directory of a node. At most one field is set.
type fileFlags struct {
	data, file, nodeDir string
}

func (f *fileFlags) addFlags(cmd *cobra.Command) {
	cmd.Flags().StringVar(&f.data, "data", "", dataUsage+", which must not be in use")
	cmd.Flags().StringVar(&f.file, "archive", "", "archive `file`")
	cmd.Flags().StringVar(&f.nodeDir, "dir", "", "`directory` of a stopped archive node")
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
	d, err := datadir.Open(ctx, datadir.Dir(f.data), datadir.Options{Purpose: purpose, History: bucketConfig("")})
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
		Use: "verify", Short: "Check an archive for corruption", Args: noArgs,
		Long: `Recompute every checksum and the hash chain of an archive. The command exits with code 6
if it finds corruption. With --data, it also verifies every Parquet file in the directory's
bucket. To verify another bucket, run "evtlog archive repair --dry-run".

To verify an archive file, stop the process that uses the file, and pass --data,
--archive or --dir. Otherwise, the command verifies each running node in --nodes. A node
repairs individual corrupt entries of its Raft log, and shuts down if it finds any other
corruption.`,
		Example: `  # With the server stopped:
  evtlog archive verify --data events

  # With an archive cluster:
  evtlog archive verify --nodes archive-1:7461,archive-2:7461,archive-3:7461`,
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
			if err == nil && file.data != "" {
				err = a.withProgress(cmd.Context(), func(ctx context.Context) error { return verifyHistory(ctx, datadir.Dir(file.data)) })
			}
			if errors.Is(err, archive.ErrCorrupt) && file.data != "" {
				err = withRemedy(err, "%s", datadir.Dir(file.data).RepairHint())
			}
			return a.showVerified([]verifyView{{Where: file.path(), Report: report}}, []error{err})
		},
	}
	where.addFlags(cmd, time.Hour)
	cmd.Flags().Lookup("timeout").Usage = "timeout for verifying each node"
	file.addFlags(cmd)
	a.addOutputFlag(cmd, "table")
	return cmd
}

// verifyNodes verifies the nodes sequentially, and returns one view and one error per node.
func (a *app) verifyNodes(ctx context.Context, c *client.Client, where *clusterFlags) ([]verifyView, []error) {
	views, errs := make([]verifyView, len(where.nodes)), make([]error, len(where.nodes))
	progress := startProgress(a.stderr)
	defer progress.stop()
	for i, address := range where.nodes {
		progress.setStatus("verifying node %d of %d (%s)", i+1, len(where.nodes), address)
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
	progress := startProgress(a.stderr)
	defer progress.stop()
	progress.setStatus("verifying %s", path)
	r, err := v.Verify(ctx)
	return r, errors.Join(err, v.Close())
}

// verifyHistory verifies the bucket of a data directory.
func verifyHistory(ctx context.Context, dir datadir.Dir) error {
	d, err := datadir.Open(ctx, dir, datadir.Options{Purpose: datadir.Read, History: bucketConfig("")})
	if err != nil {
		return err
	}
	defer d.Close()
	streams, err := d.File().Streams()
	if err != nil {
		return err
	}
	store := backup.Store{Archive: d.File(), Bucket: d.Bucket(), S3: s3.Open}
	for _, stream := range withoutPositions(streams) {
		tier.Progress(ctx, fmt.Sprintf("verifying the objects of %s", stream.Name))
		if err := store.VerifyBucket(ctx, stream.Name); err != nil {
			return err
		}
	}
	return nil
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
		rows = append(rows, [2]string{v.Where, fmt.Sprintf("%s in %s (not counting the bucket), %d repaired: %s", quantity(v.Records, "record"), quantity(v.Blocks, "block"), v.Repaired, state)})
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
		Use: "compact --data DIR | --archive FILE | --dir DIR", Short: "Reclaim unused space in an archive file", Args: noArgs,
		Long: `Rewrite an archive file without the data of records that were deleted, erased or moved
to the bucket. The command writes a new file next to the old one, verifies the new file,
and then replaces the old one. You can safely interrupt the command and run it again.

First stop the process that uses the file, and run the command as the same user. In an
archive cluster, compact one node at a time.`,
		Example: `  # With the server stopped:
  evtlog archive compact --data events --dry-run
  evtlog archive compact --data events --yes`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if file.path() == "" {
				return usageError(errors.New("no archive file specified; use --data DIR, --archive FILE, or --dir DIR for an archive node"))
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
	addConfirmFlags(cmd, &yes, "rewrites the archive file")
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
	progress := startProgress(a.stderr)
	defer progress.stop()
	progress.setStatus("compacting %s", view.File)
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
