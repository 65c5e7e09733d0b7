// Package wire defines when a page of records from Redis is full. redislog ends its pages by
// this rule, and its callers use it to distinguish a full page from the last one.
package wire

import "github.com/evtlog/evtlog"

// PageBytes is the size of a full page, names and values together.
const PageBytes = 2 << 20

// PageFull reports whether a page of up to n records has reached a limit, so that more records may
// follow it. A single record never fills a page by its size: readers overlap their pages by one.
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
