package follow

import (
	"slices"
	"sync"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
	"github.com/evtlog/evtlog/internal/engine/logreader"
	"github.com/evtlog/evtlog/internal/engine/staleness"
)

const (
	// bufferRecords and bufferBytes limit the records of one stream that are kept for its followers.
	bufferRecords = 4096
	bufferBytes   = 4 << 20
	// keyShare divides both limits for the followers of one key.
	keyShare = 16
)

// buffer holds the newest records of a stream, or of one key, for all of its followers. A
// liveReader fills it. A follower reads from the log instead if it is behind the
// buffer, or if its next record is stale and so may have been erased.
//
// Only the goroutine that fills a buffer changes top and err, so this goroutine reads them
// without the lock.
type buffer struct {
	budget *bufferBudget
	charge budgetCharge

	mu sync.Mutex
	// records contains every record with base < ID <= top.
	base, top evtid.ID
	records   []evtlog.Record
	bytes     int
	// tokens contains the freshness token of each record.
	tokens []staleness.Token
	// generation counts the calls of reset.
	generation int
	// In the buffer of a key, the range quietAfter < ID <= quietTo is known to contain no record of
	// that key. It survives a reset.
	quietAfter, quietTo evtid.ID
	// err is the reason why the buffer cannot currently be filled.
	err     error
	changed chan struct{}
	// share is the divisor that is applied to bufferRecords and bufferBytes.
	share int
	// keys contains a child buffer for each followed key, so that a record wakes only the followers
	// of its key. The parent's mu guards the map and each child's followers.
	keys      map[string]*buffer
	followers int
}

// bufferView is a snapshot of a buffer from a follower's cursor onwards.
type bufferView struct {
	// running is false until the live reader has found a record in Redis, and while the stream needs
	// recovery.
	running bool
	// top is the ID at which the buffer ends.
	top evtid.ID
	// generation changes when the buffer is reset, which means that records may have disappeared.
	generation int
	// covered reports whether records contains every record between the cursor and top. If not, the
	// follower must read from the log.
	covered bool
	// quietTo is an ID up to which the live reader has found no record above the cursor.
	quietTo evtid.ID
	// records are shared by all followers and must not be modified.
	records []evtlog.Record
	// token is the freshness token of the oldest record.
	token staleness.Token
	err   error
	// changed is closed when the buffer receives records, is reset or fails.
	changed <-chan struct{}
}

func newBuffer(budget *bufferBudget) *buffer {
	return &buffer{budget: budget, changed: make(chan struct{}), share: 1, keys: map[string]*buffer{}}
}

// joinKey adds a follower of one key. The caller runs leave when it is done.
func (s *buffer) joinKey(key string) (child *buffer, leave func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	child = s.keys[key]
	if child == nil {
		child = &buffer{budget: s.budget, changed: make(chan struct{}), share: keyShare, base: s.base, err: s.err}
		for i := range s.records { // an HTTP client joins again after each page
			if s.records[i].Key() == key {
				child.store(s.records[i:i+1], s.tokens[i])
			}
		}
		child.top = s.top
		s.keys[key] = child
	}
	child.followers++
	return child, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		child.followers--
		if child.followers == 0 {
			child.evict()
			delete(s.keys, key)
		}
	}
}

func (s *buffer) viewAfter(cursor evtid.ID) bufferView {
	s.mu.Lock()
	defer s.mu.Unlock()
	v := bufferView{running: !s.top.IsZero(), top: s.top, generation: s.generation, err: s.err, changed: s.changed}
	if !cursor.Less(s.quietAfter) {
		v.quietTo = s.quietTo
	}
	if !v.running || cursor.Less(s.base) || s.top.Less(cursor) {
		return v
	}
	i, found := slices.BinarySearchFunc(s.records, cursor, func(r evtlog.Record, id evtid.ID) int { return r.ID.Compare(id) })
	if found {
		i++
	}
	switch {
	case i == len(s.records):
		v.covered = true
	case s.tokens[i].Fresh():
		v.covered, v.records, v.token = true, slices.Clip(s.records[i:]), s.tokens[i]
	default:
		v.quietTo = s.records[i].ID.Prev()
	}
	return v
}

// reset empties the buffer, which continues with the first record after top.
func (s *buffer) reset(top evtid.ID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, child := range s.keys {
		child.markQuiet(s.top)
		child.reset(top)
	}
	s.generation++
	s.base, s.top = top, top
	s.records, s.tokens, s.bytes = nil, nil, 0
	s.budget.update(s)
	s.notify()
}

// evict drops the buffered records. A follower that has not received them reads the log.
func (s *buffer) evict() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if n := len(s.records); n > 0 {
		s.base = s.records[n-1].ID
	}
	s.records, s.tokens, s.bytes = nil, nil, 0
	s.budget.update(s)
}

// markQuiet records that the key has no record between s.top and to.
func (s *buffer) markQuiet(to evtid.ID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.top.Less(to) {
		s.quietAfter, s.quietTo = s.top, to
	}
}

// fail sets the error that followers yield until resume is called.
func (s *buffer) fail(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.err = err
	for _, child := range s.keys {
		child.fail(err)
	}
	s.notify()
}

func (s *buffer) resume() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.err = nil
	for _, child := range s.keys {
		child.resume()
	}
}

// add appends records that follow the newest one without a gap.
func (s *buffer) add(records []evtlog.Record, token staleness.Token) {
	s.store(records, token)
	s.budget.enforce()
}

// store is add without eviction, so the caller may hold the lock of the parent.
func (s *buffer) store(records []evtlog.Record, token staleness.Token) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, r := range records {
		s.bytes += logreader.Footprint(r)
		s.tokens = append(s.tokens, token)
	}
	for i := 0; i < len(records) && len(s.keys) > 0; i++ {
		if child := s.keys[records[i].Key()]; child != nil {
			child.store(records[i:i+1], token)
		}
	}
	s.records = append(s.records, records...)
	s.top = records[len(records)-1].ID
	if len(s.records) > bufferRecords/s.share || s.bytes > bufferBytes/s.share {
		s.dropOldest()
	}
	s.budget.update(s)
	s.notify()
}

// dropOldest shrinks the buffer to half of its limits. It copies the remaining records, because
// followers may still be reading the old array.
func (s *buffer) dropOldest() {
	n := 0
	for len(s.records)-n > bufferRecords/s.share/2 || s.bytes > bufferBytes/s.share/2 {
		s.bytes -= logreader.Footprint(s.records[n])
		s.base = s.records[n].ID
		n++
	}
	s.records = slices.Clone(s.records[n:])
	s.tokens = slices.Delete(s.tokens, 0, n)
}

func (s *buffer) notify() {
	close(s.changed)
	s.changed = make(chan struct{})
}
