package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"math"
	"slices"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/archive/archivefile"
	tier "github.com/evtlog/evtlog/archive/history"
	"github.com/evtlog/evtlog/archive/replica/client"
	"github.com/evtlog/evtlog/archive/s3"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/admin/backup"
	"github.com/evtlog/evtlog/internal/admin/datadir"
	"github.com/evtlog/evtlog/internal/storage/filestore"
	"github.com/evtlog/evtlog/internal/storage/objectstore"
	"github.com/evtlog/evtlog/internal/storage/segment"
)

// This file has the calls of evtlog for keys, groups, the bucket, backups and the nodes.

const (
	// expiry is the age at which the records of briefStream expire.
	expiry = 15 * time.Second
	// gcAge shortens the time after which an archive deletes dropped entries, which is normally an
	// hour.
	gcAge = 5 * time.Second
)

// withBucket adds the bucket to an archive. evtlog reports no loss in a range that has moved to the
// bucket, so the main stream stays in the archive for longer than any outage lasts.
func withBucket(store archive.Archive, bucket, stream string) (archive.Archive, error) {
	cfg := tier.Config{Bucket: bucket, S3: s3.Open, UploadEvery: 2 * time.Second, Local: 3 * time.Second}
	switch stream {
	case "":
		cfg.Local = 30 * time.Second
	case keyedStream:
		cfg.Local = 8 * time.Second
	}
	return tier.New(store, cfg)
}

// appendAtomic sends a request, and returns it with its reply. To is the last ID of a conflict.
func (s *system) appendAtomic(ctx context.Context, e entry) entry {
	var records [][]evtlog.Field
	for _, body := range e.bodies() {
		records = append(records, fieldsOf(body))
	}
	at, repeated, err := s.stream(keyedStream).Key(e.Key).AppendAtomic(ctx, evtlog.Precondition{IfLast: e.ifLast(), IdempotencyKey: e.IdempotencyKey}, records...)
	e.Reply, e.ID = replyOf(err, at)
	e.Duplicate, e.Mismatch, e.Text = repeated, errors.Is(err, evtlog.ErrIdempotencyMismatch), text(err)
	if conflict, is := errors.AsType[*evtlog.ConflictError](err); is {
		e.Conflict, e.To = true, conflict.Last
	}
	return e
}

// mark reads a stream's floor and watermark directly from the archive, without using Redis or
// waking any actor.
func (s *system) mark(ctx context.Context, stream string) (entry, error) {
	e := entry{What: marked, Stream: stream, Began: now()}
	var errMark, errFloor error
	e.ID, errMark = s.store.Watermark(ctx, nameOf(stream))
	_, e.After, errFloor = s.floor(ctx, stream)
	return e, errors.Join(errMark, errFloor)
}

// positions returns an entry for each group in the newest record of a positions stream.
func (s *system) positions(ctx context.Context, stream string) (found []entry, err error) {
	began, name := now(), nameOf(stream).Positions()
	newest, err := s.store.Watermark(ctx, name)
	if err != nil {
		return nil, err
	}
	if newest.IsZero() {
		return nil, nil
	}
	var stored struct {
		Groups map[string]struct {
			Read       id
			Unfinished []struct{ ID id }
		}
	}
	for r, err := range s.store.Read(ctx, name, archive.Range{After: newest.Prev(), To: newest, AtLeast: newest}) {
		if err != nil {
			return nil, err
		}
		data, _ := r.Get("data")
		if err := json.Unmarshal([]byte(data), &stored); err != nil {
			return nil, err
		}
	}
	for group, at := range stored.Groups {
		e := entry{What: positioned, Stream: stream, Began: began, Group: group, ID: at.Read}
		for _, u := range at.Unfinished {
			e.Unfinished = append(e.Unfinished, u.ID)
		}
		found = append(found, e)
	}
	return found, nil
}

func (s *system) pause(ctx context.Context) error {
	return s.stream(keyedStream).Group(pausedGroup).Pause(ctx)
}

func (s *system) resume(ctx context.Context) error {
	return s.stream(keyedStream).Group(pausedGroup).Resume(ctx)
}

func (s *system) erase(ctx context.Context, stream, key string) error {
	_, err := s.stream(stream).Erase(ctx, key)
	return err
}

func (s *system) waitArchived(ctx context.Context, stream string, at id) error {
	return s.stream(stream).WaitArchived(ctx, at)
}

// backUp returns a backup of an archive file. It omits the bucket, which other rules check.
func backUp(store archive.Archive) ([]byte, error) {
	var tar bytes.Buffer
	err := backup.Write(context.Background(), &tar, filestore.Of(store), backup.Contents{})
	return tar.Bytes(), err
}

// unpack restores a backup in dir, and returns what it holds of keyedStream: the records in (After, To].
func unpack(ctx context.Context, tar []byte, dir string) (e entry, err error) {
	if _, err := backup.Unpack(ctx, bytes.NewReader(tar), dir); err != nil {
		return e, err
	}
	file, err := archivefile.Open(datadir.Dir(dir).Archive())
	if err != nil {
		return e, err
	}
	defer file.Close()
	name := nameOf(keyedStream)
	f, errFloor := file.Floor(ctx, name)
	mark, errMark := file.Watermark(ctx, name)
	records, errRead := gather(file.Read(ctx, name, archive.Range{After: f.Dropped}), fromTier)
	return entry{After: f.Dropped, To: mark, Records: records}, errors.Join(errFloor, errMark, errRead)
}

// floor returns the IDs up to which a stream has expired, and has left the archive.
func (s *system) floor(ctx context.Context, stream string) (deleted, dropped id, err error) {
	f, err := s.store.Floor(ctx, nameOf(stream))
	return f.Deleted, f.Dropped, err
}

// bucketRecords returns the rows of all objects of a stream, as a query over its folder sees them.
func bucketRecords(ctx context.Context, bucket, stream string) (all []record, err error) {
	store, err := objectstore.Open(bucket, s3.Open)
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
			all = append(all, fromTier(r))
		}
	}
	return all, err
}

// snapshotLine is in the log of a node for each snapshot that it gets.
const snapshotLine = "receiving a snapshot from the leader"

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
