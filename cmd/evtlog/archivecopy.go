package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/replica/client"
	"github.com/evtlog/evtlog/archive/volume"
	"github.com/evtlog/evtlog/evtid"
)

// copyTimeout is the longest time without progress while an archive is copied.
const copyTimeout = 30 * time.Second

// copiedView has the copied records of one stream.
type copiedView struct {
	Stream evtlog.StreamName `json:"stream"`
	// Records counts the copied records.
	Records   int      `json:"records"`
	Watermark evtid.ID `json:"watermark"`
}

func (a *app) exportCommand() *cobra.Command {
	var path string
	cmd := a.nodesCommand("export --to FILE", "Write everything archived to one new file",
		"The file appears under its name once it is complete and on disk. It is a local archive:\n"+
			"programs open it, and verify and copy take it. If the export is interrupted, the next\n"+
			"one continues with the part that is there, unless records have left the nodes since.",
		copyTimeout, func(ctx context.Context, where *clusterFlags, c *client.Client) error {
			if path == "" {
				return usage(errors.New("--to is needed: the file to write"))
			}
			if _, err := os.Stat(path); err == nil {
				return usage(fmt.Errorf("--to %s exists; \"archive copy\" brings it up to date", path))
			}
			if err := removeIfStale(ctx, c, path+".part"); err != nil {
				return err
			}
			copied, err := a.copyOut(ctx, c, where, path+".part")
			if err == nil {
				err = os.Rename(path+".part", path)
			}
			return a.showCopied(copied, err)
		})
	cmd.Flags().StringVar(&path, "to", "", "file to write")
	return cmd
}

// removeIfStale removes the part of an interrupted export if it can have records that were erased or
// deleted since.
func removeIfStale(ctx context.Context, c *client.Client, path string) error {
	part, err := openVolume(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	streams, err := part.Streams()
	if err := errors.Join(err, part.Close()); err != nil {
		return err
	}
	for _, s := range streams {
		now, err := c.Floor(ctx, s.Name)
		if err != nil {
			return err
		}
		if s.Floor.Dropped.Less(now.Dropped) {
			return os.Remove(path)
		}
	}
	return nil
}

func (a *app) copyCommand() *cobra.Command {
	var from, to string
	cmd := a.nodesCommand("copy --from FILE | --to FILE", "Copy what is missing from a file into a cluster, or back",
		"Copies the records that the other side lacks. It may be interrupted and repeated. It\n"+
			"rejects a stream in which the two sides have different records.",
		copyTimeout, func(ctx context.Context, where *clusterFlags, c *client.Client) error {
			if (from == "") == (to == "") {
				return usage(errors.New("give either --from or --to: the file to copy from, or the one to copy to"))
			}
			if to != "" {
				return a.showCopied(a.copyOut(ctx, c, where, to))
			}
			v, err := openVolume(from)
			if err != nil {
				return err
			}
			var copied []copiedView
			streams, err := v.Streams()
			if err == nil {
				copied, err = a.copyAll(ctx, c, v, each(streams, func(s archive.Stream) evtlog.StreamName { return s.Name }))
			}
			return a.showCopied(copied, errors.Join(err, v.Close()))
		})
	cmd.Flags().StringVar(&from, "from", "", "archive file to copy into the cluster")
	cmd.Flags().StringVar(&to, "to", "", "archive file to copy the cluster to; it is made if it does not exist")
	return cmd
}

// copyOut copies the records of the cluster to a file.
func (a *app) copyOut(ctx context.Context, c *client.Client, where *clusterFlags, path string) ([]copiedView, error) {
	nodes, err := where.ask(ctx, c)
	if err != nil {
		return nil, err
	}
	v, err := volume.Open(path)
	if err != nil {
		return nil, err
	}
	streams := each(authority(nodes).Streams, func(s archive.Stream) evtlog.StreamName { return s.Name })
	copied, err := a.copyAll(ctx, v, c, streams)
	return copied, errors.Join(err, v.Close())
}

// copyAll copies each of the streams.
func (a *app) copyAll(ctx context.Context, dst, src archive.Archive, streams []evtlog.StreamName) ([]copiedView, error) {
	copied := []copiedView{}
	progress := a.progress()
	defer progress.stop()
	for _, name := range streams {
		view := copiedView{Stream: name}
		err := archive.Copy(ctx, dst, src, name, func(n int, w evtid.ID) {
			view.Records, view.Watermark = n, w
			progress.say("%s: %d records copied, up to %s", name, n, idAndTime(w))
		})
		copied = append(copied, view)
		if err != nil {
			return copied, err
		}
	}
	return copied, nil
}

// showCopied prints the copied streams, also if others failed.
func (a *app) showCopied(copied []copiedView, err error) error {
	rows := [][2]string{}
	for _, c := range copied {
		rows = append(rows, [2]string{c.Stream.String(), fmt.Sprintf("%d records copied", c.Records)})
	}
	if err != nil && len(copied) == 0 {
		return err
	}
	return errors.Join(err, a.show(copied, rows))
}
