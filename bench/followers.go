package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"syscall"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/replica"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/commit"
)

// caughtUp is the number of records of a full run.
const caughtUp = 1_000_000

// catchUpTest fills a cluster and measures the files of a node. Then it stops a follower while
// a hundredth of the archive is appended, restarts it, and counts the bytes that it receives.
func catchUpTest(ctx context.Context, e *env) ([]Row, error) {
	if e.quick {
		return []Row{
			{Name: "catch-up", Skipped: "heartbeats weigh too much beside few records; run without -quick"},
			{Name: "archive-size", Skipped: "a file grows in steps of 16 MiB; run without -quick"},
		}, nil
	}
	var wires []*counter
	c, err := e.newCluster(ctx, 3, func(_ int, cfg *replica.Config) error {
		w, err := newWire(cfg)
		wires = append(wires, w)
		return err
	})
	defer func() {
		for _, w := range wires {
			if w != nil {
				_ = w.listener.Close()
			}
		}
	}()
	if err != nil {
		return nil, err
	}
	defer c.close()
	stream := streamOf("catch-up")
	arch, err := c.archive(ctx)
	if err != nil {
		return nil, err
	}
	if err := foldUpTo(ctx, arch, stream, 0, caughtUp, 25_000); err != nil {
		return nil, err
	}
	away, err := c.follower()
	if err != nil {
		return nil, err
	}
	if err := c.caughtUp(ctx, away); err != nil {
		return nil, err
	}
	size, err := c.sizeRow(away)
	if err != nil {
		return nil, err
	}
	if err := c.stop(ctx, away); err != nil {
		return nil, err
	}
	if arch, err = c.archive(ctx); err != nil {
		return nil, err
	}
	missed, err := foldMissed(ctx, arch, stream, caughtUp)
	if err != nil {
		return nil, err
	}
	wires[away].in.Store(0)
	if err := c.start(ctx, away); err != nil {
		return nil, err
	}
	if err := c.caughtUp(ctx, away); err != nil {
		return nil, err
	}
	sent := float64(wires[away].in.Load())
	row := Row{
		Name: "catch-up", Against: "the commits it missed", Unit: "bytes", Product: sent, Limit: float64(missed),
		Note: fmt.Sprintf("%d of %d records were missed", caughtUp/100, caughtUp),
	}
	return []Row{row.judge(ratio(sent, float64(missed)), atMost(1.2)), size}, nil
}

// sizeRow compares the size of a node's files with that of the encoded records.
func (c *cluster) sizeRow(node int) (Row, error) {
	var used int64
	for _, name := range []string{"archive.db", "raft.db"} {
		info, err := os.Stat(filepath.Join(c.cfgs[node].Dir, name))
		if err != nil {
			return Row{}, err
		}
		used += info.Sys().(*syscall.Stat_t).Blocks * 512
	}
	encoded := float64(encodedSize(caughtUp))
	row := Row{
		Name: "archive-size", Against: "the records as encoded", Unit: "bytes", Product: float64(used), Limit: encoded,
		Note: fmt.Sprintf("both files of a node with %d records", caughtUp),
	}
	return row.judge(ratio(float64(used), encoded), atMost(1.2)), nil
}

// foldMissed archives a hundredth more, in small commits, and returns their size.
func foldMissed(ctx context.Context, arch archive.Archive, stream evtlog.StreamName, have int) (bytes int, err error) {
	const commits = 250
	each := have / 100 / commits
	prev := recordID(have)
	for n := range commits {
		records := recordsFrom(have+1+n*each, each)
		cut, err := commit.Cut(stream, prev, records)
		if err != nil {
			return 0, err
		}
		for _, c := range cut {
			bytes += len(c.Data)
		}
		var w evtid.ID
		if w, err = arch.Append(ctx, stream, prev, records); err != nil {
			return 0, err
		}
		prev = w
	}
	return bytes, nil
}

// caughtUp waits until a node has applied all entries that the leader has now.
func (c *cluster) caughtUp(ctx context.Context, node int) error {
	return until(ctx, "the follower has caught up", func() (bool, error) {
		lead := c.leader()
		return lead != nil && c.nodes[node].Status().Applied == lead.Status().Applied, nil
	})
}
