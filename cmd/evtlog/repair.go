package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/spf13/cobra"

	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/s3"
	"github.com/evtlog/evtlog/internal/admin/backup"
	"github.com/evtlog/evtlog/internal/admin/datadir"
	"github.com/evtlog/evtlog/internal/storage/filestore"
	"github.com/evtlog/evtlog/internal/storage/suggest"
)

// repairedView is the result of "archive repair".
type repairedView struct {
	DryRun  bool             `json:"dry_run"`
	Damaged []string         `json:"damaged"`
	Ranges  []filestore.Hole `json:"ranges"`
}

func (a *app) archiveRepairCommand() *cobra.Command {
	var (
		target archiveFlags
		from   string
		yes    bool
	)
	cmd := &cobra.Command{
		Use: "repair", Short: "Repair a damaged archive file or bucket", Args: noArgs,
		Long: `Rewrite a damaged archive file or Parquet file with its intact records. The command takes
damaged records from the bucket, the archive, your Redis or a backup (--from). Records
without a copy become a permanent gap, which reads report, so read the result of
--dry-run first. Each damaged file is kept under another name.

First stop the servers and programs that use the archive, and run the command as the same
user. With --nodes, the command repairs only the bucket, and the nodes must keep running.
You can safely interrupt the command and run it again.`,
		Example: `  # With the server stopped:
  evtlog archive repair --data events --dry-run
  evtlog archive repair --data events --yes`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if target.path == "" && (!target.isSet() || target.bucket == "") {
				return usageError(errors.New("nothing to repair; use --data DIR, --archive FILE, or --nodes ADDRESSES with --bucket"))
			}
			source := restore{from: from}
			release, err := source.openSource(cmd.Context())
			if err != nil {
				return err
			}
			defer func() { _ = release() }()
			r := &backup.Repair{Bucket: target.bucket, S3: s3.Open, Backup: source.source, DryRun: !yes}
			err = a.withProgress(cmd.Context(), func(ctx context.Context) error { return a.repair(ctx, r, &target) })
			if errors.Is(err, backup.ErrBucketNeeded) {
				err = usageError(withRemedy(err, "pass the --bucket that your programs use"))
			}
			if err != nil && len(r.Damaged) == 0 {
				return err
			}
			err = errors.Join(a.showRepair(r), err)
			if r.LostWAL {
				a.explainLostWAL(r, &target)
			}
			return err
		},
	}
	target.addDataFlag(cmd)
	cmd.Flag("data").Usage += ", which must not be in use"
	target.addFlags(cmd, "repair")
	cmd.Flags().StringVar(&from, "from", "", "`path` of a backup from which to take damaged records")
	addConfirmFlags(cmd, &yes, "rewrites damaged files")
	a.addOutputFlag(cmd, "table")
	return cmd
}

func (a *app) repair(ctx context.Context, r *backup.Repair, target *archiveFlags) error {
	if target.path == "" {
		return repairBucketOfNodes(ctx, r, target)
	}
	// Errors about damage name the file, so accept the file of a data directory too.
	dir, inDirectory := directoryOf(target.path)
	if !inDirectory && target.data.dir == "" {
		r.RedisURL = func() (string, error) { return a.redisURL, nil }
		return r.File(ctx, target.path)
	}
	opts := datadir.Options{Purpose: purposeOf(!r.DryRun), DefaultRedis: a.redisURL, History: bucketConfig(target.bucket)}
	r.RedisURL = func() (string, error) { return dir.RedisURL(opts) }
	_, err := dir.RedisURL(datadir.Options{})
	r.InProcessRedis = err == nil // only the in-process Redis needs no URL
	r.Bucket, err = datadir.CheckRepair(ctx, dir, opts)
	if err != nil {
		return err
	}
	err = r.File(ctx, dir.Archive())
	hasLoss := r.LostWAL || slices.ContainsFunc(r.Holes, isLost)
	if r.DryRun || !hasLoss {
		return err
	}
	return errors.Join(err, dir.RemoveSnapshots()) // they may include the lost records
}

func isLost(h filestore.Hole) bool { return !h.Recovered }

// directoryOf returns the directory of an archive file, and whether that is the file's data directory.
func directoryOf(path string) (_ datadir.Dir, ok bool) {
	dir := datadir.Dir(filepath.Dir(path))
	return dir, dir.Archive() == filepath.Clean(path) && !isAbsent(dir.Settings())
}

func repairBucketOfNodes(ctx context.Context, r *backup.Repair, target *archiveFlags) error {
	nodes, err := target.cluster.open()
	if err != nil {
		return err
	}
	defer nodes.Close()
	streams, err := nodes.Streams(ctx)
	if err != nil {
		return err
	}
	return r.Objects(ctx, nodes, streams)
}

func (a *app) showRepair(r *backup.Repair) error {
	state := outcomeLabel(!r.DryRun, "repaired", dryRunState)
	if len(r.Damaged) == 0 {
		state = "no damage found"
	}
	rows := [][2]string{{"state", state}}
	for _, name := range r.Damaged {
		rows = append(rows, [2]string{"damaged", name})
	}
	for _, hole := range r.Holes {
		rows = append(rows, [2]string{outcomeLabel(hole.Recovered, "recovered", "lost"), describeHole(hole)})
	}
	if r.LostWAL {
		rows = append(rows, [2]string{"lost", "any records that only the write-ahead log contained and that were not intact there, usually from the last 10 seconds before the crash"})
	}
	view := repairedView{DryRun: r.DryRun, Damaged: append([]string{}, r.Damaged...), Ranges: append([]filestore.Hole{}, r.Holes...)}
	err := a.printObject(view, rows)
	switch {
	case r.DryRun && slices.ContainsFunc(r.Holes, isLost):
		a.notify("the loss would be permanent; if a backup or your own Redis contains these records, pass it with --from or --redis")
	case !r.DryRun && len(r.Damaged) > 0:
		a.notify(`each damaged file was kept as NAME%s*; delete it when you no longer need it, because "evtlog erase" does not remove records from it`, backup.DamagedSuffix)
	}
	return err
}

// explainLostWAL prints what the operator must still do after the repair of a write-ahead log.
func (a *app) explainLostWAL(r *backup.Repair, target *archiveFlags) {
	a.notify("an entity whose newest events were lost with the write-ahead log continues from its earlier state, as after a restore")
	if r.InProcessRedis {
		return
	}
	flags := "--archive " + suggest.Quote(target.path)
	if r.Bucket != "" {
		flags += " --bucket " + suggest.Quote(r.Bucket)
	}
	if dir, ok := directoryOf(target.path); ok {
		flags = "--data " + suggest.Quote(string(dir))
	}
	a.notify(`your Redis may still contain the newest records, and appends wait until those are archived again; after the repair, run "evtlog restore %s --redis URL --yes"`, flags)
}

func describeHole(h filestore.Hole) string {
	if h.Stream.IsTombstones() {
		return fmt.Sprintf("%s: tombstones of erased keys", h.Stream.Owner())
	}
	if h.Stream.IsInternal() {
		return fmt.Sprintf("%s: the group positions and stored settings", h.Stream.Owner())
	}
	return fmt.Sprintf("%s: the records %s", h.Stream, describeGap(archive.Span{First: h.After.Next(), Last: h.To}))
}
