package redislog

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strconv"
	"time"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/internal/redis/redisconn"
	"github.com/evtlog/evtlog/keyspace"
)

// firstEntry is the position of the first possible id. Reads begin there, so they leave
// out entries that another program added with an earlier position.
const firstEntry = "1704067200000-0"

// Last returns the stream's last-generated-id: the newest id that was ever
// appended, trimmed or not. It is the zero ID if the stream does not exist. An
// entry id that no EVT id can have is rounded down to the largest id below it.
func (l *Log) Last(ctx context.Context) (evtid.ID, error) {
	info, err := l.counters(ctx)
	return info.Last, err
}

// topOf reads last-generated-id out of a reply of XINFO STREAM.
func topOf(reply any) (evtid.ID, error) {
	top, err := redis.String(flatMap(reply)["last-generated-id"], nil)
	if err != nil {
		return evtid.ID{}, protocolError("no last-generated-id")
	}
	return idAtOrBelow(top)
}

// Page returns up to n records with after < id <= to in mint order. watermark is the published
// watermark, read after the records, or the zero ID if none is published. If it is not above
// after, no record of the page is missing. A zero to selects nothing.
//
// A page may end before n if it has two or more records and 2 MiB of names and values. It never
// has more than 4 MiB and one record. Entries whose position is no EVT id are left out.
func (l *Log) Page(ctx context.Context, after, to evtid.ID, n int) (page []evtlog.Record, watermark evtid.ID, err error) {
	if n <= 0 {
		return nil, watermark, badArgument("Page", "n", "it must be positive")
	}
	got, err := l.readRange(ctx, rangeQuery{
		command: "XRANGE", from: lowerBound(after), to: to.Entry(), n: n,
		then: []followUp{{command{"GET", l.stream.Archived()}, func(published any, err error) error {
			watermark = publishedOf(published)
			return err
		}}},
	})
	return got.records, watermark, err
}

// PageBefore returns up to n records with after < id <= to, newest first. Errors
// and bounds are those of Page.
func (l *Log) PageBefore(ctx context.Context, after, to evtid.ID, n int) (page []evtlog.Record, err error) {
	if n <= 0 {
		return nil, badArgument("PageBefore", "n", "it must be positive")
	}
	got, err := l.readRange(ctx, rangeQuery{command: "XREVRANGE", from: to.Entry(), to: lowerBound(after), n: n})
	return got.records, err
}

// lowerBound is the exclusive bound of XRANGE, or the first position of all.
func lowerBound(after evtid.ID) string {
	if after.IsZero() {
		return firstEntry
	}
	return "(" + after.Entry()
}

// Redis limits a range by entries only. So a page is read in steps, each with a COUNT that is
// estimated from the sizes seen before. A stream of small records needs one step.
const (
	// maxCount limits the COUNT of an estimate, and maxGrowth its rise from step to step. A reader's
	// page, 1,000 records and one of overlap, must fit into one step.
	maxCount, maxGrowth = 1024, 32
	// maxPageBytes is the size at which the rest of a reply is dropped with its connection.
	// That happens if large records follow small ones.
	maxPageBytes = 2 * wire.PageBytes
)

// errReadAgain ends an attempt at a page that has to be read again from its beginning.
var errReadAgain = errors.New("the page is read again with another COUNT")

// rangeQuery asks for one page of up to n records.
type rangeQuery struct {
	// command is XRANGE or XREVRANGE, from and to are its bounds.
	command, from, to string
	n                 int
	// key is empty for the live stream.
	key string
	// then has the commands that follow each step in its round trip.
	then []followUp
}

// followUp is a command, and the function that is given its reply.
type followUp struct {
	command command
	receive func(reply any, err error) error
}

// rangePage collects the replies to the steps of a rangeQuery.
type rangePage struct {
	records []evtlog.Record
	// foreign are the entries that no EVT id can name.
	foreign []Entry
	// bytes is the size of records, largest that of the largest entry.
	bytes, largest int
	// last is the position of the last entry, "" before the first one.
	last string
	// catchUp is true for a catch-up stream, which can contain the marker of a deleted body.
	catchUp bool
}

// readRange returns a page that is full by [wire.PageFull], or has all records of the range.
func (l *Log) readRange(ctx context.Context, q rangeQuery) (page rangePage, err error) {
	count := min(q.n, maxCount, countFor(wire.PageBytes, cmp.Or(int(l.largest.Load()), evtlog.MaxRecordBytes)))
	for {
		err = l.with(ctx, q.command, func(s *session) error {
			page = rangePage{catchUp: q.key != ""}
			return page.read(s, cmp.Or(q.key, l.stream.Key()), q, count)
		})
		if size := int64(page.largest); size > l.largest.Load() {
			l.largest.Store(size)
		}
		if err == nil {
			return page, nil
		}
		if !errors.Is(err, errReadAgain) {
			return rangePage{}, err
		}
		count = min(q.n, page.entries())
	}
}

