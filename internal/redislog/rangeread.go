package redislog

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/paging"
	"github.com/evtlog/evtlog/internal/redisconn"
)

// Redis limits a range by entries only. So a page is read in steps, each with a COUNT that is
// estimated from the sizes seen before. A stream of small records needs one step.
const (
	// maxCount limits the COUNT of an estimate, and maxGrowth its rise from step to step. A reader's
	// page, 1,000 records and one of overlap, must fit into one step.
	maxCount, maxGrowth = 1024, 32
	// maxPageBytes is the size at which the rest of a reply is dropped with its connection.
	// That happens if large records follow small ones.
	maxPageBytes = 2 * paging.Bytes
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
	// then follow each step in its round trip.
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
}

// readRange returns a page that is full by [paging.Full], or has all records of the range.
func (l *Log) readRange(ctx context.Context, q rangeQuery) (page rangePage, err error) {
	count := min(q.n, maxCount, countFor(paging.Bytes, cmp.Or(int(l.largest.Load()), evtlog.DefaultMaxRecordBytes)))
	for {
		err = l.with(ctx, q.command, func(s *session) error {
			page = rangePage{}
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
		if p.entries()-entries < count || len(p.records) >= q.n || p.bytes >= paging.Bytes && paging.Full(p.records, q.n) {
			return nil
		}
		rest := min(q.n-len(p.records), countFor(paging.Bytes-p.bytes, (p.bytes-bytes)/count))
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
		q.from, count = p.last, count+1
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
			if tooLarge = p.bytes >= maxPageBytes && len(p.records) > 1; tooLarge {
				_ = s.Close() // first, so that the server is not taken for lost
				in.Fail("the page is too large")
				return
			}
			e := scanEntry(in)
			switch {
			case e.Missing:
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
	p.records, p.bytes = append(p.records, e.Record), p.bytes+size
}
