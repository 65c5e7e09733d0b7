package redislog

import (
	"context"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redisconn"
)

// PeekedEntry is a pending entry with its body.
type PeekedEntry struct {
	Entry
	// Member has the entry, after Attempts deliveries.
	Member   string
	Attempts int
}

// PeekPending reads up to n pending entries of a group within span, in the order of their ids. It
// counts no delivery. Only an empty page is the end.
func (l *Log) PeekPending(ctx context.Context, group string, span Span, n int) (page []PeekedEntry, err error) {
	if span.Empty() {
		return nil, nil
	}
	from := "-"
	if !span.After.IsZero() {
		from = span.After.Next().Entry()
	}
	err = l.with(ctx, "peek pending "+group, func(s *session) error {
		s.send(eval(peekScript, l.memberKeys(group), group, from, span.To.Entry(), n))
		if err := s.Flush(); err != nil {
			return err
		}
		return s.Scan(func(in *redisconn.Scanner) { page = scanPeeked(in) })
	})
	return page, err
}

// scanPeeked scans the reply of peek.lua.
func scanPeeked(in *redisconn.Scanner) (page []PeekedEntry) {
	for n := in.Length('*'); n > 0 && in.Err() == nil; n-- {
		if in.Length('*') != 4 {
			in.Fail("a pending entry does not have four parts")
		}
		e := PeekedEntry{Member: string(takeText(in, in.Length('$')))}
		e.Attempts = in.Length(':')
		late := in.Length(':') == 1
		if e.Entry = scanEntry(in); late {
			e.Source = evtlog.Archived
		}
		page = append(page, e)
	}
	return page
}

// CountDelivery counts a delivery of a pending entry, and reports whether the member still has it.
func (l *Log) CountDelivery(ctx context.Context, group, member string, id evtid.ID) (owned bool, err error) {
	ids, err := l.touch(ctx, "count delivery", group, member, []evtid.ID{id}, 0, -1)
	return len(ids) > 0, err
}