// countFor returns how many entries of a size fill room bytes.
func countFor(room, size int) int { return max(room, 0)/max(size, 1) + 1 }

func (p *rangePage) entries() int { return len(p.records) + len(p.foreign) }

// read takes steps until the page is full or the range ends. count is that of the first step.
func (p *rangePage) read(s *session, key string, q rangeQuery, count int) error {
	if q.command == "XREVRANGE" && q.from != evtid.Max.Entry() {
		// If it began below the oldest entry, it would visit the whole stream and block the server.
		reply, err := s.do(command{"XRANGE", key, q.to, q.from, "COUNT", 1})
		if oldest, isList := reply.([]any); err != nil || isList && len(oldest) == 0 {
			return err
		}
	}
	for {
		entries, bytes := p.entries(), p.bytes
		if err := p.step(s, key, q, count); err != nil {
			return err
		}
		rangeEnded := p.entries()-entries < count
		full := len(p.records) >= q.n || p.bytes >= wire.PageBytes && wire.PageFull(p.records, q.n)
		if rangeEnded || full {
			return nil
		}
		rest := min(q.n-len(p.records), countFor(wire.PageBytes-p.bytes, (p.bytes-bytes)/count))
		if count == maxCount { // a long page: avoid a copy at each step
			p.records = slices.Grow(p.records, rest+1)
		}
		count = min(rest, maxGrowth*count, maxCount)
	}
}

// step reads up to count more entries. It begins with the last entry of the step before: while
// that one is in the stream, no trim has left a hole between the two steps.
func (p *rangePage) step(s *session, key string, q rangeQuery, count int) error {
	if p.last != "" {
		q.from = p.last
		count++
	}
	s.send(command{q.command, key, q.from, q.to, "COUNT", count})
	for _, f := range q.then {
		s.send(f.command)
	}
	if err := s.Flush(); err != nil {
		return err
	}
	err := p.receive(s)
	for _, f := range q.then {
		failed := f.receive(s.Receive()) // also after a rejection, or it is taken for the next reply
		if err == nil {
			err = failed
		}
	}
	return err
}

// receive adds the reply to an XRANGE or XREVRANGE. The error is errReadAgain if the reply is
// too large, or does not begin with p.last.
func (p *rangePage) receive(s *session) error {
	joined, tooLarge := p.last == "", false
	err := s.Scan(func(in *redisconn.Scanner) {
		count := in.Length('*')
		p.records = slices.Grow(p.records, min(max(count, 0), maxCount))
		for i := 0; i < count && in.Err() == nil; i++ {
			if p.bytes >= maxPageBytes && len(p.records) > 1 {
				tooLarge = true
				_ = s.Close() // first, so that the server is not taken for lost
				in.Fail("the page is too large")
				return
			}
			e := scanEntry(in)
			switch {
			case e.Missing && !p.catchUp:
				in.Fail("a range holds an entry without a body")
			case i == 0 && !joined && cmp.Or(e.Raw, e.ID.Entry()) == p.last:
				joined = true
				continue
			case i == count-1:
				p.last = cmp.Or(e.Raw, e.ID.Entry())
			}
			p.add(&e)
		}
	})
	if tooLarge || err == nil && !joined {
		return errReadAgain
	}
	return err
}

func (p *rangePage) add(e *Entry) {
	size := evtlog.Size(e.Fields)
	p.largest = max(p.largest, size, 1)
	if e.Raw != "" {
		p.foreign = append(p.foreign, *e)
		return
	}
	p.records = append(p.records, e.Record)
	p.bytes += size
}

// Watcher waits for appends to any of several streams, on one connection of its
// own. One goroutine uses it; Close may be called by any. After an error it is
// unusable: close it and make a new one.
type Watcher struct{ conn *redisconn.Conn }

// Watched is one stream of a wait.
type Watched struct {
	Log *Log
	// After is the entry id above which an entry counts; "" is the beginning. Wait
	// moves it to the first entry above it.
	After string
	// Appended is set by Wait: it reports whether there was such an entry.
	Appended bool
}

// WatchGroup returns the same text for streams that one Watcher can wait for: for all of
// them on one server, and for those of one slot in a cluster.
func (c *Client) WatchGroup(stream evtlog.StreamName) string {
	if !c.conns.IsCluster() {
		return ""
	}
	return strconv.Itoa(int(keyspace.Slot(stream.Key())))
}

