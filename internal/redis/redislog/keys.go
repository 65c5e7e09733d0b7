package redislog

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"strings"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/internal/redis/redisconn"
)

// An entry costs the server about ten times as much in a script as in a plain XRANGE. So the script
// reads only the first records of a page, and a read does not wait for an index that is far behind.
const (
	// scriptRecords is how many records the script reads itself, which saves small reads a round trip.
	scriptRecords = 8
	// indexSteps is how many steps of the index a page waits for before it scans the stream. Frequent
	// reads thus keep the index complete.
	indexSteps = 32
	// scanRecords is how many records are scanned for each further step of the index.
	scanRecords = 4096
	// denseRatio is how many entries of a range cost as much as one XRANGE for a single record.
	denseRatio = 5
)

// KeyPage is [Log.Page] or [Log.PageBefore] for the records of a key. w.To and w.Limit must be set.
//
// With skipArchived it returns no records if the watermark is above w.After. That is for a caller
// that then reads the archive.
func (l *Log) KeyPage(ctx context.Context, key string, w evtlog.Window, skipArchived bool) (records []evtlog.Record, watermark evtid.ID, err error) {
	for mayScan := true; ; mayScan = false {
		search := keySearch{log: l, key: key, window: w, skipArchived: skipArchived, mayScan: mayScan, rest: w}
		if err := search.run(ctx); err != nil {
			return nil, evtid.ID{}, err
		}
		whole, err := search.checkWhole(ctx)
		if whole || err != nil {
			return search.found, search.watermark, err
		}
	}
}

// keySearch collects one page of a key, from the index as far as that reaches, and from scans.
type keySearch struct {
	log          *Log
	key          string
	window       evtlog.Window
	skipArchived bool
	// mayScan is false if the search waits for the index, and takes the whole page from one reply.
	mayScan bool

	// rest is the part of the window that was not searched yet.
	rest      evtlog.Window
	found     []evtlog.Record
	watermark evtid.ID
	// joined is true if found comes from several replies.
	joined bool
}

func (k *keySearch) run(ctx context.Context) error {
	for step := 1; ; step++ {
		page, err := k.readIndex(ctx)
		if err != nil {
			return err
		}
		k.watermark = page.watermark
		if k.skips(page.watermark) {
			k.found = nil
			return nil
		}
		if !k.mayScan && !page.complete && !wire.PageFull(page.records, k.window.Limit) {
			continue
		}
		k.add(page.records)
		if page.complete || wire.PageFull(k.found, k.window.Limit) {
			return nil
		}
		if !k.rest.Reverse {
			k.rest.After = evtid.Later(k.rest.After, page.reach)
		}
		if k.window.After.Less(page.reach) && step < indexSteps {
			continue // the index has reached the window, and may soon be complete
		}
		if done, err := k.scan(ctx); done || err != nil {
			return err
		}
	}
}

// skips reports whether the caller would discard a page that has this watermark.
func (k *keySearch) skips(watermark evtid.ID) bool {
	return k.skipArchived && k.window.After.Less(watermark)
}

// add adds the records of the key in one reply, up to the limit.
func (k *keySearch) add(records []evtlog.Record) {
	k.joined = len(k.found) > 0
	for _, r := range records {
		if k.rest.Limit > 0 && r.Key() == k.key {
			k.found = append(k.found, r)
			k.rest.Limit--
		}
	}
}

// scan searches the next records of the rest. done is true if the page is full or the window ends.
func (k *keySearch) scan(ctx context.Context) (done bool, err error) {
	var page []evtlog.Record
	if k.rest.Reverse {
		page, err = k.log.PageBefore(ctx, k.rest.After, k.rest.To, scanRecords)
	} else {
		page, k.watermark, err = k.log.Page(ctx, k.rest.After, k.rest.To, scanRecords)
	}
	if err != nil {
		return false, err
	}
	k.add(page)
	if !wire.PageFull(page, scanRecords) || wire.PageFull(k.found, k.window.Limit) {
		return true, nil
	}
	if last := page[len(page)-1].ID; k.rest.Reverse {
		k.rest.To = last.Prev()
	} else {
		k.rest.After = last
	}
	return !k.rest.After.Less(k.rest.To), nil
}

// checkWhole reports whether no trim has left a hole between the replies of a page. Trims remove the
// oldest records first, so that is certain if the page's oldest record is still there. A page in
// reverse order merely ends earlier.
func (k *keySearch) checkWhole(ctx context.Context) (bool, error) {
	if !k.joined || k.window.Reverse || len(k.found) == 0 {
		return true, nil
	}
	oldest := k.found[0].ID
	page, watermark, err := k.log.Page(ctx, oldest.Prev(), oldest, 1)
	k.watermark = watermark
	return len(page) == 1, err
}

