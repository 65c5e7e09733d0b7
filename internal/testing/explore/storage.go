package explore

import (
	"fmt"
	"strconv"

	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/redis/redislog"
)

// modelRecords is how many records there are in the models of reading.
const modelRecords = 3

// ids maps a record's number to its ID; 0 is the zero ID.
var ids = func() (t [modelRecords + 2]evtid.ID) {
	for n := range len(t) - 1 {
		// A small snowflake is in range.
		t[n+1], _ = evtid.FromSnowflake(uint64(n))
	}
	return t
}()

// storage is the stream and the archive that a reader joins. A writer, archivers and archive
// nodes change them in every way that keeps these rules: records are archived in order, a
// watermark is published once the archive has its records, and no trim passes it.
// The records trimmed < n <= top are in the stream, those up to w in the archive.
type storage struct {
	top, w, trimmed uint8
	// published is the watermark published in Redis, or 0 if none is.
	published uint8
	// applied is the newest record of the archive node that the reader reads from.
	applied uint8
	// wiped is true from a loss of Redis until its recovery, which begins the second epoch.
	wiped bool
	epoch uint8
}

// continues reports whether the epoch check accepts a page of a reader that knows the given epoch.
func (e storage) continues(epoch uint8) bool {
	ready := func(epoch uint8) redislog.State {
		return redislog.State{Phase: redislog.Ready, Epoch: strconv.Itoa(int(epoch))}
	}
	now := ready(e.epoch)
	if e.wiped {
		now = redislog.State{Phase: redislog.Missing}
	}
	return now.Continues(ready(epoch))
}

// next offers every step of all processes except the reader.
func (e storage) next(step func(e storage, words ...any)) {
	if e.top < modelRecords {
		next := e
		next.top++
		step(next, "writer: append", next.top)
	}
	if e.wiped {
		next := e
		next.wiped, next.published = false, e.w
		next.epoch++
		step(next, "recovery: publish the watermark", e.w)
		return
	}
	for w := e.w + 1; w <= e.top; w++ {
		next := e
		next.w = w
		step(next, "archiver: archive through", w)
	}
	for applied := e.applied + 1; applied <= e.w; applied++ {
		next := e
		next.applied = applied
		step(next, "archive node: apply through", applied)
	}
	for published := e.published + 1; published <= e.w; published++ {
		next := e
		next.published = published
		step(next, "archiver: publish the watermark", published)
	}
	for trimmed := e.trimmed + 1; trimmed <= e.published; trimmed++ {
		next := e
		next.trimmed = trimmed
		step(next, "archiver: XTRIM through", trimmed)
	}
	// Package committed models the loss of records that are not archived.
	if e.epoch == 0 && e.w == e.top {
		next := e
		next.wiped, next.published, next.trimmed = true, 0, e.top
		step(next, "Redis: lose all data")
	}
}

// run is the records first..last, in either direction. first is 0 if the run is empty.
type run struct{ first, last uint8 }

func (r run) String() string {
	switch {
	case r.first == 0:
		return "nothing"
	case r.first == r.last:
		return fmt.Sprint(r.first)
	}
	return fmt.Sprintf("%d to %d", r.first, r.last)
}

func (r run) len() int {
	switch {
	case r.first == 0:
		return 0
	case r.first > r.last:
		return int(r.first-r.last) + 1
	}
	return int(r.last-r.first) + 1
}
