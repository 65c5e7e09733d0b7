package archivefirst

import (
	"strings"
	"sync"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
)

// entryOverhead is the memory, in bytes, that a remembered key takes in addition to its text.
const entryOverhead = 64

// lastIDs remembers the last ID of the recently written keys of all streams, so that IfLast seldom needs the archive.
// It has two generations, and forgets the older one when the newer one reaches half of the limit.
type lastIDs struct {
	// limit is in bytes.
	limit int

	mu           sync.Mutex
	newer, older map[evtlog.StreamName]*keyRange
	newerBytes   int
}

// keyRange contains the last ID of every key that has a record with after < ID <= through.
type keyRange struct {
	after, through evtid.ID
	last           map[string]evtid.ID
}

// find returns the ID of the key's last record in a stream with the given watermark. If found is false, the key has no
// record above id, and nothing is known about older records. The empty key stands for the whole stream.
//
// Only ranges that reach the watermark without a gap count, so records that were archived in any other way cannot make
// the result wrong.
func (l *lastIDs) find(stream evtlog.StreamName, key string, watermark evtid.ID) (id evtid.ID, found bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	searchedAbove := watermark
	for _, r := range [...]*keyRange{l.newer[stream], l.older[stream]} {
		if r == nil || r.through != searchedAbove {
			continue
		}
		if key == "" {
			return r.through, true
		}
		if last, found := r.last[key]; found {
			return last, true
		}
		searchedAbove = r.after
	}
	return searchedAbove, false
}

// add remembers the records that were archived directly after the watermark prev.
func (l *lastIDs) add(stream evtlog.StreamName, prev evtid.ID, records []evtlog.Record) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.newer == nil || l.newerBytes >= l.limit/2 {
		l.older = l.newer
		l.newer = map[evtlog.StreamName]*keyRange{}
		l.newerBytes = 0
	}
	r := l.newer[stream]
	if r == nil || r.through != prev {
		r = &keyRange{after: prev, last: map[string]evtid.ID{}}
		l.newer[stream] = r
	}
	for _, record := range records {
		key := strings.Clone(record.Key()) // the key may be part of a large request
		keysBefore := len(r.last)
		r.last[key] = record.ID
		r.through = record.ID
		if len(r.last) > keysBefore {
			l.newerBytes += entryOverhead + len(key)
		}
	}
}