// indexPage is the part of a key's page that the index reaches.
type indexPage struct {
	rangePage
	// ids are those of the records that are still to be read, in the order of the page.
	ids []evtid.ID
	// complete is true if the index has all entries of the range. If not, it has those through reach.
	complete bool
	reach    evtid.ID

	watermark evtid.ID
}

// readIndex indexes one step, and reads the rest as far as the index reaches.
func (k *keySearch) readIndex(ctx context.Context) (indexPage, error) {
	page, err := k.runScript(ctx, scriptRecords)
	if err != nil || k.skips(page.watermark) {
		return page, err
	}
	err = k.readIDs(ctx, &page)
	if errors.Is(err, errReadAgain) {
		// The script removes deleted entries from the index, and ends a page by its size.
		return k.runScript(ctx, k.rest.Limit)
	}
	return page, err
}

// runScript runs keyread.lua, which reads up to n records itself.
func (k *keySearch) runScript(ctx context.Context, n int) (page indexPage, err error) {
	w := k.rest
	args := eval(keyReadScript, k.log.indexKeys(), k.key, position(w.After), position(w.To), w.Limit, wire.PageBytes, w.Reverse, n)[1:]
	for send := keyReadScript.SendHash; ; {
		err = k.log.with(ctx, "read a key of", func(s *session) error {
			page = indexPage{}
			_ = send(s.Conn, args...) // Flush repeats the error
			s.send(command{"GET", k.log.stream.Archived()})
			return page.receiveScript(s, k.key)
		})
		if isNoScript(err) {
			send = keyReadScript.Send
		} else if !rejectedWith(err, "BEHIND ") {
			return page, err
		}
	}
}

// receiveScript receives the reply of the script, and the watermark.
func (p *indexPage) receiveScript(s *session, key string) error {
	if err := s.Flush(); err != nil {
		return err
	}
	scriptErr := s.Scan(func(in *redisconn.Scanner) { p.scan(in, key) })
	published, err := s.Receive()
	if scriptErr != nil {
		return scriptErr
	}
	p.watermark = publishedOf(published)
	return err
}

// scan scans the reply of keyread.lua.
func (p *indexPage) scan(in *redisconn.Scanner, key string) {
	if in.Length('*') != 3 {
		in.Fail("the page of a key does not have three parts")
	}
	for n := in.Length('*'); n > 0 && in.Err() == nil; n-- {
		e := scanEntry(in)
		p.add(&e)
	}
	idOf := func(position string) evtid.ID {
		id, err := idAtOrBelow(position)
		if err != nil {
			in.Fail("a position in the index of keys is malformed")
		}
		return id
	}
	members := string(takeText(in, in.Length('$')))
	for size := len(key) + 1 + positionSize; len(members) >= size; members = members[size:] {
		p.ids = append(p.ids, idOf(members[size-positionSize:size]))
	}
	cursor := string(takeText(in, in.Length('$')))
	p.complete = cursor == ""
	if !p.complete {
		p.reach = idOf(cursor)
	}
}

// lacksRecords reports whether the page has ids, and room for their records.
func (p *indexPage) lacksRecords() bool { return len(p.ids) > 0 && p.bytes < wire.PageBytes }

// readIDs reads the records of the page's ids. It reads them as ranges while they lie close together, and
// begins with a short range. The error is errReadAgain if a record has left the stream since the script.
func (k *keySearch) readIDs(ctx context.Context, p *indexPage) (err error) {
	for n, dense := scriptRecords, true; dense && p.lacksRecords(); n = len(p.ids) {
		dense, err = k.readDense(ctx, p, p.ids[:min(n, len(p.ids))])
		if err != nil {
			return err
		}
	}
	if !p.lacksRecords() {
		return nil
	}
	before := *p
	return k.log.with(ctx, "read a key of", func(s *session) error {
		*p = before
		return p.readSingly(s, k.log.stream.Key())
	})
}

// readDense reads the beginning of the range that the first ids of a page span. dense is true if that had all of them.
func (k *keySearch) readDense(ctx context.Context, p *indexPage, ids []evtid.ID) (dense bool, err error) {
	var records []evtlog.Record
	if first, last := ids[0], ids[len(ids)-1]; k.window.Reverse {
		records, err = k.log.PageBefore(ctx, last.Prev(), first, denseRatio*len(ids))
	} else {
		records, _, err = k.log.Page(ctx, first.Prev(), last, denseRatio*len(ids))
	}
	taken := 0
	for _, r := range records {
		if taken < len(ids) && r.ID == ids[taken] {
			p.add(&Entry{Record: r})
			taken++
		}
	}
	p.ids = p.ids[taken:]
	return taken == len(ids), err
}

