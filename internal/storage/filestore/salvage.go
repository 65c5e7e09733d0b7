package filestore

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	"go.etcd.io/bbolt"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/block"
	"github.com/evtlog/evtlog/internal/storage/tier"
	"github.com/evtlog/evtlog/internal/storage/wal"
)

// A Salvage copies everything that is intact in a damaged archive file to a new file.
//
// The log and the indexes describe each other. If the log is damaged, the indexes tell which IDs and
// keys are affected, and if an index is damaged, the log rebuilds it. A Salvage refuses a file in which
// both are damaged, or which has lost its floors, because it could not tell what is missing.
type Salvage struct {
	// Holes lists the damaged blocks that CopyTo has found.
	Holes []Hole
	// Unindexed lists the streams for which the caller must index the keys in the bucket again.
	Unindexed []evtlog.StreamName
	// LostWAL is true if the write-ahead log is missing, damaged or foreign. The copy may then lack the
	// newest records of any stream, and nothing tells which.
	LostWAL bool

	old   *Store
	pages *pageChecker
	// hasIndex is true if the index of blocks is intact.
	hasIndex bool
	// streams holds each stream's floor in the old file, and its watermark in the new file.
	streams map[evtlog.StreamName]*archive.Stream
	find    FindCopy
	out     *importer
}

// A Hole is a range of damaged records, with After < ID <= To.
type Hole struct {
	Stream evtlog.StreamName `json:"stream"`
	After  evtid.ID          `json:"after"`
	To     evtid.ID          `json:"to"`
	// Recovered is true if the records were replaced with a copy, and false if they are lost.
	Recovered bool `json:"recovered"`
}

// FindCopy returns all records of a stream in r from another store, or nil if no store contains them
// all. r.To is the ID of a record.
type FindCopy func(stream archive.Stream, r archive.Range) ([]evtlog.Record, error)

// OpenSalvage opens a damaged file for reading. The caller must close the Salvage.
func OpenSalvage(path string) (*Salvage, error) {
	s := &Salvage{old: newStore(path), streams: map[evtlog.StreamName]*archive.Stream{}}
	if err := catchDamage(s.open); err != nil {
		return nil, errors.Join(s.explain(err), s.Close())
	}
	return s, nil
}

func (s *Salvage) open() error {
	file, err := os.Open(s.old.path)
	if err != nil {
		return err
	}
	s.pages = &pageChecker{file: file, tables: map[string]checkedTable{}}
	if _, err := readMeta(file); errors.Is(err, io.EOF) {
		return s.old.corrupt(0, "the file is truncated")
	}
	s.old.db, err = bbolt.Open(s.old.path, 0o600, &bbolt.Options{Timeout: lockTimeout, ReadOnly: true})
	if err != nil {
		return err
	}
	if err := s.pages.run(); err != nil {
		return err
	}
	if err := s.checkPages(bucketState); err != nil {
		return err
	}
	if err := s.old.view(s.old.loadState); err != nil {
		return err
	}
	if s.old.member != "" {
		return fmt.Errorf("cannot repair %s: %w; start the node, which explains how to copy the archive from the other nodes", s.old.path, ErrMember)
	}
	return nil
}

// Close unlocks the damaged file. It may be called more than once.
func (s *Salvage) Close() error {
	if s.pages != nil {
		_ = s.pages.file.Close()
	}
	if s.old.db == nil {
		return nil
	}
	return s.old.Close()
}

// explain replaces the advice to repair the file, which has just proved impossible.
func (s *Salvage) explain(err error) error {
	if !IsDamage(err) {
		return err
	}
	if !errors.Is(err, archive.ErrCorrupt) {
		err = s.old.corrupt(0, err.Error())
	}
	return WithRemedy(fmt.Errorf("cannot repair this damage (nothing was changed): %w", err), restoreRemedy)
}

// checkPages returns an error unless bbolt can safely read a table.
func (s *Salvage) checkPages(table []byte) error {
	return s.pages.tables[string(table)].err
}

func (s *Salvage) checkTable(ctx context.Context, table []byte) error {
	if err := s.checkPages(table); err != nil {
		return err
	}
	return s.old.verifyRows(ctx, table)
}

// CopyTo fills an empty file. It replaces each damaged block with the result of find, or else with a
// lost span, for which it keeps the key index so that readers can tell which keys have lost records.
func (s *Salvage) CopyTo(ctx context.Context, to *Store, find FindCopy) error {
	s.find = find
	s.out = &importer{ctx: ctx, store: to}
	return s.explain(s.copyAll(ctx))
}

