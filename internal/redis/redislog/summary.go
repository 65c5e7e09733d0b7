package redislog

import (
	"context"
	"errors"
	"hash/crc64"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redisconn"
)

// These limit one round trip of [Client.Summaries]. The size matters because each reply includes
// the stream's oldest record.
const maxSummariesPerTrip, summaryBytes = 500, 1 << 20

// Summary is a comparable fingerprint of a stream, which changes with every append, trim and change
// of a group's position. It is zero if the stream does not exist.
type Summary struct {
	// First is the oldest live entry, Last the last-generated-id.
	First, Last evtid.ID
	// counters is a checksum of the length, and of each group's name, position and number of pending entries.
	counters uint64
}

// Summary reads the summary of the stream with one command.
func (l *Log) Summary(ctx context.Context) (summary Summary, err error) {
	err = l.with(ctx, "XINFO STREAM", func(s *session) error {
		l.sendSummary(s)
		if err := s.Flush(); err != nil {
			return err
		}
		summary, err = l.receiveSummary(s)
		return err
	})
	return summary, err
}

// SummaryResult has the results of [Log.Summary].
type SummaryResult struct {
	Summary
	Err error
}

// Summaries returns the summary of each stream, in few round trips. It follows no redirection of a
// cluster: after an error, call [Log.Summary].
func (c *Client) Summaries(ctx context.Context, logs []*Log) []SummaryResult {
	results := make([]SummaryResult, len(logs))
	byServer := map[string][]summaryRequest{}
	for i, l := range logs {
		addr, err := c.conns.Address(ctx, l.stream.Key(), "XINFO STREAM")
		if err != nil { // do not wait for the same failure again
			for j := i; j < len(logs); j++ {
				results[j].Err = err
			}
			break
		}
		byServer[addr] = append(byServer[addr], summaryRequest{l, &results[i]})
	}
	for addr, requests := range byServer {
		c.summariesAt(ctx, addr, requests)
	}
	return results
}

type summaryRequest struct {
	log    *Log
	result *SummaryResult
}

// summariesAt sets the results of the streams of one server.
func (c *Client) summariesAt(ctx context.Context, addr string, requests []summaryRequest) {
	for len(requests) > 0 {
		n := oneRoundTrip(requests)
		err := c.conns.At(ctx, addr, "XINFO STREAM", func(conn *redisconn.Conn) error {
			return (&session{conn}).summaries(requests[:n])
		})
		if err != nil {
			for _, r := range requests {
				r.result.Err = err
			}
			return
		}
		requests = requests[n:]
	}
}

// oneRoundTrip returns how many of the first requests are sent together.
func oneRoundTrip(requests []summaryRequest) (n int) {
	for bytes := int64(0); n < min(len(requests), maxSummariesPerTrip) && bytes < summaryBytes; n++ {
		bytes += requests[n].log.summarySize.Load()
	}
	return n
}

// summaries returns an error only if the connection has failed.
func (s *session) summaries(requests []summaryRequest) error {
	for _, r := range requests {
		r.log.sendSummary(s)
	}
	if err := s.Flush(); err != nil {
		return err
	}
	for _, r := range requests {
		r.result.Summary, r.result.Err = r.log.receiveSummary(s)
		if _, failed := errors.AsType[*ConnError](r.result.Err); failed {
			return r.result.Err
		}
	}
	return nil
}

func (l *Log) sendSummary(s *session) {
	s.SendEncoded(func(out []byte) []byte {
		out = appendLength(out, '*', 6)
		for _, word := range [...]string{"XINFO", "STREAM", l.stream.Key(), "FULL", "COUNT", "1"} {
			out = appendBulk(out, word)
		}
		return out
	})
}

// receiveSummary scans the reply in place, because a process reads one a second for each idle stream.
func (l *Log) receiveSummary(s *session) (summary Summary, err error) {
	err = s.Scan(func(in *redisconn.Scanner) {
		summary.scan(in)
		l.summarySize.Store(int64(len(in.Take())))
	})
	if isNoKey(err) {
		return Summary{}, nil
	}
	return summary, err
}

func (s *Summary) scan(in *redisconn.Scanner) {
	for n := in.Length('*'); n > 1 && in.Err() == nil; n -= 2 {
		switch string(in.Bytes()) {
		case "length":
			s.addCounter(in.Raw())
		case "last-generated-id":
			s.Last = scanPosition(in)
		case "entries":
			s.scanEntries(in)
		case "groups":
			for groups := in.Length('*'); groups > 0 && in.Err() == nil; groups-- {
				s.scanGroup(in)
			}
		default:
			in.Raw()
		}
	}
}

func (s *Summary) scanEntries(in *redisconn.Scanner) {
	n := in.Length('*')
	if n <= 0 {
		return
	}
	if n != 1 || in.Length('*') != 2 {
		in.Fail("XINFO STREAM did not return exactly one entry")
	}
	s.First = scanPosition(in)
	in.Raw()
}

func (s *Summary) scanGroup(in *redisconn.Scanner) {
	for n := in.Length('*'); n > 1 && in.Err() == nil; n -= 2 {
		switch string(in.Bytes()) {
		case "name", "last-delivered-id", "pel-count":
			s.addCounter(in.Raw())
		default:
			in.Raw()
		}
	}
}

func (s *Summary) addCounter(reply []byte) {
	s.counters = crc64.Update(s.counters, crc64.MakeTable(crc64.ECMA), reply)
}

// scanPosition scans an entry ID. A foreign position is rounded down.
func scanPosition(in *redisconn.Scanner) evtid.ID {
	id, err := idAtOrBelow(string(in.Bytes()))
	if err != nil {
		in.Fail("malformed entry ID")
	}
	return id
}
