package redislog

import (
	"bytes"
	"context"
	"errors"
	"strings"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/internal/redis/redisconn"
)

// This file reads the records of one key from Redis. It uses the key index as far as the index is
// up to date, and scans the stream otherwise. Reading an entry inside a script costs about ten
// times as much as with XRANGE, so the script returns only the first few records, and the IDs of
// the rest.
const (
	// scriptRecords is how many records the script reads itself, which saves small reads a round trip.
	scriptRecords = 8
	// indexSteps is how many times a read extends an incomplete index before it falls back to
	// scanning.
	indexSteps = 32
	// scanRecords is how many records are scanned between two further extensions of the index.
	scanRecords = 4096
	// denseRatio is how many entries of a range cost as much as one XRANGE for a single record.
	denseRatio = 5
)

// KeyIndex maintains one stream's index of records by key, and its cache of last IDs.
// It is safe for concurrent use.
type KeyIndex struct{ log *Log }

// KeyIndex returns a handle for the stream's key index.
func (l *Log) KeyIndex() *KeyIndex { return &KeyIndex{l} }

// readPage is [Log.ReadPage] for one key.
func (x *KeyIndex) readPage(ctx context.Context, q PageQuery) ([]evtlog.Record, State, error) {
	for mayScan := true; ; mayScan = false {
		search := keySearch{log: x.log, key: q.Key, window: q.Window, skipArchived: q.SkipArchived, mayScan: mayScan, rest: q.Window}
		if err := search.run(ctx); err != nil {
			return nil, State{}, err
		}
		whole, err := search.checkComplete(ctx)
		if err != nil {
			return nil, State{}, err
		}
		if whole {
			return search.found, search.state, nil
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
	rest  evtlog.Window
	found []evtlog.Record
	// state was read after the last record.
	state State
	// spansReplies is true if found was collected from several replies, so that a trim may have
	// intervened.
	spansReplies bool
}

func (k *keySearch) run(ctx context.Context) error {
	for step := 1; ; step++ {
		page, err := k.readIndex(ctx)
		if err != nil {
			return err
		}
		if k.skips() {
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
			k.rest.After = evtid.Later(k.rest.After, page.indexedThrough)
		}
		if k.window.After.Less(page.indexedThrough) && step < indexSteps {
			continue // the index has reached the window, and may soon be complete
		}
		done, err := k.scan(ctx)
		if err != nil {
			return err
		}
		if done {
			return nil
		}
	}
}

// skips reports whether the caller would discard the page.
func (k *keySearch) skips() bool {
	return k.skipArchived && k.window.After.Less(k.state.Published)
}

// readRange reads up to n records of all keys, in the direction of the search.
func (k *keySearch) readRange(ctx context.Context, after, to evtid.ID, n int) (page []evtlog.Record, err error) {
	page, k.state, err = k.log.ReadPage(ctx, PageQuery{Window: evtlog.Window{After: after, To: to, Limit: n, Reverse: k.window.Reverse}})
	return page, err
}

// add adds the records of the key in one reply, up to the limit.
func (k *keySearch) add(records []evtlog.Record) {
	k.spansReplies = len(k.found) > 0
	for _, r := range records {
		if k.rest.Limit > 0 && r.Key() == k.key {
			k.found = append(k.found, r)
			k.rest.Limit--
		}
	}
}

// scan searches the next records of the rest. done is true if the page is full or the window ends.
func (k *keySearch) scan(ctx context.Context) (done bool, err error) {
	page, err := k.readRange(ctx, k.rest.After, k.rest.To, scanRecords)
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

// checkComplete reports whether the page is free of holes from concurrent trims. Trims remove the
// oldest records first, so it is enough that the page's oldest record still exists. In reverse
// order, a trim only shortens the page.
func (k *keySearch) checkComplete(ctx context.Context) (bool, error) {
	if !k.spansReplies || k.window.Reverse || len(k.found) == 0 {
		return true, nil
	}
	oldest := k.found[0].ID
	page, err := k.readRange(ctx, oldest.Prev(), oldest, 1)
	return len(page) == 1, err
}

// indexPage contains the records of a key that were found through the index.
type indexPage struct {
	rangePage
	// ids are those of the records that are still to be read, in the order of the page.
	ids []evtid.ID
	// complete is true if the index covers the whole range. Otherwise it covers the IDs up to
	// indexedThrough.
	complete       bool
	indexedThrough evtid.ID
}

// readIndex extends the index by one step, and reads the indexed records of the remaining window.
func (k *keySearch) readIndex(ctx context.Context) (indexPage, error) {
	page, err := k.runScript(ctx, scriptRecords)
	if err != nil {
		return page, err
	}
	if k.skips() {
		return page, nil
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
	args := eval(keyReadScript, k.log.KeyIndex().keys(), k.key, paddedEntryID(w.After), paddedEntryID(w.To), w.Limit, wire.PageBytes, w.Reverse, n)[1:]
	check := trailingCheck{log: k.log}
	for send := keyReadScript.SendHash; ; {
		err = k.log.with(ctx, "read a key of", func(s *session) error {
			page = indexPage{}
			_ = send(s.Conn, args...) // Flush repeats the error
			s.send(check.command())
			return page.receiveScript(s, k.key, &check)
		})
		switch {
		case err == nil:
			k.state, err = check.result(ctx)
			return page, err
		case isNoScript(err):
			send = keyReadScript.Send
		case !rejectedWith(err, "BEHIND "):
			return page, err
		}
	}
}

// receiveScript receives the replies of the script and of the check.
func (p *indexPage) receiveScript(s *session, key string, check *trailingCheck) error {
	if err := s.Flush(); err != nil {
		return err
	}
	scriptErr := s.Scan(func(in *redisconn.Scanner) { p.scan(in, key) })
	checkErr := check.receive(s.Receive()) // read every reply, even after an error
	if scriptErr != nil {
		return scriptErr
	}
	return checkErr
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
		p.indexedThrough = idOf(cursor)
	}
}

// lacksRecords reports whether there are still records to fetch and the page has room for them.
func (p *indexPage) lacksRecords() bool { return len(p.ids) > 0 && p.bytes < wire.PageBytes }

// readIDs fetches the records for p.ids. It reads whole ranges while the records are close
// together, and single records otherwise. It returns errReadAgain if a record was removed in the
// meantime.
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
	check := trailingCheck{log: k.log}
	err = k.log.with(ctx, "read a key of", func(s *session) error {
		*p = before
		return p.readSingly(s, k.log.stream.Key(), &check)
	})
	if err != nil {
		return err
	}
	k.state, err = check.result(ctx)
	return err
}

// readDense reads a limited range that starts at the first of ids. dense is true if the range
// contained all of them.
func (k *keySearch) readDense(ctx context.Context, p *indexPage, ids []evtid.ID) (dense bool, err error) {
	first, last := ids[0], ids[len(ids)-1]
	records, err := k.readRange(ctx, evtid.Earlier(first, last).Prev(), evtid.Later(first, last), denseRatio*len(ids))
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

// readSingly reads the record of each ID with a command of its own, in pipelines that fit the page.
func (p *indexPage) readSingly(s *session, stream string, check *trailingCheck) error {
	for p.lacksRecords() {
		count := min(len(p.ids), countFor(wire.PageBytes-p.bytes, p.largest))
		for _, id := range p.ids[:count] {
			entry := id.Entry()
			s.send(command{"XRANGE", stream, entry, entry, "COUNT", "1"})
		}
		p.ids = p.ids[count:]
		s.send(check.command())
		readErr := p.receiveRecords(s, count)
		checkErr := check.receive(s.Receive())
		if readErr != nil {
			return readErr
		}
		if checkErr != nil {
			return checkErr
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
		err := p.receive(s) // read every reply, even after an error
		if failure == nil {
			failure = err
		}
	}
	if failure == nil && len(p.records) != want {
		return errReadAgain
	}
	return failure
}

// The key index is built lazily by the scripts that need it, so plain appends do not touch it, and
// deleting it is always safe. scripts/lib/key_index.lua describes its format.

var (
	keyReadScript  = script("keyread")
	keyPruneScript = script("keyprune")
)

// positionSize is the length of a padded entry ID.
const positionSize = 21

// paddedEntryID returns the entry ID with leading zeros, so that IDs can be compared as strings.
func paddedEntryID(id evtid.ID) string {
	const zero = "0000000000000-0000000"
	if id.IsZero() {
		return zero
	}
	var buf [24]byte
	ms, seq, _ := bytes.Cut(id.AppendEntry(buf[:0]), []byte("-"))
	return string(ms) + zero[len(ms):len(zero)-len(seq)] + string(seq)
}

func (x *KeyIndex) keys() []string {
	return []string{x.log.stream.Key(), IndexKey(x.log.stream), LastIDsKey(x.log.stream)}
}

func isNoScript(err error) bool { return errors.As(err, new(redis.Error)) } // other error replies are a *ServerError

func rejectedWith(err error, prefix string) bool {
	server, ok := errors.AsType[*ServerError](err)
	return ok && strings.HasPrefix(server.Message, prefix)
}

// Prune removes trimmed records from the index of keys, until they are less than about a fifth of it.
func (x *KeyIndex) Prune(ctx context.Context) error {
	const op = "prune the index of"
	again, err := query(ctx, x.log, op, command{"EXISTS", IndexKey(x.log.stream)}, redis.Bool)
	for again && err == nil {
		again, err = query(ctx, x.log, op, eval(keyPruneScript, []string{x.log.stream.Key(), IndexKey(x.log.stream)}), redis.Bool)
	}
	return err
}

// Drop deletes the index of keys and the cache of last IDs. Both are rebuilt on demand.
func (x *KeyIndex) Drop(ctx context.Context) error {
	return x.log.exec(ctx, "delete the index of", command{"UNLINK", IndexKey(x.log.stream), LastIDsKey(x.log.stream)}, nil)
}

// DropLastIDs deletes the cache of last IDs (see scripts/lib/last_ids.lua). A caller that erases or expires
// records must call DropLastIDs or Drop after trimming those records from Redis. Otherwise IfLast
// could still accept the ID of a removed record.
func (x *KeyIndex) DropLastIDs(ctx context.Context) error {
	return x.log.exec(ctx, "delete the cached last IDs of", command{"UNLINK", LastIDsKey(x.log.stream)}, nil)
}

// ForgetLastIDs is [KeyIndex.DropLastIDs] for only the given keys, of which there must be at least one.
func (x *KeyIndex) ForgetLastIDs(ctx context.Context, keys []string) error {
	return x.log.exec(ctx, "delete the cached last IDs of", command(redis.Args{"HDEL", LastIDsKey(x.log.stream)}.AddFlat(keys)), nil)
}

// EvictLastIDs deletes the cache of last IDs if Redis uses more than half of its memory limit, so that
// the cache cannot take the room that records need. It does nothing if the server rejects INFO.
func (x *KeyIndex) EvictLastIDs(ctx context.Context) error {
	key := LastIDsKey(x.log.stream)
	return x.log.with(ctx, "evict the cached last IDs of", func(s *session) error {
		exists, err := redis.Bool(s.do(command{"EXISTS", key}))
		if err != nil {
			return err
		}
		if !exists {
			return nil
		}
		replies, err := s.pipeline(command{"INFO", "memory"})
		if err != nil {
			return err
		}
		info := redisconn.InfoOf(replies[0])
		used, limit := number(info.Field("used_memory")), number(info.Field("maxmemory"))
		if limit == 0 || used <= limit/2 {
			return nil
		}
		_, err = s.do(command{"UNLINK", key})
		return err
	})
}