func (s *Salvage) copyAll(ctx context.Context) error {
	if err := s.checkTable(ctx, bucketFloors); err != nil {
		return err
	}
	indexErr := s.checkTable(ctx, bucketIndex)
	s.hasIndex = indexErr == nil
	if err := s.pages.forgetClaims(); err != nil {
		return err
	}
	log := logScanner{pages: s.pages, visit: s.copyEntry}
	if err := log.run(); err != nil {
		return err
	}
	if !s.hasIndex && (log.foundDamage || s.checkTable(ctx, bucketLog) != nil) {
		return indexErr
	}
	if err := s.copyEnds(); err != nil {
		return err
	}
	if err := s.copyWAL(); errors.As(err, new(wal.UnusableError)) {
		s.LostWAL = true
	} else if err != nil {
		return err
	}
	if err := s.out.flush(); err != nil {
		return err
	}
	label, err := s.old.Label()
	if err != nil {
		return err
	}
	if label == "" {
		return nil
	}
	return s.out.store.SetLabel(label)
}

// stream returns the progress of a stream. The first call copies what lies below the stream's floor.
func (s *Salvage) stream(name evtlog.StreamName) (*archive.Stream, error) {
	if known := s.streams[name]; known != nil {
		return known, nil
	}
	stream := &archive.Stream{Name: name}
	s.streams[name] = stream
	err := s.old.view(func(tx *bbolt.Tx) (err error) {
		stream.Floor, err = floorOf(tx, name)
		return err
	})
	if err != nil {
		return nil, err
	}
	stream.Watermark = stream.Floor.Dropped
	if err := s.out.send(firstDrop(*stream)); err != nil {
		return nil, err
	}
	err = s.copyKeys(name, stream.Floor.Deleted, stream.Floor.Dropped)
	if IsDamage(err) && len(stream.Floor.Lost) == 0 { // the bucket lacks the keys of lost records
		s.Unindexed = append(s.Unindexed, name)
		return stream, nil
	}
	return stream, err
}

func (s *Salvage) copyKeys(stream evtlog.StreamName, after, to evtid.ID) error {
	if !after.Less(to) {
		return nil
	}
	if err := s.checkPages(bucketKeys); err != nil {
		return err
	}
	return s.old.sendKeys(stream, after, to, s.out.send)
}

func (s *Salvage) copyEntry(e Entry) error {
	if !e.isBlock() {
		return nil
	}
	b, err := block.Parse(e.Data)
	if err != nil {
		return err
	}
	if s.hasIndex {
		indexed, err := s.old.HasBlock(b)
		if err != nil {
			return err
		}
		if !indexed {
			return nil
		}
	}
	stream, err := s.stream(b.Stream)
	if err != nil {
		return err
	}
	if !stream.Floor.Dropped.Less(b.Last) {
		return nil
	}
	if !stream.Watermark.Less(b.Last) {
		return s.old.corrupt(0, "the log is out of order")
	}
	if err := s.fillThrough(stream, b.Prev); err != nil {
		return err
	}
	b, err = b.Select(archive.Range{After: stream.Watermark, To: b.Last})
	if err != nil {
		return err
	}
	stream.Watermark = b.Last
	return s.out.send(b.Data)
}

// copyEnds handles the gaps and the damaged blocks that no intact block follows, and copies the key lists.
func (s *Salvage) copyEnds() error {
	ends, err := s.ends()
	if err != nil {
		return err
	}
	for _, end := range ends {
		stream, err := s.stream(end.Name)
		if err != nil {
			return err
		}
		if err := s.fillThrough(stream, evtid.Later(end.Watermark, tier.FloorEnd(stream.Floor))); err != nil {
			return err
		}
		if err := s.copyKeyList(stream); err != nil {
			return err
		}
	}
	return nil
}

// copyKeyList copies the listed keys whose records are in the bucket or lost. If the list is damaged, the
// blocks and the bucket rebuild it, without the keys that have lost all their records.
func (s *Salvage) copyKeyList(stream *archive.Stream) error {
	err := errors.Join(s.checkPages(bucketKeyList), s.checkPages(bucketKeys))
	if err == nil {
		err = s.old.sendKeyList(stream.Name, stream.Watermark, s.out.send)
	}
	if !IsDamage(err) {
		return err
	}
	if stream.Floor.NeedsBucket() && !slices.Contains(s.Unindexed, stream.Name) {
		s.Unindexed = append(s.Unindexed, stream.Name)
	}
	return nil
}

// copyWAL copies the intact blocks in the write-ahead log. A block that does not continue its stream reveals
// the IDs in the damaged frames before it, but not their keys.
func (s *Salvage) copyWAL() error {
	stored, err := s.old.storedCheckpoint()
	if err != nil {
		return err
	}
	entries, err := wal.Salvage(s.old.wal.path, stored)
	if err != nil {
		return err
	}
	for _, data := range entries {
		b, err := parseLogged(data)
		if err != nil {
			return err
		}
		stream, err := s.stream(b.Stream)
		if err != nil {
			return err
		}
		if stream.Watermark.Less(b.Prev) {
			s.LostWAL = true
			if err := s.fillHole(stream, b.Prev, b.Last); err != nil {
				return err
			}
		}
		if stream.Watermark != b.Prev {
			return errDiscontinuous
		}
		stream.Watermark = b.Last
		if err := s.out.send(block.Compress([]block.Block{b})[0].Data); err != nil {
			return err
		}
	}
	_, err = wal.Read(s.old.wal.path, stored)
	return err
}

