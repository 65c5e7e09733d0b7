package redislog

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/gomodule/redigo/redis"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/codec/wire"
	"github.com/evtlog/evtlog/internal/redis/redisconn"
)

// firstEntry is the entry ID of the lowest possible record ID. Reads start there, and so skip older
// foreign entries.
const firstEntry = "1704067200000-0"

// Last returns the stream's last-generated-id: the newest ID that was ever
// appended, trimmed or not. It is the zero ID if the stream does not exist. An
// entry ID that no record ID can have is rounded down to the largest ID below it.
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

// Page returns up to n records with IDs in (after, to], oldest first, and omits foreign entries.
// watermark is the published watermark, read after the records. If it is at or below after, no trim
// has affected the page.
//
// A page with at least two records may end early at 2 MiB, and exceeds 4 MiB by at most one record.
func (l *Log) Page(ctx context.Context, after, to evtid.ID, n int) (page []evtlog.Record, watermark evtid.ID, err error) {
	if n <= 0 {
		return nil, watermark, badArgument("Page", "n", "must be positive")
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

// PageBefore is like [Log.Page], but returns the newest records of the range first.
func (l *Log) PageBefore(ctx context.Context, after, to evtid.ID, n int) (page []evtlog.Record, err error) {
	if n <= 0 {
		return nil, badArgument("PageBefore", "n", "must be positive")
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

// XRANGE can limit only the number of entries, not their size. A page is therefore read in steps,
// each with a COUNT that is estimated from the sizes seen so far. Small records need only one step.
const (
	// maxCount is the largest COUNT of a step, and maxGrowth is the largest factor by which it
	// grows between steps. maxCount must fit a reader's page of 1,000 records plus one record of
	// overlap.
	maxCount, maxGrowth = 1024, 32
	// maxPageBytes is the size at which a reply is abandoned by closing the connection. This
	// happens when large records unexpectedly follow small ones.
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
	// then lists commands to pipeline after each step.
	then []followUp
}

// followUp is a command, and the function that is given its reply.
type followUp struct {
	command command
	receive func(reply any, err error) error
}

// followUpAlone runs the follow-up commands of a query that needs no step.
func (q rangeQuery) followUpAlone(s *session) error {
	for _, f := range q.then {
		if err := f.receive(s.do(f.command)); err != nil {
			return err
		}
	}
	return nil
}

// rangePage collects the replies to the steps of a rangeQuery.
type rangePage struct {
	records []evtlog.Record
	// foreign contains the entries whose IDs are not valid record IDs.
	foreign []Entry
	// bytes is the size of records, largest that of the largest entry.
	bytes, largest int
	// last is the position of the last entry, "" before the first one.
	last string
	// catchUp is true for a catch-up stream, which can contain the marker of a deleted body.
	catchUp bool
}

// readRange reads until the range ends or the page is full according to [wire.PageFull].
func (l *Log) readRange(ctx context.Context, q rangeQuery) (page rangePage, err error) {
	count := min(q.n, maxCount, countFor(wire.PageBytes, cmp.Or(int(l.largestEntry.Load()), evtlog.MaxRecordBytes)))
	for {
		err = l.with(ctx, q.command, func(s *session) error {
			page = rangePage{catchUp: q.key != ""}
			return page.read(s, cmp.Or(q.key, l.stream.Key()), q, count)
		})
		if size := int64(page.largest); size > l.largestEntry.Load() {
			l.largestEntry.Store(size)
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

// read issues range commands until the page is full or the range ends. count is the COUNT of the
// first command.
func (p *rangePage) read(s *session, key string, q rangeQuery, count int) error {
	if q.command == "XREVRANGE" && q.from != evtid.Max.Entry() {
		// Skip an empty range, because an XREVRANGE that starts below the oldest entry scans the whole stream.
		reply, err := s.do(command{"XRANGE", key, q.to, q.from, "COUNT", 1})
		if err != nil {
			return err
		}
		if oldest, isList := reply.([]any); isList && len(oldest) == 0 {
			return q.followUpAlone(s)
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

// step reads up to count more entries. It requests the previous step's last entry again, whose
// presence proves that no trim has removed records between the two steps.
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
		failed := f.receive(s.Receive()) // read every reply, even after an error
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
				_ = s.Close() // a deliberate close does not count as a server failure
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
