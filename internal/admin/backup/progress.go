package backup

import (
	"context"
	"fmt"
	"io"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/archive"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/storage/tier"
)

// verifyReportInterval is the number of verified records between two progress reports.
const verifyReportInterval = 1000

// recordProgress reports how far a pass over the records of a stream has come.
type recordProgress struct {
	stream evtlog.StreamName
	// total is the number of records in the pass, or 0 if the number is unknown.
	total int64
}

// newRecordProgress counts the records in r. If counting fails, the reports omit the total, and the
// pass that reads the records decides whether the archive is usable.
func newRecordProgress(ctx context.Context, src archive.Archive, stream evtlog.StreamName, r archive.Range) recordProgress {
	p := recordProgress{stream: stream}
	for r.After.Less(r.To) {
		counts, err := src.Count(ctx, stream, []evtid.ID{r.After, r.To})
		if err != nil {
			return recordProgress{stream: stream}
		}
		for _, c := range counts {
			p.total += c.Records
		}
		r.To = counts[len(counts)-1].After
	}
	return p
}

func (p recordProgress) report(ctx context.Context, verb string, done int64) {
	if p.total == 0 {
		tier.Progress(ctx, fmt.Sprintf("%s: %s %d records", p.stream, verb, done))
		return
	}
	tier.Progress(ctx, fmt.Sprintf("%s: %s %d of %d records, %d%%", p.stream, verb, done, p.total, 100*done/p.total))
}

// downloadProgress reports how much of a backup has arrived. The total is unknown, because the
// server creates the backup while sending it.
type downloadProgress struct {
	ctx      context.Context
	in       io.Reader
	received int64
}

// Read implements io.Reader.
func (p *downloadProgress) Read(b []byte) (int, error) {
	n, err := p.in.Read(b)
	p.received += int64(n)
	tier.Progress(p.ctx, fmt.Sprintf("received %.1f MiB", float64(p.received)/(1<<20)))
	return n, err
}
