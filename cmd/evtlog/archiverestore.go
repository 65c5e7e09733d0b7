package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/spf13/cobra"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/archive/volume"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/bucket"
	"github.com/evtlog/evtlog/internal/floor"
	"github.com/evtlog/evtlog/runtime"
)

// restore fills an archive from the bucket, then from an export, then from Redis.
type restore struct {
	join joinFlags
	from string
	yes  bool

	// target has the bucket below it, if one is named.
	target archive.Archive
	export *volume.Volume
	views  []restoredView
}

type restoredView struct {
	Stream evtlog.StreamName `json:"stream"`
	// Records counts those in the bucket, and those copied from the export.
	Records   int            `json:"records"`
	Watermark evtlog.ID      `json:"watermark"`
	Lost      []archive.Span `json:"lost"`
	// EndKnown is false if Redis does not know how far the lost archive reached.
	EndKnown bool `json:"end_known"`
}

func (a *app) archiveRestoreCommand() *cobra.Command {
	var r restore
	cmd := &cobra.Command{
		Use:   "restore [STREAM...]",
		Short: "Fill an empty archive from a bucket or an export, and let the streams continue",
		Long: "Restores the named streams, or all that --bucket and --from have. Then it adds the newer\n" +
			"records that Redis still has. The range of records that are nowhere is stored as a gap,\n" +
			"which reads name. With neither flag it restores the named streams from Redis alone.\n" +
			"It may be interrupted and repeated. Restart the programs that knew a lost cluster.",
		Example: "  evtlog archive restore --nodes archive-1:7461 --bucket s3://events/prod --dry-run\n" +
			"  evtlog archive restore --archive new.db --from /backup/prod.db --yes",
		RunE: func(cmd *cobra.Command, args []string) error {
			if r.join.path == "" && len(r.join.cluster.nodes) == 0 {
				return usage(errors.New("give --data, --nodes or --archive: the archive to restore into"))
			}
			if err := a.restore(cmd.Context(), &r, args); err != nil {
				return err
			}
			if r.yes && len(r.views) > 0 && len(r.join.cluster.nodes) > 0 {
				defer fmt.Fprintln(a.err, "if all nodes are new, restart the programs that used the old ones; until then they archive nothing")
			}
			return a.showRestored(r.views)
		},
	}
	r.join.addWithData(cmd, "restore into; it is made if it does not exist")
	cmd.Flags().StringVar(&r.from, "from", "", "file of \"archive export\"")
	confirm(cmd, &r.yes)
	a.outputFlag(cmd, "table")
	return cmd
}

// restore opens the target first, because its lock keeps a second private Redis out.
func (a *app) restore(ctx context.Context, r *restore, args []string) error {
	local, shut, err := r.openTarget()
	if err != nil {
		return err
	}
	defer func() { _ = shut() }() // each write was durable
	return a.withPrivateRedis(ctx, r.join.private, local, func() error {
		return a.withRuntime(ctx, func(rt *runtime.Runtime) error {
			return a.withProgress(ctx, func(ctx context.Context) error { return r.run(ctx, rt, local, args) })
		})
	})
}

func (r *restore) run(ctx context.Context, rt *runtime.Runtime, local archive.Archive, args []string) (err error) {
	if !r.yes {
		local = &dryArchive{Archive: local}
	}
	if r.target, err = r.join.withBucket(local); err != nil {
		return err
	}
	if r.from != "" {
		if r.export, err = openVolume(r.from); err != nil {
			return fmt.Errorf("--from: %w", err)
		}
		defer r.export.Close()
	}
	names, err := r.streams(ctx, args)
	for _, name := range names {
		if err := r.stream(ctx, rt, name); err != nil {
			return err
		}
	}
	return err
}

// openTarget creates a file that does not exist, or for a dry run a temporary one.
func (r *restore) openTarget() (_ archive.Archive, shut func() error, err error) {
	path, temporary := r.join.path, ""
	if _, err := os.Stat(path); path == "" || !errors.Is(err, fs.ErrNotExist) {
		return r.join.openLocal()
	}
	if !r.yes {
		if temporary, err = os.MkdirTemp("", "evtlog"); err != nil {
			return nil, nil, err
		}
		path = filepath.Join(temporary, "archive.db")
	}
	file, err := volume.Open(path)
	return file, func() error { return errors.Join(file.Close(), os.RemoveAll(temporary)) }, err
}

// streams returns the streams to restore. A dead stream goes with its stream.
func (r *restore) streams(ctx context.Context, args []string) (names []evtlog.StreamName, err error) {
	if store, ok := r.target.(*history.Archive); ok {
		if names, err = store.Streams(ctx); err != nil {
			return nil, err
		}
	}
	if r.export != nil {
		exported, err := r.export.Streams()
		if err != nil {
			return nil, err
		}
		for _, s := range exported {
			if s.Floor.Deleted.Less(s.Floor.Dropped) && !slices.Contains(names, s.Name) {
				return nil, usage(fmt.Errorf("the export has only a part of %s; give the --bucket that has the rest", s.Name))
			}
			names = append(names, s.Name)
		}
	}
	if len(names) == 0 && (len(args) == 0 || r.from+r.join.bucket != "") {
		if err := r.checkLostBucket(ctx, args); err != nil {
			return nil, err
		}
	}
	if len(args) == 0 {
		args = each(names, evtlog.StreamName.String)
	}
	names = each(args, func(name string) evtlog.StreamName { return evtlog.StreamName(strings.TrimSuffix(name, ".dead")) })
	slices.Sort(names)
	return slices.Compact(names), nil
}