// NewWatcher dials the connection for the streams of a WatchGroup, of which stream is one.
func (c *Client) NewWatcher(ctx context.Context, stream evtlog.StreamName) (*Watcher, error) {
	conn, err := c.conns.Dial(ctx, stream.Key(), "watcher")
	if err != nil {
		return nil, err
	}
	return &Watcher{conn}, nil
}

// Wait returns when one of the streams has an entry above its After, or after block.
// If ctx ends first, the connection is closed and the error is a [*ConnError].
func (w *Watcher) Wait(ctx context.Context, streams []Watched, block time.Duration) error {
	words := []any{"COUNT", 1, "BLOCK", millis(block), "STREAMS"}
	for i := range streams {
		streams[i].Appended = false
		words = append(words, streams[i].Log.stream.Key())
	}
	for _, s := range streams {
		words = append(words, cmp.Or(s.After, "0"))
	}
	w.conn.Op, w.conn.Block = "XREAD", block
	return w.conn.Within(ctx, func() error {
		if err := w.conn.Send("XREAD", words...); err != nil {
			return err
		}
		if err := w.conn.Flush(); err != nil {
			return err
		}
		return w.conn.Scan(func(in *redisconn.Scanner) { scanWait(in, streams) })
	})
}

// scanWait scans the pairs of a key and its entries. Streams without an entry are left out. It discards
// each body as it arrives, because the reply can contain a large record of every stream.
func scanWait(in *redisconn.Scanner, streams []Watched) {
	for pairs := in.Length('*'); pairs > 0 && in.Err() == nil; pairs-- {
		if in.Length('*') != 2 {
			in.Fail("a stream's part is not a pair of key and entries")
		}
		key := string(takeText(in, in.Length('$')))
		i := slices.IndexFunc(streams, func(s Watched) bool { return s.Log.stream.Key() == key })
		if i < 0 {
			in.Fail("a stream that was not asked for")
			return
		}
		streams[i].Appended = true // Redis 7.0 also ends the wait for an entry that is gone by then
		for n := in.Length('*'); n > 0 && in.Err() == nil; n-- {
			if in.Length('*') != 2 {
				in.Fail("an entry is not a pair of id and body")
			}
			streams[i].After = string(takeText(in, in.Length('$')))
			in.Raw()
			in.Take()
		}
	}
}

// Close closes the connection. It may be called twice.
func (w *Watcher) Close() error { return w.conn.Close() }

// Publish announces a payload on the channel of a queue and returns how many
// subscribers the server had. Delivery is at most once. A bad queue name
// is a [*keyspace.NameError].
func (c *Client) Publish(ctx context.Context, queue string, payload []byte) (receivers int64, err error) {
	if err := keyspace.CheckQueue(queue); err != nil {
		return 0, err
	}
	err = c.with(ctx, keyspace.Events(queue), "PUBLISH "+queue, command{"PUBLISH", keyspace.Events(queue), payload}.then(func(reply any) (err error) {
		receivers, err = redis.Int64(reply, nil)
		return malformed(err)
	}))
	return receivers, err
}

// Subscription receives the announcements of one queue.
//
// The server drops announcements while the connection is down, and if the
// receiver is too slow. So a subscriber compares the Prev of each announcement with
// the last id that it saw, and reads missed records from the log.
type Subscription = redisconn.Subscription

// Subscribe returns after the server has confirmed the subscription. It receives
// each later announcement.
func (c *Client) Subscribe(ctx context.Context, queue string) (*Subscription, error) {
	if err := keyspace.CheckQueue(queue); err != nil {
		return nil, err
	}
	return c.conns.Subscribe(ctx, keyspace.Events(queue), "feed:"+queue)
}

// RequestArchiving asks the archivers of the stream, in all processes, to archive at once.
func (l *Log) RequestArchiving(ctx context.Context) error {
	return l.ask(ctx, "request archiving of", command{"PUBLISH", keyspace.ArchiveChannel, string(l.stream)}, nil)
}

// ArchiveRequests calls f for each [Log.RequestArchiving], until the connection fails or ctx ends.
func (c *Client) ArchiveRequests(ctx context.Context, f func(keyspace.StreamName)) error {
	sub, err := c.conns.Subscribe(ctx, keyspace.ArchiveChannel, "archiverequests")
	if err != nil {
		return err
	}
	defer sub.Close()
	for {
		name, err := sub.Receive(ctx)
		if err != nil {
			return err
		}
		f(keyspace.StreamName(name))
	}
}
