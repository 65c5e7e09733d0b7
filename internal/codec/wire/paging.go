package wire

import "github.com/evtlog/evtlog"

// PageBytes is the total size of field names and values at which a page of records from Redis is
// full.
const PageBytes = 2 << 20

// PageFull reports whether a page that was read with a limit of n records is full, which means that
// more records may follow. Package redislog ends its pages by this rule, and its callers use the
// rule to recognize the last page.
//
// A single record never fills a page by size alone, because readers overlap consecutive pages by
// one record and would make no progress.
func PageFull(page []evtlog.Record, n int) bool {
	if len(page) >= n {
		return true
	}
	size := 0
	for i := range page {
		size += evtlog.Size(page[i].Fields)
	}
	return len(page) > 1 && size >= PageBytes
}