// ends returns the old file's streams. Without the index, it returns only the names of those that
// have a floor.
func (s *Salvage) ends() (streams []archive.Stream, err error) {
	if s.hasIndex {
		return s.old.Streams()
	}
	err = s.old.view(func(tx *bbolt.Tx) error {
		for _, name := range streamsIn(tableOf(tx, bucketFloors)) {
			streams = append(streams, archive.Stream{Name: name})
		}
		return nil
	})
	return streams, err
}

// fillThrough advances a stream to the ID to, across older gaps and damaged blocks.
func (s *Salvage) fillThrough(stream *archive.Stream, to evtid.ID) (err error) {
	for stream.Watermark.Less(to) && err == nil {
		damaged, gap := tier.Clip(stream.Name, stream.Floor, archive.Range{After: stream.Watermark, To: to})
		if damaged.After.Less(damaged.To) {
			err = s.replaceBlock(stream)
		} else {
			err = s.lose(stream, tier.AsGap(gap).To)
		}
	}
	return err
}

// replaceBlock handles the damaged block that follows the stream's watermark.
func (s *Salvage) replaceBlock(stream *archive.Stream) error {
	if !s.hasIndex {
		return s.old.corrupt(0, "both the log and its index are damaged")
	}
	var last, newest evtid.ID
	err := s.old.view(func(tx *bbolt.Tx) (err error) {
		index := tableOf(tx, bucketIndex).Cursor()
		newest, _, err = newestBlock(index, stream.Name)
		if err != nil {
			return err
		}
		k, b := index.Seek(indexKey(stream.Name, stream.Watermark.Next()))
		last, _, err = decodeIndex(indexPrefix(stream.Name), k, b)
		return err
	})
	if err != nil {
		return err
	}
	return s.fillHole(stream, last, newest)
}

// fillHole advances a stream to the ID to, with a copy of the records or else with a gap. newest is the
// stream's newest known ID.
func (s *Salvage) fillHole(stream *archive.Stream, to, newest evtid.ID) error {
	hole := Hole{Stream: stream.Name, After: stream.Watermark, To: to}
	records, err := s.find(*stream, archive.Range{After: hole.After, To: hole.To})
	if err != nil {
		return err
	}
	hole.Recovered = len(records) > 0
	// Only the newest group positions matter, and the scheduler rebuilds a checkpoint of deadlines.
	isCurrentPositions := stream.Name == stream.Name.Owner().Positions() && hole.To == newest
	if !stream.Name.IsInternal() || stream.Name.IsTombstones() || isCurrentPositions {
		s.Holes = append(s.Holes, hole)
	}
	if !hole.Recovered {
		return s.lose(stream, hole.To)
	}
	stream.Watermark = hole.To
	return s.out.sendRecords(stream.Name, hole.After, records)
}

// lose marks the records from the stream's watermark through the ID to as lost.
func (s *Salvage) lose(stream *archive.Stream, to evtid.ID) error {
	after := stream.Watermark
	stream.Watermark = to
	if stream.Name.IsInternal() && !stream.Name.IsTombstones() { // its readers expect deleted snapshots, but no gaps
		return s.out.send(block.Drop{Stream: stream.Name, Floor: archive.Floor{Deleted: to}}.Encode())
	}
	if err := s.copyKeys(stream.Name, after, to); err != nil {
		return err
	}
	return s.out.send(lostDrop(stream.Name, after, to))
}

// An importer passes commands to [Store.Import] in batches.
type importer struct {
	ctx      context.Context
	store    *Store
	commands [][]byte
	size     int
}

// importBytes is the size of a batch. bbolt slows down if one transaction adds very many rows.
const importBytes = 1 << 20

// send retains the command.
func (i *importer) send(command []byte) error {
	i.commands = append(i.commands, command)
	i.size += len(command)
	if i.size < importBytes {
		return nil
	}
	return i.flush()
}

func (i *importer) sendRecords(stream evtlog.StreamName, prev evtid.ID, records []evtlog.Record) error {
	blocks, err := block.Encode(stream, prev, records)
	if err != nil {
		return err
	}
	for _, b := range blocks {
		if err := i.send(b.Data); err != nil {
			return err
		}
	}
	return nil
}

func (i *importer) flush() error {
	commands := i.commands
	i.commands, i.size = nil, 0
	if len(commands) == 0 {
		return nil
	}
	return i.store.Import(i.ctx, commands)
}
