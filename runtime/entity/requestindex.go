package entity

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"iter"
	"slices"
	"time"

	"github.com/evtlog/evtlog"
	"github.com/evtlog/evtlog/evtid"
)

const (
	// oldRequests is the number of requests from before the idempotency window that a key remembers. They
	// come in addition to the requests within the window, so that the traffic that follows a long outage
	// cannot displace a request before its caller has retried it.
	oldRequests = 1000
	// snapshotRequests limits the requests in a snapshot. Older ones are read from the log if they are needed.
	snapshotRequests = 2 * oldRequests
	// storedRequestBytes is the size of a request in a snapshot.
	storedRequestBytes = 12
	// requestsPerChain is the average length of a hash chain after the chains have been rebuilt.
	requestsPerChain = 4
)

// requestIndex finds the records of a key's newest requests. It stores only a short hash of each request
// ID, so the caller must read a record to confirm a match. A nil index is empty.
//
// A busy key has millions of requests in its window, for which a Go map and a queue would need three
// times the memory. The index is therefore a queue whose entries also form hash chains, from newer to
// older entries. A chain simply ends where it leaves the queue, so dropping an entry updates nothing.
type requestIndex struct {
	// omitted is the number of the key's requests that precede entries.
	omitted int64
	entries []requestEntry // oldest first
	// heads contains the newest request of each chain, counted from 1 over the life of the key, or zero.
	heads []int64
}

type requestEntry struct {
	// id identifies the last record of the request.
	id   evtlog.ID
	hash uint32
	// back is the distance to the previous entry of the chain.
	back uint32
}

func hashRequest(requestID string) uint32 {
	sum := sha256.Sum256([]byte(requestID))
	return binary.BigEndian.Uint32(sum[:])
}

// bytes estimates the memory of the index.
func (x *requestIndex) bytes() int {
	if x == nil {
		return 0
	}
	return 16*cap(x.entries) + 8*len(x.heads)
}

// candidates yields the IDs of the records that may belong to a request, newest first.
func (x *requestIndex) candidates(hash uint32) iter.Seq[evtlog.ID] {
	return func(yield func(evtlog.ID) bool) {
		if x == nil {
			return
		}
		for i := *x.head(hash) - x.omitted - 1; i >= 0; i -= int64(x.entries[i].back) {
			if x.entries[i].hash == hash && !yield(x.entries[i].id) {
				return
			}
		}
	}
}

func (x *requestIndex) head(hash uint32) *int64 { return &x.heads[hash%uint32(len(x.heads))] }

// add appends the key's next request.
func (x *requestIndex) add(e requestEntry) {
	x.entries = append(x.entries, e)
	if len(x.entries) > 2*requestsPerChain*len(x.heads) {
		x.rebuildChains()
		return
	}
	x.link(len(x.entries) - 1)
}

// prepend inserts omitted requests, which must be ordered newest first.
func (x *requestIndex) prepend(older []requestEntry) {
	slices.Reverse(older)
	x.entries = slices.Concat(older, x.entries)
	x.omitted -= int64(len(older))
	x.rebuildChains()
}

func (x *requestIndex) link(i int) {
	head, number := x.head(x.entries[i].hash), x.omitted+int64(i)+1
	x.entries[i].back = uint32(number - max(*head, x.omitted))
	*head = number
}

func (x *requestIndex) rebuildChains() {
	x.heads = make([]int64, len(x.entries)/requestsPerChain+1)
	for i := range x.entries {
		x.link(i)
	}
}

// forget drops the requests that a key need not remember once it contains the record last.
func (x *requestIndex) forget(last evtlog.ID, window time.Duration) {
	if x == nil {
		return
	}
	for len(x.entries) > oldRequests && precedesWindow(x.entries[oldRequests].id, last, window) {
		x.entries = x.entries[1:]
		x.omitted++
	}
	if len(x.entries) < len(x.heads) { // release the memory of a burst
		x.entries = slices.Clone(x.entries)
		x.rebuildChains()
	}
}

// lacking returns how many more requests from before the window the index needs. Zero means that the
// index contains every request that the key must remember.
func (x *requestIndex) lacking(last evtlog.ID, window time.Duration) int {
	if x == nil || x.omitted == 0 {
		return 0
	}
	old := min(len(x.entries), oldRequests)
	for old > 0 && !precedesWindow(x.entries[old-1].id, last, window) {
		old--
	}
	return oldRequests - old
}

// precedesWindow reports whether id is older than the idempotency window. The window ends at the key's
// last record rather than at the current time, so that a process with a wrong clock forgets nothing.
func precedesWindow(id, last evtlog.ID, window time.Duration) bool {
	return last.UnixMilli()-id.UnixMilli() > window.Milliseconds()
}

// storedRequests is the form of a requestIndex in a snapshot.
type storedRequests struct {
	Omitted int64  `json:"omitted"`
	Newest  []byte `json:"newest"`
}

func (x *requestIndex) stored() *storedRequests {
	if x == nil {
		return nil
	}
	from := max(0, len(x.entries)-snapshotRequests)
	s := &storedRequests{Omitted: x.omitted + int64(from)}
	for _, e := range x.entries[from:] {
		s.Newest = binary.BigEndian.AppendUint32(s.Newest, e.hash)
		s.Newest = binary.BigEndian.AppendUint64(s.Newest, e.id.Snowflake())
	}
	return s
}

func (s *storedRequests) index() (*requestIndex, error) {
	if s == nil {
		return nil, nil
	}
	if s.Omitted < 0 || len(s.Newest) == 0 || len(s.Newest)%storedRequestBytes != 0 {
		return nil, errors.New("the requests of the snapshot are malformed")
	}
	x := &requestIndex{omitted: s.Omitted, entries: make([]requestEntry, 0, len(s.Newest)/storedRequestBytes)}
	for data := range slices.Chunk(s.Newest, storedRequestBytes) {
		id, err := evtid.FromSnowflake(binary.BigEndian.Uint64(data[4:]))
		if err != nil {
			return nil, err
		}
		x.entries = append(x.entries, requestEntry{id: id, hash: binary.BigEndian.Uint32(data)})
	}
	x.rebuildChains()
	return x, nil
}