// checkLostBucket decides about a restore that has found nothing. That is a wrong flag, unless each
// named stream has left records in a bucket: then the operator gives these up.
func (r *restore) checkLostBucket(ctx context.Context, args []string) error {
	nothing := usage(errors.New("found no stream to restore; check --bucket with its prefix, and --from; only if the archive's bucket is lost for good, name the streams"))
	if len(args) == 0 || r.from != "" {
		return nothing
	}
	for _, name := range args {
		f, err := r.target.Floor(ctx, evtlog.StreamName(name))
		if err != nil {
			return err
		}
		if !f.Deleted.Less(f.Dropped) {
			return nothing
		}
	}
	return nil
}

func (r *restore) stream(ctx context.Context, rt *runtime.Runtime, name evtlog.StreamName) error {
	return visit(ctx, rt, name, r.target, func(s *runtime.Stream) error {
		records, err := r.load(ctx, s)
		if err != nil {
			return err
		}
		letters, err := r.load(ctx, s.Dead())
		if err != nil {
			return err
		}
		return cmp.Or(s.Reconcile(ctx), r.addView(ctx, s, records), r.addView(ctx, s.Dead(), letters))
	})
}

// load restores one stream from the bucket and the export, and begins its view.
func (r *restore) load(ctx context.Context, s *runtime.Stream) (restoredView, error) {
	name := s.Name()
	w, err := r.target.Watermark(ctx, name)
	before, floorErr := r.target.Floor(ctx, name)
	if err := cmp.Or(err, floorErr); err != nil {
		return restoredView{}, err
	}
	var records, copied int
	if store, ok := r.target.(*history.Archive); ok {
		records, err = store.Restore(ctx, name)
	}
	if err == nil && r.export != nil {
		err = archive.Copy(ctx, r.target, r.export, name, func(n int, _ evtid.ID) {
			copied = n
			bucket.Progress(ctx, fmt.Sprintf("%s: %d records copied", name, n))
		})
	}
	after, floorErr := r.target.Floor(ctx, name)
	info, infoErr := s.Info(ctx)
	// If the programs were started before the restore, Redis knows only the end of the new archive.
	beganAgain := !w.IsZero() && before.Dropped.Less(after.Dropped)
	known := !info.Archived.IsZero() && !info.Archived.Less(after.Dropped) && !beganAgain
	return restoredView{Stream: name, Records: records + copied, EndKnown: known}, cmp.Or(err, floorErr, infoErr)
}

func (r *restore) addView(ctx context.Context, s *runtime.Stream, v restoredView) error {
	f, floorErr := r.target.Floor(ctx, s.Name())
	w, err := s.Watermark(ctx)
	if v.Watermark, v.Lost = w, append([]archive.Span{}, f.Lost...); !w.IsZero() {
		r.views = append(r.views, v)
	}
	return cmp.Or(floorErr, err)
}

func (a *app) showRestored(views []restoredView) error {
	if len(views) == 0 {
		return fmt.Errorf("archived records of these streams: %w; check their names", errNotFound)
	}
	if slices.ContainsFunc(views, func(v restoredView) bool { return len(v.Lost) > 0 }) {
		defer fmt.Fprintln(a.err, "to lose nothing with an archive, use a bucket, and keep records in Redis for three times upload_every")
	}
	return a.list(views, "STREAM\tRECORDS\tENDS AT\tLOST", func(w io.Writer) {
		for _, v := range views {
			lost := each(v.Lost, describeGap)
			if !v.EndKnown {
				lost = append(lost, "any records after the last upload or export: Redis does not know where the lost archive ended")
			}
			fmt.Fprintf(w, "%s\t%d\t%s\t%s\n", v.Stream, v.Records, idAndTime(v.Watermark), cmp.Or(strings.Join(lost, "; "), "nothing known"))
		}
	})
}

func describeGap(s archive.Span) string {
	return fmt.Sprintf("above %s up to %s", idAndTime(s.First.Prev()), idAndTime(s.Last))
}

// dryArchive stores nothing, but reports the watermarks and floors that its writes would leave.
type dryArchive struct {
	archive.Archive
	watermarks, floors sync.Map
}

func (d *dryArchive) Watermark(ctx context.Context, stream evtlog.StreamName) (evtid.ID, error) {
	if w, ok := d.watermarks.Load(stream); ok {
		return w.(evtid.ID), nil
	}
	return d.Archive.Watermark(ctx, stream)
}

func (d *dryArchive) Floor(ctx context.Context, stream evtlog.StreamName) (archive.Floor, error) {
	if f, ok := d.floors.Load(stream); ok {
		return f.(archive.Floor), nil
	}
	return d.Archive.Floor(ctx, stream)
}

func (d *dryArchive) Append(ctx context.Context, stream evtlog.StreamName, _ evtid.ID, records []evtlog.Record) (evtid.ID, error) {
	d.watermarks.Store(stream, records[len(records)-1].ID)
	return d.Watermark(ctx, stream)
}

func (d *dryArchive) Drop(ctx context.Context, stream evtlog.StreamName, to archive.Floor, _ ...archive.KeySpan) error {
	f, floorErr := d.Floor(ctx, stream)
	w, err := d.Watermark(ctx, stream)
	f, _ = floor.Raise(f, to, w)
	if d.floors.Store(stream, f); w.Less(floor.End(f)) {
		d.watermarks.Store(stream, floor.End(f))
	}
	return cmp.Or(floorErr, err)
}
