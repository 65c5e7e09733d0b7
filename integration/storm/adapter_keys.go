package main

import (
	"context"
	"errors"
	"math"
	"slices"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	tier "github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/archive/replica/client"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/objectstore"
	"github.com/evtlog/evtlog/internal/segment"
)

// This file has the calls of evtlog for keys, the bucket and the nodes.

const (
	// expiry is the age at which the records of briefStream expire.
	expiry = 15 * time.Second
	// sweepAge replaces the hour after which an archive deletes the entries that it has dropped.
	sweepAge = 5 * time.Second
)

// withBucket puts the bucket below an archive. Losses are not reported among the records that have
// left the archive, so the main stream stays there for longer than any outage.
func withBucket(store archive.Archive, bucket, stream string) (archive.Archive, error) {
	cfg := tier.Config{Bucket: bucket, UploadEvery: 2 * time.Second, Local: 3 * time.Second}
	if stream == "" {
		cfg.Local = 30 * time.Second
	}
	return tier.New(store, cfg)
}

// appendAtomic sends a request, and returns it with its reply. To is the last id of a conflict.
func (s *system) appendAtomic(ctx context.Context, e entry) entry {
	var records [][]evtlog.Field
	for _, body := range e.bodies() {
		records = append(records, fieldsOf(body))
	}
	at, err := s.stream(keyedStream).Key(e.Key).AppendAtomic(ctx, evtlog.Guard{IfLast: e.ifLast(), IdempotencyKey: e.Once}, records...)
	e.Reply, e.ID = replyOf(err, at)
	e.Text = text(err)
	if conflict, is := errors.AsType[*evtlog.ConflictError](err); is {
		e.Conflict, e.To = true, conflict.Last
	}
	return e
}

// readAll reads a whole stream, or one key of it.
func (s *system) readAll(ctx context.Context, stream, key string) entry {
	e := entry{What: windowed, Stream: stream, Key: key, Began: now(), To: evtid.Max, Reply: ok}
	var err error
	if e.Records, err = gather(s.stream(stream).Read(ctx, evtlog.Window{Key: key})); err != nil {
		e.Reply, e.Text = rejected, err.Error()
	}
	return e
}

// floor returns the ids up to which a stream has expired, and has left the archive.
func (s *system) floor(ctx context.Context, stream string) (deleted, dropped id, err error) {
	f, err := s.store.Floor(ctx, nameOf(stream))
	return f.Deleted, f.Dropped, err
}

// bucketRecords returns the rows of all objects of a stream, as a query over its folder sees them.
func bucketRecords(ctx context.Context, bucket, stream string) (all []record, err error) {
	store, err := objectstore.Open(bucket)
	if err != nil {
		return nil, err
	}
	objects, err := store.List(ctx, segment.Folder(nameOf(stream)), "", math.MaxInt)
	for _, o := range slices.Backward(objects) {
		file, err := segment.Open(o.Name, o.Size, func(offset, n int64) ([]byte, error) { return store.Get(ctx, o, offset, n) })
		if err != nil {
			return nil, err
		}
		rows, err := file.Read(segment.Query{To: evtid.Max})
		if err != nil {
			return nil, err
		}
		for _, r := range rows {
			all = append(all, toRecord(r))
		}
	}
	return all, err
}

// snapshotLine is in the log of a node for each snapshot that it gets.
const snapshotLine = "the node receives a copy of the leader's file"

// cluster is the operator's view of the nodes.
type cluster struct{ *client.Client }

func openCluster(addresses []string) (cluster, error) {
	c, err := client.New(client.Config{Addresses: addresses, Cluster: clusterID})
	return cluster{c}, err
}

// votes reports whether a node has a leader, and is one of three voters.
func (c cluster) votes(ctx context.Context, n *node) bool {
	st, err := c.Status(ctx, n.address)
	itself := false
	for _, server := range st.Servers {
		if !server.Voter {
			return false
		}
		itself = itself || server.ID == st.Member
	}
	return err == nil && itself && len(st.Servers) == 3 && st.LeaderID != ""
}

// promote asks the leader to hand over to a node.
func (c cluster) promote(ctx context.Context, n *node) error {
	st, err := c.Status(ctx, n.address)
	if err == nil {
		_, err = c.Transfer(ctx, st.Member)
	}
	return err
}