// readSingly reads the record of each id with a command of its own, in pipelines that fit the page.
func (p *indexPage) readSingly(s *session, stream string) error {
	for p.lacksRecords() {
		count := min(len(p.ids), countFor(wire.PageBytes-p.bytes, p.largest))
		for _, id := range p.ids[:count] {
			entry := id.Entry()
			s.send(command{"XRANGE", stream, entry, entry, "COUNT", "1"})
		}
		p.ids = p.ids[count:]
		if err := p.receiveRecords(s, count); err != nil {
			return err
		}
	}
	return nil
}

// receiveRecords receives count replies of one record each.
func (p *indexPage) receiveRecords(s *session, count int) error {
	if err := s.Flush(); err != nil {
		return err
	}
	want := len(p.records) + count
	var failure error
	for range count {
		p.last = ""
		err := p.receive(s) // also after a rejection, or the reply is taken for that of a later command
		if failure == nil {
			failure = err
		}
	}
	if failure == nil && len(p.records) != want {
		return errReadAgain
	}
	return failure
}

// The index of keys is derived from the live stream by the scripts that need it, so a plain append
// does not touch it, and deleting it is always safe. scripts/keyindex.lua describes it.

var (
	keyReadScript  = script("keyindex", "keyread")
	keyPruneScript = script("keyindex", "keyprune")
)

// positionSize is the length of a position.
const positionSize = 21

// position returns the entry id, padded as in the index.
func position(id evtid.ID) string {
	const zero = "0000000000000-0000000"
	if id.IsZero() {
		return zero
	}
	var buf [24]byte
	ms, seq, _ := bytes.Cut(id.AppendEntry(buf[:0]), []byte("-"))
	return string(ms) + zero[len(ms):len(zero)-len(seq)] + string(seq)
}

func (l *Log) indexKeys() []string { return []string{l.stream.Key(), l.stream.KeyIndex()} }

func isNoScript(err error) bool { return errors.As(err, new(redis.Error)) } // all others are typed

func rejectedWith(err error, prefix string) bool {
	server, ok := errors.AsType[*ServerError](err)
	return ok && strings.HasPrefix(server.Message, prefix)
}

// PruneIndex removes trimmed records from the index of keys, until they are less than about a fifth of it.
func (l *Log) PruneIndex(ctx context.Context) error {
	const op = "prune the index of"
	again, err := query(ctx, l, op, command{"EXISTS", l.stream.KeyIndex()}, redis.Bool)
	for again && err == nil {
		again, err = query(ctx, l, op, eval(keyPruneScript, l.indexKeys()), redis.Bool)
	}
	return err
}

// DropIndex deletes the index of keys. Its next use builds it again.
func (l *Log) DropIndex(ctx context.Context) error {
	return l.ask(ctx, "delete the index of", command{"UNLINK", l.stream.KeyIndex()}, nil)
}

var (
	setSnapshotScript    = script("snapshot_set")
	eraseSnapshotsScript = script("snapshot_erase")
)

// snapshotKey returns the Redis key of a snapshot. It has a hash, because the key of an entity may be personal data.
func (l *Log) snapshotKey(key string) string {
	sum := sha256.Sum256([]byte(key))
	return l.stream.SnapshotPrefix() + base64.RawURLEncoding.EncodeToString(sum[:18])
}

// Snapshot returns the snapshot of an entity, or nil.
func (l *Log) Snapshot(ctx context.Context, key string) (data []byte, err error) {
	err = l.ask(ctx, "read a snapshot of", command{"GET", l.snapshotKey(key)}, func(reply any) error {
		data, _ = reply.([]byte)
		return nil
	})
	return data, err
}

// SetSnapshot stores the snapshot of an entity for the time life. erasures is the result of [Log.Erasures]
// before its records were read. Nothing is stored if that has changed, or if the stream does not exist.
func (l *Log) SetSnapshot(ctx context.Context, key, data, erasures string, life time.Duration) error {
	keys := []string{l.stream.Key(), l.stream.Erasures(), l.snapshotKey(key)}
	return l.ask(ctx, "store a snapshot of", eval(setSnapshotScript, keys, erasures, data, millis(life)), nil)
}

// EraseSnapshots removes the snapshots of entities, and counts an erasure. Call it once their records have left the log.
func (l *Log) EraseSnapshots(ctx context.Context, keys []string) error {
	names := []string{l.stream.Erasures()}
	for _, key := range keys {
		names = append(names, l.snapshotKey(key))
	}
	return l.ask(ctx, "erase snapshots of", eval(eraseSnapshotsScript, names), nil)
}

// deleteSnapshots removes all snapshots of the stream from the server addr.
func (l *Log) deleteSnapshots(ctx context.Context, addr string) error {
	keys, err := l.c.scan(ctx, addr, escapeGlob(l.stream.SnapshotPrefix())+"*")
	if err != nil || len(keys) == 0 {
		return err
	}
	return l.ask(ctx, "UNLINK", command(redis.Args{"UNLINK"}.AddFlat(keys)), nil)
}
